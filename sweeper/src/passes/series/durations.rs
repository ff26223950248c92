//! Converts bucket counts to the individual samples that a `metrics` histogram takes.

use crate::passes::runtime::metrics::{BUCKETS_MS, Histogram};

/// A sample's minimum distance from its bucket's lower bound, as a fraction of the bucket. The bound itself belongs to
/// the bucket below.
const MARGIN: f64 = 1e-6;

/// Upper bounds of the pass duration buckets in seconds, for configuring a recorder.
#[must_use]
pub fn bounds() -> Vec<f64> {
    BUCKETS_MS.iter().map(|ms| *ms as f64 / 1_000.0).collect()
}

/// Returns samples, in seconds, that reproduce the bucket counts and the sum added between two snapshots. The real
/// values are unknown, so all samples have the same relative position in their buckets.
pub(super) fn since(before: &Histogram, now: &Histogram) -> Vec<f64> {
    let sum = now.sum.saturating_sub(before.sum).as_secs_f64();
    let counts = now.buckets.iter().zip(before.buckets).map(|(now, before)| now.saturating_sub(before) as f64);
    let uppers = bounds().into_iter().chain([f64::INFINITY]);
    let lowers = [0.0].into_iter().chain(bounds());
    // The last bucket is bounded only by the sum.
    let ranges: Vec<(f64, f64, f64)> =
        counts.zip(lowers.zip(uppers)).map(|(count, (low, high))| (count, low, high.min(sum.max(low)))).collect();
    let least: f64 = ranges.iter().map(|(count, low, _)| count * low).sum();
    let spread: f64 = ranges.iter().map(|(count, low, high)| count * (high - low)).sum();
    let share = if spread > 0.0 { ((sum - least) / spread).clamp(MARGIN, 1.0) } else { 1.0 };
    let values =
        ranges.into_iter().flat_map(|(count, low, high)| (0..count as u64).map(move |_| low + share * (high - low)));
    values.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn samples_reproduce_the_bucket_counts_and_the_sum() {
        let (mut before, mut all) = (Histogram::default(), Histogram::default());
        for ms in [2, 700_000] {
            before.note(Duration::from_millis(ms));
            all.note(Duration::from_millis(ms));
        }
        let passes = [0, 1, 3, 3, 80, 4_000, 290_000, 900_000, 400_000];
        passes.iter().for_each(|ms| all.note(Duration::from_millis(*ms)));
        let values = since(&before, &all);
        let (sum, expected) = (values.iter().sum::<f64>(), passes.iter().sum::<u64>() as f64 / 1_000.0);
        assert!((sum - expected).abs() < 0.001, "{sum} {expected}");
        let mut again = before;
        values.iter().for_each(|seconds| again.note(Duration::from_secs_f64(*seconds)));
        assert_eq!(again.buckets, all.buckets);
        assert!(since(&all, &all).is_empty());
    }
}
