//! Measures how long each group has been idle. Stored times are read only at startup, so that a jump of the wall clock
//! expires nothing.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

/// How long offsets are kept at least, after a group last had members or committed.
pub(super) const OFFSETS_RETENTION: Duration = Duration::from_secs(7 * 24 * 3_600);

#[derive(Debug, Default)]
pub(super) struct Expiry {
    /// For each group, a time and how long it had been idle by then.
    uses: HashMap<String, (Instant, Duration)>,
    /// The groups whose offsets are being deleted. A commit meanwhile would be deleted too.
    pub expiring: HashSet<String>,
}

impl Expiry {
    /// Notes that a group was last used `ago` before `now`.
    pub(crate) fn note_use(&mut self, group: &str, now: Instant, ago: Duration) {
        self.uses.insert(group.to_owned(), (now, ago));
    }

    pub(crate) fn idle_time(&self, group: &str, now: Instant) -> Duration {
        self.uses.get(group).map_or(Duration::ZERO, |(at, ago)| *ago + now.saturating_duration_since(*at))
    }

    /// Given `all` groups that have offsets, returns the unused ones with their idle times, the longest first. Forgets
    /// all other groups.
    pub(crate) fn rank(
        &mut self,
        all: Vec<String>,
        now: Instant,
        is_used: impl Fn(&str) -> bool,
    ) -> Vec<(String, Duration)> {
        let mut known = std::mem::take(&mut self.uses);
        let mut idle = Vec::new();
        for group in all {
            if is_used(&group) {
                self.note_use(&group, now, Duration::ZERO);
                continue;
            }
            let (at, ago) = known.remove(&group).unwrap_or((now, Duration::ZERO));
            self.note_use(&group, at, ago);
            let time = self.idle_time(&group, now);
            idle.push((group, time));
        }
        idle.sort_by_key(|(_, time)| Reverse(*time));
        idle
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_times_include_the_time_before_startup() {
        let mut expiry = Expiry::default();
        let start = Instant::now();
        expiry.note_use("idle-earlier", start, Duration::from_secs(50));
        let mut rank = |seconds, used: &str| {
            let all = ["active", "idle", "idle-earlier"].map(str::to_owned).to_vec();
            let ranked = expiry.rank(all, start + Duration::from_secs(seconds), |group| group == used);
            Vec::from_iter(ranked.iter().map(|(group, time)| format!("{group} {}", time.as_secs())))
        };
        assert_eq!(rank(0, "active"), ["idle-earlier 50", "idle 0"]);
        assert_eq!(rank(100, "active"), ["idle-earlier 150", "idle 100"]);
        assert_eq!(rank(130, "none"), ["idle-earlier 180", "idle 130", "active 30"]);
    }
}
