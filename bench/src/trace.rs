//! The chart data of a case, which is the latency percentiles and time series of the store and its baseline.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use strandline_measure::series::Slice;

/// Points of a curve per power of ten: enough for a smooth line.
const POINTS_PER_NINE: u32 = 16;

/// A point of a percentile curve.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Point {
    /// The percentile in nines: 1 is the 90th, 2 the 99th. It is infinite for the maximum.
    pub nines: f64,
    /// The latency at that percentile, in microseconds.
    pub us: f64,
}

/// The chart data of either the store or its baseline.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Trace {
    /// Latencies by percentile, as far as the sample size allows, ending with the maximum. Empty without latencies.
    pub curve: Vec<Point>,
    /// The time series of each round.
    pub rounds: Vec<Vec<Slice>>,
}

/// The chart data of a case.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Chart {
    /// The scenario.
    pub scenario: String,
    /// The case.
    pub case: String,
    /// The store.
    pub store: Trace,
    /// The baseline in the same run.
    pub baseline: Trace,
    pub gauges: Vec<Gauge>,
    pub load: Option<crate::search::LoadCurve>,
}

/// A value that was sampled while a case ran.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Gauge {
    pub caption: String,
    /// Seconds since the start, and the value then.
    pub samples: Vec<(f64, f64)>,
}

/// The percentiles of latencies in nanoseconds.
pub(crate) fn curve(latency: &Histogram<u64>) -> Vec<Point> {
    if latency.is_empty() {
        return Vec::new();
    }
    // With n samples, no quantile above 1 - 1/n is known.
    let nines_max = (latency.len() as f64).log10();
    let steps = (nines_max * f64::from(POINTS_PER_NINE)).floor() as u32;
    let at = |nines: f64| latency.value_at_quantile(1.0 - 10f64.powf(-nines)) as f64 / 1e3;
    let nines = (0..=steps).map(|step| f64::from(step) / f64::from(POINTS_PER_NINE));
    let slowest = Point { nines: f64::INFINITY, us: latency.max() as f64 / 1e3 };
    nines.map(|nines| Point { nines, us: at(nines) }).chain([slowest]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_curve_ends_at_the_percentile_that_the_sample_size_allows() {
        let mut latency = Histogram::new_with_bounds(1, 60_000_000_000, 3).expect("bounds");
        assert_eq!(curve(&latency), []);
        (1..=1000).for_each(|micros| latency.saturating_record(micros * 1000));
        let points = curve(&latency);
        assert_eq!(points.len() as u32, 3 * POINTS_PER_NINE + 2);
        assert!(points.is_sorted_by(|one, next| one.us <= next.us && one.nines < next.nines));
        let at = |nines: f64| points.iter().find(|point| point.nines == nines).expect("a whole nine").us;
        assert!((at(1.0) / 900.0 - 1.0).abs() < 0.01 && (at(2.0) / 990.0 - 1.0).abs() < 0.01);
        assert!((points.last().expect("a last").us / 1000.0 - 1.0).abs() < 0.01);
    }
}
