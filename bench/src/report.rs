//! The report, which lists each measurement with its baseline and its target.

use crate::confinement::Confinement;
use crate::limits::Limit;
use crate::metrics::{Measurement, Metric, PAUSED_PERCENT_MAX, is_inconclusive};
use crate::rounds::Outcome;
use crate::scenario::{Scenario, quick};
use crate::search::{LoadCurve, Summary};
use crate::targets::{Target, Targets};
use crate::trace::Chart;
use serde::Serialize;
use strandline_measure::Host;
use strandline_measure::partitions::Skipped;
use strandline_measure::table::figure;

/// A measurement, evaluated against its target.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Row {
    /// The scenario.
    pub scenario: &'static str,
    /// The case.
    pub case: String,
    /// The metric.
    pub metric: Metric,
    /// The store's value.
    pub value: f64,
    /// The baseline's value in the same run.
    #[serde(rename = "ceiling")]
    pub baseline: Option<f64>,
    /// The store's value divided by the baseline's.
    pub ratio: Option<f64>,
    /// The value for raw I/O, in cases where the baseline does more than raw I/O.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raw: Option<f64>,
    /// The target, if there is one.
    pub target: Option<Target>,
    /// Whether it was met; absent without a target or a verdict.
    pub met: Option<bool>,
    /// The row has a target but no verdict, because too many appends overlapped a pause of the whole machine.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub inconclusive: bool,
}

impl Row {
    /// The description of its scenario and baseline.
    pub(crate) fn about(&self) -> &'static str {
        Scenario::ALL.into_iter().find(|scenario| scenario.name() == self.scenario).map_or("", Scenario::about)
    }

    fn judge(chart: &Chart, measurement: &Measurement, paused: Option<&Measurement>, targets: &Targets) -> Row {
        let Measurement { metric, value, baseline, raw } = *measurement;
        let mut names = Scenario::ALL.map(Scenario::name).into_iter();
        let scenario = names.find(|name| *name == chart.scenario).expect("a job ran it");
        let case = chart.case.clone();
        let ratio = baseline.filter(|&baseline| baseline != 0.0).map(|baseline| value / baseline);
        let target = targets.of(scenario, &case, metric);
        let is_disturbed = |paused: &Measurement| is_inconclusive(paused.value.max(paused.baseline.unwrap_or(0.0)));
        let inconclusive = target.is_some() && metric.omits_paused() && paused.is_some_and(is_disturbed);
        let met = target.filter(|_| !inconclusive).map(|target| target.met(value, ratio));
        Row { scenario, case, metric, value, baseline, ratio, raw, target, met, inconclusive }
    }
}

/// The results of the planned cases. A case that stopped after some rounds also has an outcome.
#[derive(Debug, Default)]
pub(crate) struct Results {
    pub outcomes: Vec<Outcome>,
    pub skipped: Vec<Skipped>,
    pub failed: Vec<Skipped>,
    pub interrupted: Vec<Skipped>,
}

impl Results {
    /// Marks a finished case as failed if it did not measure a metric that has a target.
    pub(crate) fn check(&mut self, targets: &Targets) {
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
pub(crate) struct Report {
    /// Where it ran.
    pub host: Host,
    /// Whether it ran on one core, and why.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub confinement: Option<Confinement>,
    /// The git commit of the sources, with `-dirty` when they had changes.
    pub commit: String,
    /// One row per case and metric.
    pub results: Vec<Row>,
    /// The limits of the host that affected the run.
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
    /// The charts of the HTML report. The JSON omits them.
    #[serde(skip)]
    pub charts: Vec<Chart>,
    /// The cases of `quick`, for its text. The JSON has them in `results`.
    #[serde(skip)]
    pub quick: Vec<Outcome>,
}

impl Report {
    /// Evaluates the measurements against the targets.
    pub(crate) fn new(host: Host, commit: String, measured: Results, targets: &Targets) -> Report {
        let Results { outcomes, skipped, failed, interrupted } = measured;
        let quick = outcomes.iter().filter(|outcome| quick::is_own(outcome)).cloned().collect();
        let (mut results, mut charts) = (Vec::new(), Vec::new());
        for Outcome { measurements, chart } in outcomes {
            let paused = measurements.iter().find(|measurement| measurement.metric == Metric::Paused);
            results.extend(measurements.iter().map(|measurement| Row::judge(&chart, measurement, paused, targets)));
            charts.push(chart);
        }
        Report {
            host,
            confinement: None,
            commit,
            results,
            limits: Vec::new(),
            skipped,
            failed,
            interrupted,
            load_test: None,
            charts,
            quick,
        }
    }

    /// Converts the result of `broker-day` to a load test summary.
    pub(crate) fn as_load_test(&self) -> Option<Summary> {
        let rate = self.results.iter().find(|row| row.metric == Metric::WithinTarget).map(|row| row.value);
        let chart = self.charts.iter().find(|chart| chart.load.is_some())?;
        let paused = self.row(&chart.scenario, &chart.case, Metric::Paused);
        Some(Summary::new(chart.load.as_ref()?, rate, paused.is_some_and(|row| is_inconclusive(row.value))))
    }

    /// The trials of `broker-day`.
    pub(crate) fn broker_day_curve(&self) -> Option<&LoadCurve> {
        self.charts.iter().find(|chart| chart.scenario == Scenario::BrokerDay.name())?.load.as_ref()
    }

    /// One metric of one case.
    pub(crate) fn row(&self, scenario: &str, case: &str, metric: Metric) -> Option<&Row> {
        self.results.iter().find(|row| (row.scenario, row.case.as_str(), row.metric) == (scenario, case, metric))
    }

    /// For a p99 row, which can omit appends, a remark that gives the p99 over all appends.
    pub(crate) fn whole_p99(&self, row: &Row) -> Option<String> {
        let all = self.row(row.scenario, &row.case, Metric::P99All).filter(|_| row.metric == Metric::P99)?;
        let ratio = all.ratio.map(|ratio| format!(", {ratio:.2} x")).unwrap_or_default();
        Some(format!("(all appends: {} us{ratio})", figure(all.value)))
    }

    /// The line that names the store's backend, unless no store could be opened.
    pub(crate) fn backend(&self) -> Option<String> {
        self.host.capabilities["backend"].as_str().map(crate::limits::backend_line)
    }

    /// Says whether the run was confined to one core, if that was tried.
    pub(crate) fn confinement_text(&self) -> Option<String> {
        self.confinement.as_ref()?.text()
    }

    /// A line for each case that has no complete result.
    pub(crate) fn gaps(&self) -> Vec<String> {
        let failed = self.failed.iter().map(|case| format!("{}: FAILED: {}", case.name, case.reason));
        let cut_short = self.interrupted.iter().filter(|case| case.reason != "interrupted");
        let cut_short = cut_short.map(|case| format!("{}: {}", case.name, case.reason));
        let count = self.interrupted.len();
        let partial = (count > 0).then(|| format!("This report is partial: a signal left {count} cases unfinished."));
        self.skipped.iter().map(ToString::to_string).chain(failed).chain(cut_short).chain(partial).collect()
    }

    /// The rows, grouped by case.
    pub(crate) fn cases(&self) -> impl Iterator<Item = &[Row]> {
        self.results.chunk_by(|a, b| (a.scenario, &a.case) == (b.scenario, &b.case))
    }

    /// The chart data of a case.
    pub(crate) fn chart(&self, scenario: &str, case: &str) -> Option<&Chart> {
        self.charts.iter().find(|chart| chart.scenario == scenario && chart.case == case)
    }

    /// Rows whose target was missed.
    pub(crate) fn missed(&self) -> impl Iterator<Item = &Row> {
        self.results.iter().filter(|row| row.met == Some(false))
    }

    /// Rows that have a target but no verdict, because of pauses of the whole machine.
    pub(crate) fn inconclusive(&self) -> impl Iterator<Item = &Row> {
        self.results.iter().filter(|row| row.inconclusive)
    }

    /// The line that counts the verdicts.
    pub(crate) fn tally(&self) -> String {
        let met = self.results.iter().filter(|row| row.met == Some(true)).count();
        let text = format!("{met} of {} targets met", self.target_count());
        match self.inconclusive().count() {
            0 => text,
            count => format!(
                "{text}, {} missed, {count} inconclusive (over {PAUSED_PERCENT_MAX}% of appends met a pause of the host)",
                self.missed().count()
            ),
        }
    }

    /// The number of rows that have a target.
    pub(crate) fn target_count(&self) -> usize {
        self.results.iter().filter(|row| row.target.is_some()).count()
    }

    /// As JSON, for `--json`.
    pub(crate) fn to_json(&self) -> serde_json::Result<String> {
        serde_json::to_string_pretty(self).map(|text| text + "\n")
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::rounds::Rounds;
    use crate::search;
    use crate::trace::{Point, Trace};
    use strandline_measure::Window;
    use strandline_measure::series::Slice;

    /// A report with a chart and three rows: one met, one missed, and one without baseline or target.
    pub(crate) fn example() -> Report {
        let measured = |metric, value, baseline, raw| Measurement { metric, value, baseline, raw };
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
            baseline: side(104.0),
            load: None,
            gauges: Vec::new(),
        };
        let results = Results { outcomes: vec![Outcome { measurements, chart }], ..Results::default() };
        Report::new(Host::default(), "abc".into(), results, &targets)
    }

    /// A `broker-day` whose p99 target is 3 ms. Over all appends, its p99 is 48 ms and its baseline's 4 ms.
    pub(crate) fn paused_day(p99_us: f64, paused: f64, baseline_paused: f64) -> Report {
        use Metric::*;
        let latency = [(P99, p99_us), (P99All, 48_000.0), (Paused, paused), (TargetP99, 1e4)];
        let load = [(Offered, 1e5), (Sustained, 1e5), (PeakRate, 2e5), (Unserved, 0.0)];
        let mut rounds = Rounds::default();
        rounds.store(&Window::new(), latency.into_iter().chain(load).collect());
        let baseline = [(P99, 1_000.0), (P99All, 4_000.0), (Paused, baseline_paused), (Unserved, 0.0)];
        rounds.baseline(&Window::new(), baseline.into());
        let mut outcome = rounds.outcome("broker-day", "100 logs");
        let point = search::Point { rate: 1e5, inconclusive: is_inconclusive(paused), ..search::Point::default() };
        outcome.chart.load = Some(search::LoadCurve { target_ms: 10.0, points: vec![point] });
        let targets = Targets::load(&Scenario::ALL.map(Scenario::name)).expect("bench/targets.toml");
        Report::new(Host::default(), String::new(), Results { outcomes: vec![outcome], ..Results::default() }, &targets)
    }

    #[test]
    fn a_p99_has_no_verdict_if_over_two_percent_of_either_side_met_a_pause() {
        for (p99_us, paused, baseline_paused, met, tally) in [
            (2_500.0, 2.0, 2.0, Some(true), "2 of 2 targets met"),
            (3_500.0, 2.0, 2.0, Some(false), "1 of 2 targets met"),
            (2_500.0, 2.1, 0.0, None, "1 of 2 targets met, 0 missed, 1 inconclusive"),
            (3_500.0, 2.1, 0.0, None, "1 of 2 targets met, 0 missed, 1 inconclusive"),
            (2_500.0, 0.0, 2.1, None, "1 of 2 targets met, 0 missed, 1 inconclusive"),
        ] {
            let report = paused_day(p99_us, paused, baseline_paused);
            let json = serde_json::to_value(report.row("broker-day", "100 logs", Metric::P99)).expect("json");
            assert_eq!((json["value"].as_f64(), json["met"].as_bool()), (Some(p99_us), met));
            assert_eq!(json["inconclusive"] == true, met.is_none());
            assert_eq!(report.tally().split(" (").next(), Some(tally));
        }
    }

    #[test]
    fn a_confinement_is_in_the_json() {
        let report = Report { confinement: Some(crate::confinement::tests::confined()), ..example() };
        let json = serde_json::to_value(&report).expect("json");
        assert_eq!(json["confinement"]["decision"], "confined");
        assert_eq!(json["confinement"]["core"], 1);
        assert_eq!(json["confinement"]["all_cores"]["steal_percent"], 12.0);
    }

    #[test]
    fn a_row_is_judged_by_its_ratio() {
        let report = example();
        assert_eq!(report.results[0].met, Some(true));
        assert_eq!(report.results[1].ratio, Some(2.0));
        assert_eq!(report.missed().map(|row| row.metric).collect::<Vec<_>>(), [Metric::P99]);
        assert_eq!(report.target_count(), 2);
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
