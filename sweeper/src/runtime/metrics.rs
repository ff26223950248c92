//! What workers count since they were started, for whoever exports it. Labels are topics, replies and causes; no segment is ever one.

use std::collections::BTreeMap;
use std::time::Duration;

/// The upper bounds of a histogram's buckets but the last, in milliseconds. A duration at a bound is within it.
pub const BUCKETS_MS: [u64; 10] = [1, 5, 25, 100, 500, 1_000, 5_000, 15_000, 60_000, 300_000];

/// Durations, counted in fixed buckets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    /// How many fell into each bucket of [`BUCKETS_MS`]; the last bucket has what is longer.
    pub buckets: [u64; BUCKETS_MS.len() + 1],
    /// Their sum.
    pub sum: Duration,
}

impl Histogram {
    /// Counts a duration.
    pub fn note(&mut self, duration: Duration) {
        let is_within = |bound_ms: &u64| duration <= Duration::from_millis(*bound_ms);
        let bucket = BUCKETS_MS.iter().position(is_within).unwrap_or(BUCKETS_MS.len());
        self.buckets[bucket] += 1;
        self.sum = self.sum.saturating_add(duration);
    }

    /// How many were counted.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }
}

/// What one worker counted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metrics<C> {
    /// How long the passes took that did their work.
    pub durations: Histogram,
    /// Skipped passes, by cause.
    pub skipped: BTreeMap<&'static str, u64>,
    /// Passes that panicked.
    pub panicked: u64,
    /// How often the worker's thread died.
    pub deaths: u64,
    /// What is particular to its passes.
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
