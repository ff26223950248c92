//! A histogram of commit latencies.

use std::sync::atomic::{AtomicU64, Ordering};

/// Buckets (classes) per power of two, so a percentile is accurate to an eighth.
const PARTS: usize = 8;
/// Powers of two below this are one class: 2^10 ns is about 1 us.
const LOW: u32 = 10;
/// All latencies from 2^36 ns (69 s) on share one class.
const HIGH: u32 = 36;
const CLASSES: usize = (HIGH - LOW) as usize * PARTS;

/// Counts of commits by how long they took. All shards add to it.
#[derive(Debug)]
pub struct Latencies([AtomicU64; CLASSES]);

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies([const { AtomicU64::new(0) }; CLASSES])
    }
}

impl Latencies {
    /// Records the latency of one commit.
    pub fn note(&self, ns: u64) {
        self.0[class_of(ns)].fetch_add(1, Ordering::Relaxed);
    }

    /// How many commits there were.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.iter().map(|class| class.load(Ordering::Relaxed)).sum()
    }

    /// A snapshot of the counts.
    #[must_use]
    pub fn seen(&self) -> CommitTimes {
        CommitTimes(std::array::from_fn(|class| self.0[class].load(Ordering::Relaxed)))
    }
}

/// A histogram of commit latencies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitTimes([u64; CLASSES]);

impl Default for CommitTimes {
    fn default() -> CommitTimes {
        CommitTimes([0; CLASSES])
    }
}

impl CommitTimes {
    /// The commits recorded since the snapshot `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &CommitTimes) -> CommitTimes {
        CommitTimes(std::array::from_fn(|class| self.0[class].saturating_sub(earlier.0[class])))
    }

    /// The sum of both histograms.
    #[must_use]
    pub fn and(&self, other: &CommitTimes) -> CommitTimes {
        CommitTimes(std::array::from_fn(|class| self.0[class] + other.0[class]))
    }

    /// The number of commits.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.iter().sum()
    }

    /// The share of commits slower than `ns`, in thousandths, excluding the bucket that contains `ns`.
    #[must_use]
    pub fn over_per_mille(&self, ns: u64) -> u64 {
        let over: u64 = self.0[class_of(ns) + 1..].iter().sum();
        over * 1_000 / self.count().max(1)
    }

    /// The 99th percentile; see [`Self::percentile_ns`].
    #[must_use]
    pub fn p99_ns(&self) -> u64 {
        self.percentile_ns(99)
    }

    /// A latency percentile in nanoseconds, rounded up to its bucket's bound (by at most 12.5%), or 0 if empty.
    #[must_use]
    pub fn percentile_ns(&self, percent: u64) -> u64 {
        let count = self.count();
        let above = u128::from(count) * u128::from(100_u64.saturating_sub(percent)) / 100;
        let within = count - above as u64;
        let mut sum = 0;
        let class = self.0.iter().position(|commits| {
            sum += commits;
            sum >= within
        });
        class.filter(|_| count > 0).map_or(0, end_of)
    }
}

/// The class of a latency: the power of two, and which eighth above it.
fn class_of(ns: u64) -> usize {
    let power = ns.checked_ilog2().unwrap_or(0);
    if power < LOW {
        return 0;
    }
    let part = (ns >> (power - PARTS.ilog2())) as usize - PARTS;
    ((power - LOW) as usize * PARTS + part).min(CLASSES - 1)
}

/// One past the largest latency of a class, in nanoseconds.
fn end_of(class: usize) -> u64 {
    let (power, part) = (LOW + (class / PARTS) as u32, (class % PARTS) as u64 + 1);
    (PARTS as u64 + part) << (power - PARTS.ilog2())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn p99_of_a_hundred_commits_ignores_the_slowest() {
        let latencies = Latencies::default();
        (0..98).for_each(|_| latencies.note(100_000));
        latencies.note(900_000);
        latencies.note(50_000_000);
        let p99 = latencies.seen().p99_ns();
        assert!((900_000..=900_000 * 9 / 8 + 1).contains(&p99), "{p99}");
        assert_eq!(CommitTimes::default().p99_ns(), 0);
    }

    #[test]
    fn the_median_of_an_even_split_is_the_lower_value() {
        let latencies = Latencies::default();
        (0..50).for_each(|_| latencies.note(100_000));
        (0..50).for_each(|_| latencies.note(900_000));
        assert!((100_000..=112_501).contains(&latencies.seen().percentile_ns(50)));
        latencies.note(900_000);
        assert!(latencies.seen().percentile_ns(50) >= 900_000);
        assert_eq!(CommitTimes::default().percentile_ns(50), 0);
    }

    #[test]
    fn over_per_mille_counts_only_slower_buckets() {
        let latencies = Latencies::default();
        (0..950).for_each(|_| latencies.note(100_000));
        (0..50).for_each(|_| latencies.note(3_000_000));
        let seen = latencies.seen();
        assert_eq!([50_000, 100_000, 1_000_000, 3_000_000].map(|ns| seen.over_per_mille(ns)), [1_000, 50, 50, 0]);
        assert_eq!((CommitTimes::default().over_per_mille(0), seen.over_per_mille(u64::MAX)), (0, 0));
    }

    #[test]
    fn since_returns_the_commits_between_two_snapshots() {
        let latencies = Latencies::default();
        latencies.note(5_000_000);
        let before = latencies.seen();
        latencies.note(100_000);
        let between = latencies.seen().since(&before);
        assert_eq!(between.count(), 1);
        assert!(between.p99_ns() < 120_000);
    }

    proptest! {
        #[test]
        fn a_latency_lies_below_the_end_of_its_class_and_within_an_eighth_of_it(ns in 1_024..1u64 << 36) {
            let end = end_of(class_of(ns));
            prop_assert!(ns < end && end <= ns + ns / 8 + 1, "{ns} {end}");
        }

        #[test]
        fn any_latency_has_a_class(ns: u64) {
            prop_assert!(class_of(ns) < CLASSES);
        }
    }
}
