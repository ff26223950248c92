//! The report: what was measured, beside its ceiling and its target.

use crate::limits::Limit;
use crate::metrics::{Measurement, Metric};
use crate::rounds::Outcome;
use crate::scenario::Scenario;
use crate::search::Summary;
use crate::targets::{Target, Targets};
use crate::trace::Chart;
use serde::Serialize;
use strandline_measure::Host;
use strandline_measure::partitions::Skipped;

/// A measurement, judged.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Row {
    /// The scenario.
    pub scenario: &'static str,
    /// The case.
    pub case: String,
    /// What was measured.
    pub metric: Metric,
    /// What the store did.
    pub value: f64,
    /// What the baseline did in the same run.
    pub ceiling: Option<f64>,
    /// value / ceiling.
    pub ratio: Option<f64>,
    /// What raw I/O did, in cases where the baseline does more than that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raw: Option<f64>,
    /// What was asked for.
    pub target: Option<Target>,
    /// Whether it was met; absent without a target.
    pub met: Option<bool>,
}

impl Row {
    /// The description of its scenario and baseline.
    pub fn about(&self) -> &'static str {
        Scenario::ALL.into_iter().find(|scenario| scenario.name() == self.scenario).map_or("", Scenario::about)
    }

    fn judge(chart: &Chart, measurement: Measurement, targets: &Targets) -> Row {
        let Measurement { metric, value, ceiling, raw } = measurement;
        let mut names = Scenario::ALL.map(Scenario::name).into_iter();
        let scenario = names.find(|name| *name == chart.scenario).expect("a job ran it");
        let case = chart.case.clone();
        let ratio = ceiling.filter(|&ceiling| ceiling != 0.0).map(|ceiling| value / ceiling);
        let target = targets.of(scenario, &case, metric);
        let met = target.map(|target| target.met(value, ratio));
        Row { scenario, case, metric, value, ceiling, ratio, raw, target, met }
    }
}

/// What became of the planned cases. One that stopped after some rounds also has an outcome.
#[derive(Debug, Default)]
pub struct Results {
    pub outcomes: Vec<Outcome>,
    pub skipped: Vec<Skipped>,
    pub failed: Vec<Skipped>,
    pub interrupted: Vec<Skipped>,
}

impl Results {
    /// Fails finished cases that did not measure what they have a target for.
    pub fn check(&mut self, targets: &Targets) {
        for Outcome { chart, measurements } in &self.outcomes {
            let name = format!("{}, {}", chart.scenario, chart.case);
            let mut unfinished = self.skipped.iter().chain(&self.failed).chain(&self.interrupted);
            if let Some(metric) = targets.unmeasured(&chart.scenario, &chart.case, measurements).first()
                && unfinished.all(|case| case.name != name)
            {
                self.failed.push(Skipped { name, reason: format!("{metric} has a target but was not measured") });
            }
        }
    }
}

/// A whole run.
#[derive(Debug, Serialize)]
pub struct Report {
    /// Where it ran.
    pub host: Host,
    /// The git commit of the sources, with `-dirty` when they had changes.
    pub commit: String,
    /// A row a metric.
    pub results: Vec<Row>,
    /// The limits of the host that the run met.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub limits: Vec<Limit>,
    /// Cases that this host cannot run.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<Skipped>,
    /// Cases that went wrong.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed: Vec<Skipped>,
    /// Cases that a signal cut short or kept from starting.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub interrupted: Vec<Skipped>,
    #[serde(flatten)]
    pub load_test: Option<Summary>,
    /// What the page draws. Scripts read figures.
    #[serde(skip)]
    pub charts: Vec<Chart>,
}

impl Report {
    /// Holds what was measured against the targets.
    pub fn new(host: Host, commit: String, measured: Results, targets: &Targets) -> Report {
        let Results { outcomes, skipped, failed, interrupted } = measured;
        let (mut results, mut charts) = (Vec::new(), Vec::new());
        for Outcome { measurements, chart } in outcomes {
            results.extend(measurements.into_iter().map(|measurement| Row::judge(&chart, measurement, targets)));
            charts.push(chart);
        }
        Report { host, commit, results, limits: Vec::new(), skipped, failed, interrupted, load_test: None, charts }
    }

    /// The result of `broker-day` in the form of a load test's.
    pub fn as_load_test(&self) -> Option<Summary> {
        let rate = self.results.iter().find(|row| row.metric == Metric::WithinTarget).map(|row| row.value);
        Some(Summary::new(self.charts.iter().find_map(|chart| chart.load.as_ref())?, rate))
    }

    /// The line that names the store's backend, unless no store could be opened.
    pub fn backend(&self) -> Option<String> {
        self.host.capabilities["backend"].as_str().map(crate::limits::backend_line)
    }

    /// A line for each case that has no complete result.
    pub fn gaps(&self) -> Vec<String> {
        let failed = self.failed.iter().map(|case| format!("{}: FAILED: {}", case.name, case.reason));
        let cut_short = self.interrupted.iter().filter(|case| case.reason != "interrupted");
        let cut_short = cut_short.map(|case| format!("{}: {}", case.name, case.reason));
        let count = self.interrupted.len();
        let partial = (count > 0).then(|| format!("This report is partial: a signal left {count} cases unfinished."));
        self.skipped.iter().map(ToString::to_string).chain(failed).chain(cut_short).chain(partial).collect()
    }

    /// The rows of each case together.
    pub fn cases(&self) -> impl Iterator<Item = &[Row]> {
        self.results.chunk_by(|a, b| (a.scenario, &a.case) == (b.scenario, &b.case))
    }

    /// What is drawn of a case.
    pub fn chart(&self, scenario: &str, case: &str) -> Option<&Chart> {
        self.charts.iter().find(|chart| chart.scenario == scenario && chart.case == case)
    }

    /// Rows whose target was missed.
    pub fn missed(&self) -> impl Iterator<Item = &Row> {
        self.results.iter().filter(|row| row.met == Some(false))
    }

    /// Rows that have a target.
    pub fn aimed(&self) -> usize {
        self.results.iter().filter(|row| row.target.is_some()).count()
    }

    /// As JSON, for `--json`.
    pub fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string_pretty(self).map(|text| text + "\n")
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::trace::{Point, Trace};
    use strandline_measure::series::Slice;

    /// One row met, one missed, one without ceiling and target; a chart.
    pub(crate) fn example() -> Report {
        let measured = |metric, value, ceiling, raw| Measurement { metric, value, ceiling, raw };
        let targets = Targets::load(&Scenario::ALL.map(Scenario::name)).expect("bench/targets.toml");
        let measurements = vec![
            measured(Metric::P50, 120.04, Some(104.0), Some(80.0)),
            measured(Metric::P99, 400.0, Some(200.0), None),
            measured(Metric::Rss, 12.5, None, None),
        ];
        let side = |us: f64| Trace {
            curve: [0.0, 1.0, 2.0, f64::INFINITY].map(|nines| Point { nines, us: us * (1.0 + nines.min(3.0)) }).into(),
            rounds: vec![vec![Slice { per_second: 1e6 / us, p99_us: Some(3.0 * us) }; 4]; 2],
        };
        let chart = Chart {
            scenario: "append-latency".into(),
            case: "1 KiB".into(),
            store: side(120.0),
            ceiling: side(104.0),
            load: None,
            gauges: Vec::new(),
        };
        let results = Results { outcomes: vec![Outcome { measurements, chart }], ..Results::default() };
        Report::new(Host::default(), "abc".into(), results, &targets)
    }

    #[test]
    fn a_row_is_judged_by_its_ratio() {
        let report = example();
        assert_eq!(report.results[0].met, Some(true));
        assert_eq!(report.results[1].ratio, Some(2.0));
        assert_eq!(report.missed().map(|row| row.metric).collect::<Vec<_>>(), [Metric::P99]);
        assert_eq!(report.aimed(), 2);
    }

    #[test]
    fn the_json_has_the_shape_that_scripts_read() {
        let json: serde_json::Value = serde_json::from_str(&example().to_json().expect("json")).expect("json");
        let keys = |value: &serde_json::Value| {
            value.as_object().expect("an object").keys().cloned().collect::<std::collections::BTreeSet<_>>()
        };
        assert_eq!(keys(&json), ["host", "commit", "results"].map(String::from).into());
        let row = &json["results"][1];
        let fields = ["scenario", "case", "metric", "value", "ceiling", "ratio", "target", "met"];
        assert_eq!(keys(row), fields.map(String::from).into());
        assert_eq!(row["metric"], "p99_us");
        assert_eq!(row["target"]["ratio_max"], 1.3);
        assert_eq!(row["met"], false);
        assert_eq!(json["results"][0]["raw"], 80.0);
        assert!(json["results"][2]["ceiling"].is_null() && json["results"][2]["met"].is_null());
    }
}
