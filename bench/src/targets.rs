//! Loads the targets in `bench/targets.toml` and checks values against them.

use crate::metrics::{Measurement, Metric};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The targets that this program was built with.
const TEXT: &str = include_str!("../targets.toml");

/// A bound on a metric.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(crate) enum Target {
    /// The maximum ratio to the baseline.
    RatioMax(f64),
    /// The minimum ratio to the baseline.
    RatioMin(f64),
    /// The value itself is at most this.
    ValueMax(f64),
    /// The value itself is at least this.
    ValueMin(f64),
    /// Either of two bounds must hold.
    Either(Budget),
}

/// A bound relative to the baseline, and an absolute value that is acceptable whatever the baseline.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Budget {
    /// The maximum ratio to the baseline.
    pub ratio_max: f64,
    /// Or the value itself is at most this.
    pub value_max: f64,
}

impl Target {
    /// Whether a value meets the target. NaN never does, nor does a missing ratio where one is needed.
    pub(crate) fn met(self, value: f64, ratio: Option<f64>) -> bool {
        match self {
            Target::RatioMax(bound) => ratio.is_some_and(|ratio| ratio <= bound),
            Target::RatioMin(bound) => ratio.is_some_and(|ratio| ratio >= bound),
            Target::ValueMax(bound) => value <= bound,
            Target::ValueMin(bound) => value >= bound,
            Target::Either(Budget { ratio_max, value_max }) => {
                Target::RatioMax(ratio_max).met(value, ratio) || Target::ValueMax(value_max).met(value, ratio)
            }
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Target::RatioMax(bound) => format!("<= {bound} x"),
            Target::RatioMin(bound) => format!(">= {bound} x"),
            Target::ValueMax(bound) => format!("<= {bound}"),
            Target::ValueMin(bound) => format!(">= {bound}"),
            Target::Either(Budget { ratio_max, value_max }) => format!("<= {ratio_max} x or <= {value_max}"),
        };
        f.pad(&text)
    }
}

/// All targets, by scenario, case and metric.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
pub(crate) struct Targets(BTreeMap<String, BTreeMap<String, BTreeMap<Metric, Target>>>);

/// An invalid targets file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TargetsError {
    /// The file does not parse.
    #[error("cannot parse bench/targets.toml: {0}")]
    Parse(toml::de::Error),
    /// No scenario has this name.
    #[error("bench/targets.toml: unknown scenario {0:?}; see --list")]
    UnknownScenario(String),
}

impl Targets {
    /// The targets that this program was built with.
    pub(crate) fn load(scenarios: &[&str]) -> Result<Targets, TargetsError> {
        Targets::parse(TEXT, scenarios)
    }

    fn parse(text: &str, scenarios: &[&str]) -> Result<Targets, TargetsError> {
        let targets: Targets = toml::from_str(text).map_err(TargetsError::Parse)?;
        match targets.0.keys().find(|name| !scenarios.contains(&name.as_str())) {
            Some(name) => Err(TargetsError::UnknownScenario(name.clone())),
            None => Ok(targets),
        }
    }

    /// The target of one figure.
    pub(crate) fn of(&self, scenario: &str, case: &str, metric: Metric) -> Option<Target> {
        self.0.get(scenario)?.get(case)?.get(&metric).copied()
    }

    /// The metrics of a case that have a target but no measurement, and so could never be missed.
    pub(crate) fn unmeasured(&self, scenario: &str, case: &str, measured: &[Measurement]) -> Vec<Metric> {
        let targeted = self.0.get(scenario).and_then(|cases| cases.get(case)).into_iter().flat_map(BTreeMap::keys);
        targeted.copied().filter(|&metric| measured.iter().all(|measurement| measurement.metric != metric)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCENARIOS: [&str; 2] = ["append-latency", "read-cold"];

    fn parse(text: &str) -> Result<Targets, TargetsError> {
        Targets::parse(text, &SCENARIOS)
    }

    fn measured(metric: Metric) -> Measurement {
        Measurement { metric, value: 1.0, baseline: None, raw: None }
    }

    #[test]
    fn each_kind_of_bound_is_met_up_to_its_edge_and_not_past_it() {
        assert!(Target::RatioMax(1.3).met(9.0, Some(1.3)));
        assert!(!Target::RatioMax(1.3).met(9.0, Some(1.31)));
        assert!(Target::RatioMin(0.85).met(9.0, Some(0.85)));
        assert!(!Target::RatioMin(0.85).met(9.0, Some(0.84)));
        assert!(Target::ValueMax(2.0).met(2.0, None));
        assert!(!Target::ValueMax(2.0).met(2.01, Some(0.1)));
        assert!(Target::ValueMin(2.0).met(2.0, None));
        assert!(!Target::ValueMin(2.0).met(1.99, Some(9.0)));
        let either = Target::Either(Budget { ratio_max: 2.0, value_max: 1_000.0 });
        assert!(either.met(4_000.0, Some(2.0)) && either.met(1_000.0, Some(9.0)) && either.met(1_000.0, None));
        assert!(!either.met(1_001.0, Some(2.01)) && !either.met(1_001.0, None));
    }

    #[test]
    fn nan_or_a_missing_ratio_meets_no_target() {
        assert!(!Target::RatioMax(1.3).met(1.0, None));
        assert!(!Target::RatioMin(0.85).met(1.0, Some(f64::NAN)));
        assert!(!Target::ValueMax(2.0).met(f64::NAN, None));
        assert!(!Target::ValueMin(2.0).met(f64::NAN, None));
        assert!(!Target::Either(Budget { ratio_max: 2.0, value_max: 1.0 }).met(f64::NAN, None));
    }

    #[test]
    fn the_file_that_is_built_in_parses() {
        let names = crate::scenario::Scenario::ALL.map(crate::scenario::Scenario::name);
        let targets = Targets::load(&names).expect("bench/targets.toml");
        assert_eq!(targets.of("append-latency", "1 KiB", Metric::P50), Some(Target::RatioMax(1.2)));
        assert_eq!(targets.of("append-latency", "2 KiB", Metric::P50), None);
    }

    #[test]
    fn unknown_names_are_rejected_and_quoted() {
        let refusal = |text: &str| parse(text).expect_err("a refusal").to_string();
        assert!(refusal("[read-cold.x]\np51_us = { ratio_max = 1 }").contains("p51_us"));
        assert!(refusal("[read-cold.x]\np50_us = { ratio_mux = 1 }").contains("ratio_mux"));
        assert!(refusal("[read-cold.x]\np50_us = { ratio_max = 1, value_max = 2 }").contains("targets.toml"));
        assert!(refusal("[read-cold.x]\np50_us = {}").contains("targets.toml"));
        assert!(refusal("[read-warm.x]\np50_us = { ratio_max = 1.0 }").contains("read-warm"));
    }

    #[test]
    fn a_target_that_nothing_measured_is_found() {
        let targets = parse("[read-cold.'1 reader']\nmib_per_second = { ratio_min = 0.85 }").expect("targets");
        assert_eq!(targets.unmeasured("read-cold", "1 reader", &[measured(Metric::MibPerSecond)]), []);
        assert_eq!(targets.unmeasured("read-cold", "4 readers", &[]), []);
        assert_eq!(targets.unmeasured("read-cold", "1 reader", &[measured(Metric::P50)]), [Metric::MibPerSecond]);
    }

    #[test]
    fn every_target_is_for_a_case_that_exists() {
        use crate::scenario::Scenario;
        let targets = Targets::load(&Scenario::ALL.map(Scenario::name)).expect("bench/targets.toml");
        for scenario in Scenario::ALL {
            for case in targets.0.get(scenario.name()).into_iter().flat_map(BTreeMap::keys) {
                assert!(scenario.cases(false).contains(&case.as_str()), "{}, {case}", scenario.name());
            }
        }
    }
}
