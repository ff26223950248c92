//! Backoff for logs whose compaction failed or freed little.

use std::collections::BTreeMap;
use strandline::LogId;

/// The backoff after the first failure. It doubles with each further one.
pub(super) const REST_MS: u64 = 60_000;
/// Consecutive failures that get the short backoff.
const TRIES: u32 = 3;
/// The backoff after more failures than that.
const REST_LONG_MS: u64 = 3_600_000;
/// A compaction causes a backoff if it reads more than this many bytes per byte freed.
const WORTH_IT: u64 = 16;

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
pub enum Respite {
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
pub struct Respites(BTreeMap<LogId, Respite>);

impl Respites {
    /// A log's backoff, if any.
    #[must_use]
    pub fn of(&self, log: &LogId) -> Option<&Respite> {
        self.0.get(log)
    }

    /// The number of logs whose last compaction failed.
    #[must_use]
    pub fn failed_logs(&self) -> usize {
        self.0.values().filter(|respite| matches!(respite, Respite::Failed { .. })).count()
    }

    /// Records a failure. Retries follow after 1, 2 and 4 minutes, then hourly.
    pub fn note_failure(&mut self, log: &LogId, boot_ms: u64) {
        let before = match self.0.get(log) {
            Some(Respite::Failed { failures, .. }) => *failures,
            _ => 0,
        };
        let rest_ms = if before < TRIES { REST_MS.saturating_mul(1 << before) } else { REST_LONG_MS };
        let (failures, until_ms) = (before.saturating_add(1), boot_ms.saturating_add(rest_ms));
        self.0.insert(log.clone(), Respite::Failed { failures, at_ms: boot_ms, until_ms });
    }

    /// Records a completed compaction. `was_full` means that a full key map cut it short.
    pub fn note_gain(&mut self, log: &LogId, boot_ms: u64, dirty_bytes: u64, (gain, was_full): (Gain, bool)) {
        let before = match self.0.remove(log) {
            Some(Respite::GoesOn(before)) => before,
            _ => Gain::default(),
        };
        let read_bytes = gain.read_bytes.saturating_add(before.read_bytes);
        let freed_bytes = gain.freed_bytes.saturating_add(before.freed_bytes);
        if was_full {
            self.0.insert(log.clone(), Respite::GoesOn(Gain { read_bytes, freed_bytes }));
        } else if freed_bytes.saturating_mul(WORTH_IT) < read_bytes {
            let dirty_bytes_min = dirty_bytes.saturating_mul(2);
            self.0.insert(log.clone(), Respite::Fruitless { at_ms: boot_ms, dirty_bytes_min });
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
        LogId { topic: Topic::new("t").expect("a name"), range: RangeNumber::default() }
    }

    #[test]
    fn three_failures_are_tried_again_soon_and_more_of_them_once_an_hour_until_one_succeeds() {
        let mut respites = Respites::default();
        let mut rests = Vec::new();
        for _ in 0..6 {
            respites.note_failure(&log(), 1_000);
            let Some(Respite::Failed { until_ms, .. }) = respites.of(&log()) else { panic!("{respites:?}") };
            rests.push((until_ms - 1_000) / 60_000);
        }
        assert_eq!((rests, respites.failed_logs()), (vec![1, 2, 4, 60, 60, 60], 1));
        respites.note_gain(&log(), 2_000, 10, (Gain { read_bytes: 160, freed_bytes: 10 }, false));
        assert_eq!(respites, Respites::default());
        respites.note_failure(&log(), 0);
        assert_eq!(respites.of(&log()), Some(&Respite::Failed { failures: 1, at_ms: 0, until_ms: REST_MS }));
    }

    #[test]
    fn a_pass_that_frees_less_than_a_sixteenth_of_what_it_read_was_not_worth_it() {
        let mut respites = Respites::default();
        respites.note_gain(&log(), 7, 100, (Gain { read_bytes: 161, freed_bytes: 10 }, false));
        assert_eq!(respites.of(&log()), Some(&Respite::Fruitless { at_ms: 7, dirty_bytes_min: 200 }));
        respites.note_gain(&log(), 7, 100, (Gain::default(), false));
        assert_eq!(respites.of(&log()), None, "nothing was read: it cost nothing");
        // The gain accumulates over passes that a full key map cut short.
        respites.note_gain(&log(), 7, 100, (Gain { read_bytes: 100, freed_bytes: 0 }, true));
        assert!(matches!(respites.of(&log()), Some(Respite::GoesOn(_))));
        respites.note_gain(&log(), 7, 100, (Gain { read_bytes: 60, freed_bytes: 10 }, false));
        assert_eq!(respites.of(&log()), None);
    }
}
