//! The counters common to all workers.

use std::collections::BTreeMap;
use std::time::Duration;

/// Inclusive upper bounds of the histogram buckets. One more bucket holds longer durations.
pub const BUCKETS_MS: [u64; 10] = [1, 5, 25, 100, 500, 1_000, 5_000, 15_000, 60_000, 300_000];

/// Durations, counted in fixed buckets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    /// The count for each bound in [`BUCKETS_MS`], then the overflow count.
    pub buckets: [u64; BUCKETS_MS.len() + 1],
    /// The sum of all durations.
    pub sum: Duration,
}

impl Histogram {
    /// Records a duration.
    pub fn note(&mut self, duration: Duration) {
        let is_within = |bound_ms: &u64| duration <= Duration::from_millis(*bound_ms);
        let bucket = BUCKETS_MS.iter().position(is_within).unwrap_or(BUCKETS_MS.len());
        self.buckets[bucket] += 1;
        self.sum = self.sum.saturating_add(duration);
    }

    /// The number of recorded durations.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }
}

/// The counters of one worker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metrics<C> {
    /// Durations of completed passes.
    pub durations: Histogram,
    /// Skipped passes, by cause.
    pub skipped: BTreeMap<&'static str, u64>,
    /// Passes that panicked.
    pub panicked: u64,
    /// How often the worker's thread died.
    pub deaths: u64,
    /// Job-specific counters.
    pub counts: C,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_at_a_bound_is_within_it_and_one_past_it_is_in_the_next_bucket() {
        let mut histogram = Histogram::default();
        for bound_ms in BUCKETS_MS {
            histogram.note(Duration::from_millis(bound_ms));
            histogram.note(Duration::from_millis(bound_ms) + Duration::from_nanos(1));
        }
        let mut expected = [2; BUCKETS_MS.len() + 1];
        (expected[0], expected[BUCKETS_MS.len()]) = (1, 1);
        assert_eq!((histogram.buckets, histogram.count()), (expected, 20));
    }
}
