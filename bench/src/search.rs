//! The search for the highest rate that holds a p99 target.

use crate::workload::Trial;
use anyhow::Result;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;
use strandline_measure::table::{figure, thousands};

const STEPS: usize = 6;
const EARLY_STEPS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    #[serde(rename = "the store fell behind")]
    StoreBehind,
    #[serde(rename = "p99 above the target")]
    Slow,
    #[serde(rename = "consumers fell behind")]
    ConsumersBehind,
}

/// One trial.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Point {
    pub rate: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub unserved_percent: f64,
    pub failure: Option<Failure>,
}

impl Point {
    pub fn new(rate: f64, trial: &Trial, target: Duration, time: Duration) -> Point {
        let [p50_ms, p99_ms] = [0.5, 0.99].map(|quantile| trial.window.quantile_us(quantile) / 1e3);
        // An unserved batch is slower than any other.
        let quantile = 0.99 / (1.0 - trial.unserved_percent / 100.0);
        let failures = [
            (quantile > 1.0, Failure::StoreBehind),
            (trial.window.quantile_us(quantile.min(1.0)) > target.as_secs_f64() * 1e6, Failure::Slow),
            (trial.consumer_lag > time / 10, Failure::ConsumersBehind),
        ];
        let failure = failures.into_iter().find_map(|(applies, failure)| applies.then_some(failure));
        Point { rate, p50_ms, p99_ms, unserved_percent: trial.unserved_percent, failure }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (rate, p50, p99) = (thousands(self.rate), figure(self.p50_ms), figure(self.p99_ms));
        write!(f, "{rate:>10} records/s, p50 {p50} ms, p99 {p99} ms: ")?;
        match self.failure {
            Some(failure) => failure.serialize(f),
            None => f.write_str("ok"),
        }
    }
}

/// Latency against rate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LoadCurve {
    pub target_ms: f64,
    /// In ascending order of rate.
    pub points: Vec<Point>,
}

/// The trials of one store.
#[derive(Debug, Default, Serialize)]
pub struct Variant {
    pub name: String,
    pub passed: bool,
    /// The trial at `--rate`.
    pub at_rate: Option<Point>,
    pub highest_rate: Option<f64>,
    pub expired_segments: Option<u64>,
    pub points: Vec<Point>,
    /// What ended its trials early.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The load test's JSON fields, for a run that only `--p99` selected.
#[derive(Debug, Serialize)]
pub struct Summary {
    workload: &'static str,
    target_p99_ms: f64,
    variants: [Variant; 1],
}

impl Summary {
    pub fn new(curve: &LoadCurve, highest_rate: Option<f64>) -> Summary {
        let (name, points) = ("store".to_owned(), curve.points.clone());
        let variant = Variant { name, passed: highest_rate.is_some(), highest_rate, points, ..Variant::default() };
        Summary { workload: "broker-day", target_p99_ms: curve.target_ms, variants: [variant] }
    }

    pub fn passed(&self) -> bool {
        self.variants[0].passed
    }
}

/// Bisects `rates` for the highest that holds, starting from the result at a given rate.
pub fn bisect(
    given: Option<(f64, bool)>,
    rates: std::ops::Range<f64>,
    mut holds: impl FnMut(f64) -> Result<bool>,
) -> Result<Option<f64>> {
    let mut best = given.filter(|(_, holds)| *holds).map(|(rate, _)| rate);
    let mut high =
        given.map_or(rates.end, |(rate, holds)| if holds { rates.end.max(1.25 * rate) } else { rates.end.min(rate) });
    for _ in 0..STEPS {
        match best.unwrap_or(0.0).midpoint(high).round() {
            rate if rate < rates.start => break,
            rate if holds(rate)? => best = Some(rate),
            rate => high = rate,
        }
    }
    Ok(best)
}

/// Repeats a failed trial in the first steps of a bisection, where one stall would rule out a wide range of rates.
pub fn confirm_early_failures(mut holds: impl FnMut(f64) -> Result<bool>) -> impl FnMut(f64) -> Result<bool> {
    let mut step = 0;
    move |rate| {
        step += 1;
        Ok(holds(rate)? || (step <= EARLY_STEPS && holds(rate)?))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn one_stall_costs_at_most_a_sixteenth_of_the_range() {
        for stalled in 0..9 {
            let mut trials = 0..;
            let holds = super::confirm_early_failures(|rate| Ok(trials.next() != Some(stalled) && rate <= 5_500.0));
            let best = super::bisect(None, 0.0..6_400.0, holds).expect("trials");
            assert!(best.is_some_and(|rate| (5_100.0..=5_500.0).contains(&rate)), "{best:?}");
        }
    }
    #[test]
    fn the_search_ends_just_below_the_limit() {
        for given in [None, Some((100.0, true)), Some((5_000.0, false))] {
            let best = super::bisect(given, 10.0..6_400.0, |rate| Ok(rate <= 4_321.0)).expect("trials");
            assert!(best.is_some_and(|rate| (4_221.0..=4_321.0).contains(&rate)), "{best:?}");
        }
        assert_eq!(super::bisect(None, 1_000.0..6_400.0, |rate| Ok(rate < 900.0)).expect("trials"), None);
    }
}
