//! Decides when the offsets of an unused group expire. Stored times are read only at startup, so that a jump of the
//! wall clock expires nothing.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

/// How long offsets are kept after a group last had members or committed.
pub(super) const OFFSETS_RETENTION: Duration = Duration::from_secs(7 * 24 * 3_600);

#[derive(Debug, Default)]
pub(super) struct Expiry {
    deadlines: HashMap<String, Instant>,
    /// The groups whose offsets are being deleted. A commit meanwhile would be deleted too.
    pub expiring: HashSet<String>,
}

impl Expiry {
    /// Notes that a group was last used `ago` before `now`.
    pub(crate) fn note_use(&mut self, group: &str, now: Instant, ago: Duration) {
        self.deadlines.insert(group.to_owned(), now + OFFSETS_RETENTION.saturating_sub(ago));
    }

    /// Given `all` groups that have offsets, returns those whose retention has run out, and marks them as expiring.
    pub(crate) fn take_due(&mut self, all: &[String], now: Instant, is_used: impl Fn(&String) -> bool) -> Vec<String> {
        let deadline = |group| self.deadlines.get(group).copied().filter(|_| !is_used(group));
        self.deadlines =
            all.iter().map(|group| (group.clone(), deadline(group).unwrap_or(now + OFFSETS_RETENTION))).collect();
        let due = Vec::from_iter(all.iter().filter(|group| self.deadlines[*group] <= now).cloned());
        self.expiring.extend(due.iter().cloned());
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_expire_after_the_retention_counting_idle_time_before_startup() {
        let (mut expiry, start) = (Expiry::default(), Instant::now());
        let all = ["active", "idle", "idle-earlier"].map(str::to_owned);
        let is_active = |group: &String| group == "active";
        expiry.note_use("idle-earlier", start, OFFSETS_RETENTION / 2);
        assert!(expiry.take_due(&all, start, is_active).is_empty());
        assert_eq!(expiry.take_due(&all, start + OFFSETS_RETENTION / 2, is_active), ["idle-earlier"]);
        assert_eq!(expiry.take_due(&all[..2], start + OFFSETS_RETENTION, is_active), ["idle"]);
        assert!(expiry.expiring.contains("idle"));
        let stops = start + OFFSETS_RETENTION * 2;
        assert!(expiry.take_due(&all[..1], stops - Duration::from_secs(1), |_| false).is_empty());
        assert_eq!(expiry.take_due(&all[..1], stops, |_| false), ["active"]);
    }
}
