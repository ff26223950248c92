//! The search for the highest rate that meets a p99 target.

use crate::metrics::is_inconclusive;
use crate::workload::Trial;
use anyhow::Result;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;
use strandline_measure::table::{figure, thousands};

const STEPS: usize = 6;
const EARLY_STEPS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Failure {
    #[serde(rename = "the store fell behind")]
    StoreBehind,
    #[serde(rename = "p99 above the target")]
    Slow,
    #[serde(rename = "consumers fell behind")]
    ConsumersBehind,
}

/// One trial.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Point {
    pub rate: f64,
    pub p50_ms: f64,
    /// The p99 without the appends that were rejected or that overlapped a pause of the whole machine.
    pub p99_ms: f64,
    pub p99_all_ms: f64,
    pub unserved_percent: f64,
    /// `None` if pauses were not watched.
    pub paused_percent: Option<f64>,
    /// Too many appends overlapped a pause. `failure` then still guides the search, but is not reported as a result.
    pub inconclusive: bool,
    pub failure: Option<Failure>,
}

impl Point {
    pub(crate) fn new(rate: f64, trial: &Trial, target: Duration, time: Duration) -> Point {
        let [p50_ms, p99_ms] = [0.5, 0.99].map(|quantile| trial.window.quantile_us(quantile) / 1e3);
        // A rejected batch counts as slower than any other.
        let quantile = 0.99 / (1.0 - trial.unserved_percent / 100.0);
        let failures = [
            (quantile > 1.0, Failure::StoreBehind),
            (trial.window.quantile_us(quantile.min(1.0)) > target.as_secs_f64() * 1e6, Failure::Slow),
            (trial.consumer_lag > time / 10, Failure::ConsumersBehind),
        ];
        let failure = failures.into_iter().find_map(|(applies, failure)| applies.then_some(failure));
        let paused_percent = trial.window.paused_percent();
        Point {
            rate,
            p50_ms,
            p99_ms,
            p99_all_ms: trial.window.p99_all_us() / 1e3,
            unserved_percent: trial.unserved_percent,
            paused_percent,
            inconclusive: paused_percent.is_some_and(is_inconclusive),
            failure,
        }
    }

    /// Whether the trial shows that its rate meets the target.
    pub(crate) fn holds(&self) -> bool {
        self.failure.is_none() && !self.inconclusive
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [p50, p99] = [self.p50_ms, self.p99_all_ms].map(figure);
        write!(f, "{:>10} records/s, p50 {p50} ms, p99 {p99} ms", thousands(self.rate))?;
        if let Some(paused) = self.paused_percent.filter(|percent| *percent > 0.0) {
            write!(f, " ({}% met a pause", figure(paused))?;
            if !self.inconclusive {
                write!(f, "; {} ms without them", figure(self.p99_ms))?;
            }
            f.write_str(")")?;
        }
        f.write_str(": ")?;
        match self.failure {
            _ if self.inconclusive => f.write_str("INCONCLUSIVE"),
            Some(failure) => failure.serialize(f),
            None => f.write_str("ok"),
        }
    }
}

/// Latency against rate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct LoadCurve {
    pub target_ms: f64,
    /// In ascending order of rate.
    pub points: Vec<Point>,
}

/// The trials of one store.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Variant {
    pub name: String,
    pub passed: bool,
    /// It neither passed nor failed, because too many appends of the deciding trial overlapped a pause of the machine.
    pub inconclusive: bool,
    /// The trial at `--rate`.
    pub at_rate: Option<Point>,
    pub highest_rate: Option<f64>,
    pub expired_segments: Option<u64>,
    pub points: Vec<Point>,
    /// What ended its trials early.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The load test's JSON fields, for a run with `--p99` but no workload flags.
#[derive(Debug, Serialize)]
pub(crate) struct Summary {
    workload: &'static str,
    target_p99_ms: f64,
    variants: [Variant; 1],
}

impl Summary {
    pub(crate) fn new(curve: &LoadCurve, highest_rate: Option<f64>, inconclusive: bool) -> Summary {
        let variant = Variant {
            name: "store".to_owned(),
            passed: highest_rate.is_some(),
            inconclusive,
            highest_rate,
            points: curve.points.clone(),
            ..Variant::default()
        };
        Summary { workload: "broker-day", target_p99_ms: curve.target_ms, variants: [variant] }
    }

    pub(crate) fn passed(&self) -> bool {
        self.variants[0].passed
    }
}

/// Bisects `rates` for the highest one at which `holds` is true. `given` is a rate that was already tried, and its
/// result.
pub(crate) fn bisect(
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
pub(crate) fn confirm_early_failures(mut holds: impl FnMut(f64) -> Result<bool>) -> impl FnMut(f64) -> Result<bool> {
    let mut step = 0;
    move |rate| {
        step += 1;
        Ok(holds(rate)? || (step <= EARLY_STEPS && holds(rate)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;
    use strandline_measure::{Pauses, Window};

    /// A trial of 1,000 appends against a target of 10 ms. `paused` of them meet a pause and take 50 ms.
    fn trial_with(paused: u32, others_ms: u64) -> Point {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let pauses = Pauses::default();
        pauses.add(at(10)..at(20));
        let mut window = Window::new();
        window.leave_out(&pauses);
        let timed = window.timed(|window| {
            (paused..1_000).for_each(|_| window.took_until(at(1), Duration::from_millis(others_ms)));
            (0..paused).for_each(|_| window.took_until(at(15), Duration::from_millis(50)));
            anyhow::Ok(())
        });
        timed.expect("cannot fail");
        let trial = Trial { window, unserved_percent: 0.0, consumer_lag: Duration::ZERO };
        Point::new(1_000.0, &trial, Duration::from_millis(10), Duration::from_secs(1))
    }

    #[test]
    fn a_trial_shows_the_whole_p99_and_is_inconclusive_above_two_percent_paused() {
        for (paused, others_ms, holds, expected) in [
            (0, 4, true, "p99 4.00 ms: ok"),
            (20, 4, true, "p99 50.0 ms (2.00% met a pause; 4.00 ms without them): ok"),
            (20, 20, false, "p99 50.0 ms (2.00% met a pause; 20.0 ms without them): p99 above the target"),
            (21, 4, false, "p99 50.0 ms (2.10% met a pause): INCONCLUSIVE"),
            (21, 20, false, "p99 50.0 ms (2.10% met a pause): INCONCLUSIVE"),
            (600, 4, false, "p99 50.0 ms (60.0% met a pause): INCONCLUSIVE"),
        ] {
            let point = trial_with(paused, others_ms);
            assert!(point.to_string().ends_with(expected), "{point}");
            assert_eq!(point.holds(), holds, "{point}");
        }
    }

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
