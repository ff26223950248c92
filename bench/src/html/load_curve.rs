//! The chart of `load-curve`: append p99 and its targets against the share of the saturated rate.

use crate::metrics::Metric;
use crate::report::Report;
use crate::scenario::Scenario;
use crate::scenario::load_curve::{BASELINE_PERCENT, CASES};
use crate::targets::Target;
use maud::Markup;
use strandline_measure::chart::{Drawing, Line, Mark, Scale};

/// Points are a load in percent and a latency in milliseconds.
#[derive(Default)]
struct Curves {
    all: Vec<(f64, f64)>,
    /// Without the appends that were rejected or met a pause of the host.
    judged: Vec<(f64, f64)>,
    targets: Vec<(f64, f64)>,
    inconclusive: Vec<&'static str>,
}

fn curves(report: &Report) -> Option<Curves> {
    let mut curves = Curves::default();
    for (case, percent) in CASES {
        let all = report.row(Scenario::LoadCurve.name(), case, Metric::P99All)?;
        let judged = report.row(Scenario::LoadCurve.name(), case, Metric::P99)?;
        if curves.all.is_empty() {
            curves.all.push((BASELINE_PERCENT, all.baseline? / 1e3));
            curves.judged.push((BASELINE_PERCENT, judged.baseline? / 1e3));
        }
        curves.all.push((percent, all.value / 1e3));
        curves.judged.push((percent, judged.value / 1e3));
        if let Some(Target::RatioMax(ratio)) = judged.target {
            curves.targets.push((percent, ratio * judged.baseline? / 1e3));
        }
        if judged.inconclusive {
            curves.inconclusive.push(case);
        }
    }
    Some(curves)
}

/// Returns `None` if the scenario did not run.
pub(crate) fn chart(report: &Report) -> Option<Markup> {
    let Curves { all, judged, targets, inconclusive } = curves(report)?;
    let loads = Scale::from_zero(all.iter().map(|(percent, _)| *percent));
    let up = Scale::logarithmic(all.iter().chain(&judged).chain(&targets).map(|(_, ms)| *ms));
    let line = |class, name, points: &[(f64, f64)]| {
        let points = points.iter().map(|(percent, ms)| Some((loads.place(*percent), up.place(*ms)))).collect();
        Line { class, name, points, marked: false }
    };
    let mut lines = vec![line("store", "all appends", &all), line("baseline", "target", &targets)];
    if judged != all {
        lines.push(line("store b", "without pauses and rejections", &judged));
    }
    let mut caption = "append p99 of 16 KiB batches in ms, against the share of the saturated rate".to_owned();
    if !inconclusive.is_empty() {
        caption += &format!(" (inconclusive at {})", inconclusive.join(", "));
    }
    let across = all.iter().map(|(percent, _)| Mark { place: loads.place(*percent), text: format!("{percent} %") });
    Some(
        Drawing { class: "load-curve", caption: &caption, across: across.collect(), up, turns: Vec::new(), lines }
            .draw(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Results;
    use crate::rounds::Rounds;
    use crate::targets::Targets;
    use strandline_measure::{Host, Window};

    #[test]
    fn targets_scale_with_the_light_load_and_paused_cases_are_named() {
        use Metric::*;
        let mut results = Results::default();
        for ((case, percent), paused) in CASES.into_iter().zip([0.0, 9.0, 0.0]) {
            let mut rounds = Rounds::default();
            rounds.store(&Window::new(), [(P99, 100.0 * percent), (P99All, 200.0 * percent), (Paused, paused)].into());
            rounds.baseline(&Window::new(), [(P99, 2_000.0), (P99All, 3_000.0), (Paused, 0.0)].into());
            results.outcomes.push(rounds.outcome("load-curve", case));
        }
        let targets = Targets::load(&Scenario::ALL.map(Scenario::name)).expect("bench/targets.toml");
        let report = Report::new(Host::default(), String::new(), results, &targets);
        let curves = curves(&report).expect("curves");
        assert_eq!(curves.all, [(10.0, 3.0), (30.0, 6.0), (50.0, 10.0), (70.0, 14.0)]);
        assert_eq!(curves.targets, [(30.0, 5.0), (50.0, 10.0), (70.0, 24.0)]);
        assert!(chart(&report).expect("a chart").into_string().contains("(inconclusive at 50 % load)"));
        assert!(chart(&crate::report::tests::example()).is_none());
    }
}
