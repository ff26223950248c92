//! Infers from the durations of a shard's commits whether the drive has a queue.

use super::Traffic;

/// A commit has queued if it takes this many times as long as the quickest.
const QUEUED_FACTOR: u64 = 4;
/// The quickest commit is forgotten over about this many commits on an otherwise idle shard.
const MEMORY_COMMITS: u64 = 1_024;

/// How hard a drive works.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Load {
    #[default]
    Light,
    /// Commits queue for half of the time.
    Congested,
    /// Write-back does not keep up, or the drive would be saturated if it did.
    Behind,
    /// Commits nearly always queue, so the drive delivers all that it can.
    Saturated,
}

impl Load {
    pub(super) fn of(window: &Traffic, elapsed_ns: u64) -> Load {
        let queued_share = window.time.queued_ns as f64 / elapsed_ns as f64;
        let deferred_share = window.backlog_growth as f64 / window.written_bytes.max(1) as f64;
        // This shows a step of the load at once, while the buffer still has space.
        let will_queue =
            deferred_share > 0.25 && window.time.busy_ns as f64 * (1.0 + deferred_share) > elapsed_ns as f64;
        if queued_share > 0.8 {
            Load::Saturated
        } else if window.is_behind || will_queue {
            Load::Behind
        } else if queued_share > 0.5 {
            Load::Congested
        } else {
            Load::Light
        }
    }
}

/// How a shard has spent some interval.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ShardTime {
    /// With a commit in flight for longer than an idle drive needs.
    pub busy_ns: u64,
    /// Waiting for a commit that had queued.
    pub queued_ns: u64,
    /// With its thread not asleep.
    pub awake_ns: u64,
}

impl ShardTime {
    pub(super) fn add(&mut self, other: ShardTime) {
        self.busy_ns += other.busy_ns;
        self.queued_ns += other.queued_ns;
        self.awake_ns += other.awake_ns;
    }

    pub(super) fn scaled(self, factor: f64) -> ShardTime {
        let scale = |ns: u64| (ns as f64 * factor) as u64;
        ShardTime { busy_ns: scale(self.busy_ns), queued_ns: scale(self.queued_ns), awake_ns: scale(self.awake_ns) }
    }
}

/// Weighs commits by time and not by number, because a token bucket makes most of them quick and a few very slow.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CommitTimer {
    quickest_ns: Option<u64>,
    last_end_ns: u64,
}

impl CommitTimer {
    /// The longest that a commit takes on a drive with neither a queue nor other flushes.
    pub(crate) fn limit_ns(&self) -> u64 {
        QUEUED_FACTOR * self.quickest_ns()
    }

    pub(crate) fn quickest_ns(&self) -> u64 {
        self.quickest_ns.unwrap_or(0)
    }

    /// Adds a commit that has just ended to `time`. Commits that overlap count once. One without `is_whole`
    /// has failed, or is only a write or a flush, and so may be quicker than any real commit.
    pub(crate) fn note(&mut self, time: &mut ShardTime, started_ns: u64, now_ns: u64, is_whole: bool) {
        let ns = now_ns - started_ns;
        let mut quickest_ns = self.quickest_ns.unwrap_or(ns);
        if started_ns > self.last_end_ns + ns {
            quickest_ns += quickest_ns / MEMORY_COMMITS;
        }
        if is_whole {
            quickest_ns = quickest_ns.min(ns);
            self.quickest_ns = Some(quickest_ns);
        }
        time.busy_ns += now_ns.saturating_sub(self.last_end_ns.max(started_ns + quickest_ns));
        if ns > QUEUED_FACTOR * quickest_ns {
            time.queued_ns += now_ns.saturating_sub(self.last_end_ns.max(started_ns));
        }
        self.last_end_ns = now_ns;
    }
}
