//! Throughput and p99 per time slice of a window, which shows when stalls happened.

use hdrhistogram::Histogram;
use std::time::Duration;

/// Slice length: long enough for a p99, short enough to show a stall of a few milliseconds.
pub const SLICE: Duration = Duration::from_millis(50);

/// The maximum number of slices. Later operations count in the window's statistics, but appear in no chart.
const SLICES_MAX: usize = 4_800;

/// The precision of a slice's histogram. Two leading digits of a latency and 32-bit counts are enough.
const DIGITS: u8 = 1;

/// A slice of a window.
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Slice {
    /// Operations completed per second.
    pub per_second: f64,
    /// Their 99th percentile latency, or `None` if none completed.
    pub p99_us: Option<f64>,
}

/// The per-slice histograms of a window.
#[derive(Clone, Debug)]
pub(crate) struct Series {
    latency_ns_max: u64,
    slices: Vec<Histogram<u32>>,
}

impl Series {
    /// An empty series. Latencies are clamped to `latency_ns_max`.
    pub(crate) fn new(latency_ns_max: u64) -> Series {
        Series { latency_ns_max, slices: Vec::new() }
    }

    /// Records an operation that ended at time `at` of the window.
    pub(crate) fn record(&mut self, at: Duration, latency_ns: u64) {
        let slice = (at.as_nanos() / SLICE.as_nanos()) as usize;
        if slice < SLICES_MAX {
            self.grow_to(slice + 1);
            self.slices[slice].saturating_record(latency_ns);
        }
    }

    /// Merges the series that another thread recorded in the same window.
    pub(crate) fn absorb(&mut self, other: &Series) {
        self.grow_to(other.slices.len());
        for (slice, seen) in self.slices.iter_mut().zip(&other.slices) {
            slice.add(seen).expect("all slices have the same bounds");
        }
    }

    /// Summarises each slice of a window of this length. The last slice extends to the end of the window, and includes
    /// any remainder shorter than half a slice.
    pub(crate) fn slices(&self, length: Duration) -> Vec<Slice> {
        let whole = (length.as_secs_f64() / SLICE.as_secs_f64()).round() as usize;
        let count = whole.clamp(1, SLICES_MAX);
        let mut slices = self.slices.clone();
        if let Some(mut last) = (slices.len() > count).then(|| slices.split_off(count - 1)) {
            let mut merged = last.remove(0);
            last.iter().for_each(|rest| merged.add(rest).expect("all slices have the same bounds"));
            slices.push(merged);
        }
        let seconds_of = |at: usize| match at + 1 == count && count < SLICES_MAX {
            true => (length.as_secs_f64() - at as f64 * SLICE.as_secs_f64()).max(1e-3),
            false => SLICE.as_secs_f64(),
        };
        (0..count).map(|at| slice_of(slices.get(at), seconds_of(at))).collect()
    }

    fn grow_to(&mut self, slices: usize) {
        while self.slices.len() < slices {
            let slice = Histogram::new_with_bounds(1, self.latency_ns_max, DIGITS);
            self.slices.push(slice.expect("bounds that the library allows"));
        }
    }
}

fn slice_of(seen: Option<&Histogram<u32>>, seconds: f64) -> Slice {
    let seen = seen.filter(|seen| !seen.is_empty());
    Slice {
        per_second: seen.map_or(0.0, |seen| seen.len() as f64 / seconds),
        p99_us: seen.map(|seen| seen.value_at_quantile(0.99) as f64 / 1e3),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: u64 = 60_000_000_000;

    fn at(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn a_stall_is_a_slice_without_operations() {
        let mut series = Series::new(MAX);
        for millis in [0, 10, 160] {
            series.record(at(millis), 1_000_000);
        }
        let slices = series.slices(at(200));
        assert_eq!(slices.iter().map(|slice| slice.per_second.round()).collect::<Vec<_>>(), [40.0, 0.0, 0.0, 20.0]);
        assert!(slices[1].p99_us.is_none());
        let p99 = slices[3].p99_us.expect("one operation");
        assert!((p99 / 1000.0 - 1.0).abs() < 0.1, "{p99}");
    }

    #[test]
    fn the_last_slice_includes_the_remainder() {
        let mut series = Series::new(MAX);
        for millis in [40, 60, 110] {
            series.record(at(millis), 1_000);
        }
        let slices = series.slices(at(120));
        assert_eq!(slices.len(), 2);
        assert!((slices[1].per_second - 2.0 / 0.07).abs() < 0.01, "{slices:?}");
        assert_eq!(Series::new(MAX).slices(at(1)).len(), 1);
    }

    #[test]
    fn threads_add_up_slice_by_slice() {
        let (mut one, mut other) = (Series::new(MAX), Series::new(MAX));
        one.record(at(0), 1_000);
        other.record(at(0), 1_000);
        other.record(at(60), 1_000);
        one.absorb(&other);
        assert_eq!(one.slices(at(100)).iter().map(|slice| slice.per_second.round()).collect::<Vec<_>>(), [40.0, 20.0]);
    }
}
