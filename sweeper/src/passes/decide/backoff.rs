//! Backoff for logs whose compaction failed or freed little.

use std::collections::HashMap;
use strandline::LogId;

/// The backoff after the first failure. It doubles with each further one.
pub(super) const BACKOFF_MS: u64 = 60_000;
/// Consecutive failures that get the short backoff.
const SHORT_RETRIES: u32 = 3;
/// The backoff after more failures than that.
const LONG_BACKOFF_MS: u64 = 3_600_000;
/// A compaction causes a backoff if it reads more than this many bytes per byte freed.
const READ_PER_FREED_MAX: u64 = 16;

/// The cost and benefit of compacting a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gain {
    /// Bytes read.
    pub read_bytes: u64,
    /// Bytes freed.
    pub freed_bytes: u64,
}

/// A log's compaction backoff. Times are on the boot clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogBackoff {
    /// Compaction failed.
    Failed {
        /// Consecutive failures.
        failures: u32,
        /// Time of the last failure.
        at_ms: u64,
        /// Time of the retry.
        until_ms: u64,
    },
    /// Compaction freed less than 1/16 of the bytes it read.
    Fruitless {
        /// Time of that compaction.
        at_ms: u64,
        /// Dirty bytes required for another attempt.
        dirty_bytes_min: u64,
    },
    /// No backoff: the key map filled up, and the gain accumulates until the whole log is compacted.
    GoesOn(Gain),
}

/// Compaction backoff by log. It is not persisted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogBackoffs(HashMap<LogId, LogBackoff>);

impl LogBackoffs {
    /// A log's backoff, if any.
    #[must_use]
    pub fn of(&self, log: &LogId) -> Option<&LogBackoff> {
        self.0.get(log)
    }

    /// The number of logs whose last compaction failed.
    #[must_use]
    pub fn failed_logs(&self) -> usize {
        self.0.values().filter(|backoff| matches!(backoff, LogBackoff::Failed { .. })).count()
    }

    /// Records a failure. Retries follow after 1, 2 and 4 minutes, then hourly.
    pub fn note_failure(&mut self, log: &LogId, boot_ms: u64) {
        let before = match self.0.get(log) {
            Some(LogBackoff::Failed { failures, .. }) => *failures,
            _ => 0,
        };
        let delay_ms = if before < SHORT_RETRIES { BACKOFF_MS.saturating_mul(1 << before) } else { LONG_BACKOFF_MS };
        let (failures, until_ms) = (before.saturating_add(1), boot_ms.saturating_add(delay_ms));
        self.0.insert(log.clone(), LogBackoff::Failed { failures, at_ms: boot_ms, until_ms });
    }

    /// Records a completed compaction. `was_full` means that a full key map cut it short.
    pub fn note_gain(&mut self, log: &LogId, boot_ms: u64, dirty_bytes: u64, (gain, was_full): (Gain, bool)) {
        let before = match self.0.remove(log) {
            Some(LogBackoff::GoesOn(before)) => before,
            _ => Gain::default(),
        };
        let read_bytes = gain.read_bytes.saturating_add(before.read_bytes);
        let freed_bytes = gain.freed_bytes.saturating_add(before.freed_bytes);
        if was_full {
            self.0.insert(log.clone(), LogBackoff::GoesOn(Gain { read_bytes, freed_bytes }));
        } else if freed_bytes.saturating_mul(READ_PER_FREED_MAX) < read_bytes {
            let dirty_bytes_min = dirty_bytes.saturating_mul(2);
            self.0.insert(log.clone(), LogBackoff::Fruitless { at_ms: boot_ms, dirty_bytes_min });
        }
    }

    /// Resets all backoff, for example after a policy change.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Drops the logs for which `is_there` is false.
    pub fn retain(&mut self, is_there: impl Fn(&LogId) -> bool) {
        self.0.retain(|log, _| is_there(log));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline::{RangeNumber, Topic};

    fn log() -> LogId {
        LogId { topic: Topic::new("t").expect("a name"), partition: RangeNumber::default() }
    }

    #[test]
    fn backoff_doubles_for_three_failures_then_is_hourly_until_a_success() {
        let mut backoffs = LogBackoffs::default();
        let mut delays = Vec::new();
        for _ in 0..6 {
            backoffs.note_failure(&log(), 1_000);
            let Some(LogBackoff::Failed { until_ms, .. }) = backoffs.of(&log()) else { panic!("{backoffs:?}") };
            delays.push((until_ms - 1_000) / 60_000);
        }
        assert_eq!((delays, backoffs.failed_logs()), (vec![1, 2, 4, 60, 60, 60], 1));
        backoffs.note_gain(&log(), 2_000, 10, (Gain { read_bytes: 160, freed_bytes: 10 }, false));
        assert_eq!(backoffs, LogBackoffs::default());
        backoffs.note_failure(&log(), 0);
        assert_eq!(backoffs.of(&log()), Some(&LogBackoff::Failed { failures: 1, at_ms: 0, until_ms: BACKOFF_MS }));
    }

    #[test]
    fn a_pass_that_frees_under_a_sixteenth_of_its_reads_causes_a_backoff() {
        let mut backoffs = LogBackoffs::default();
        backoffs.note_gain(&log(), 7, 100, (Gain { read_bytes: 161, freed_bytes: 10 }, false));
        assert_eq!(backoffs.of(&log()), Some(&LogBackoff::Fruitless { at_ms: 7, dirty_bytes_min: 200 }));
        backoffs.note_gain(&log(), 7, 100, (Gain::default(), false));
        assert_eq!(backoffs.of(&log()), None, "nothing was read: it cost nothing");
        // The gain accumulates over passes that a full key map cut short.
        backoffs.note_gain(&log(), 7, 100, (Gain { read_bytes: 100, freed_bytes: 0 }, true));
        assert!(matches!(backoffs.of(&log()), Some(LogBackoff::GoesOn(_))));
        backoffs.note_gain(&log(), 7, 100, (Gain { read_bytes: 60, freed_bytes: 10 }, false));
        assert_eq!(backoffs.of(&log()), None);
    }
}
