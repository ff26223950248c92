//! The chart of `--svg`: append p99 without removal, and during throttled ("governed") and unthrottled removal.

use crate::metrics::Metric;
use crate::report::Report;
use crate::scenario::removal::CASES;
use strandline_measure::table::figure;

/// Renders the SVG image, omitting the cases that were not measured.
pub(crate) fn removal(report: &Report) -> String {
    let chart = |caption, cases: &[&str]| {
        let [governed, naive] = [cases[0], cases[1]].map(|case| report.row("removal", case, Metric::P99All));
        let bars = [
            ("grid", "without removal", governed?.baseline?),
            ("store", "governed (the default)", governed?.value),
            ("baseline", "naive", naive?.value),
        ];
        let bars = bars.map(|(class, name, us)| (class, name.to_owned(), us, format!("{} ms", figure(us / 1e3))));
        let (height, content) = strandline_measure::chart::bars(&bars);
        Some((caption, height, content))
    };
    let charts = [chart("Removing expired segments", &CASES[..2]), chart("Removing orphan directories", &CASES[2..])];
    let charts = Vec::from_iter(charts.into_iter().flatten());
    strandline_measure::chart::image("Append p99 beside removal (lower is better)", 620.0, &charts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Figures;
    use crate::report::Results;
    use crate::rounds::Rounds;
    use crate::scenario::Scenario;
    use crate::targets::Targets;
    use strandline_measure::{Host, Window};

    #[test]
    fn measured_cases_are_drawn_with_their_p99() {
        let outcome = |case, us| {
            let mut rounds = Rounds::default();
            rounds.store(&Window::new(), Figures::from([(Metric::P99All, us)]));
            rounds.baseline(&Window::new(), Figures::from([(Metric::P99All, 1_500.0)]));
            rounds.outcome("removal", case)
        };
        let targets = Targets::load(&Scenario::ALL.map(Scenario::name)).expect("bench/targets.toml");
        let outcomes = vec![outcome(CASES[0], 4_500.0), outcome(CASES[1], 33_000.0)];
        let results = Results { outcomes, ..Results::default() };
        let image = removal(&Report::new(Host::default(), String::new(), results, &targets));
        for text in [">1.50 ms<", ">4.50 ms<", ">33.0 ms<", "expired segments"] {
            assert!(image.contains(text), "{text}: {image}");
        }
        assert!(!image.contains("orphan"));
    }
}
