//! The latency percentile chart. Its x axis counts nines (99.9 % is 3), to make the tail visible.

use crate::trace::{Chart, Point};
use maud::Markup;
use strandline_measure::chart::{Drawing, Line, Mark, Scale};

/// The axis ends at 99.999 percent, where the maximum is drawn.
const NINES_MAX: f64 = 5.0;
/// The last percentile that is plotted, which leaves a gap before the maximum.
const NINES_PLOTTED: f64 = 4.5;

/// Draws the latencies of the store and the baseline, or returns `None` if there are none.
pub(crate) fn percentiles(chart: &Chart) -> Option<Markup> {
    let (store, baseline) = (plotted(&chart.store.curve), plotted(&chart.baseline.curve));
    if store.is_empty() {
        return None;
    }
    let up = Scale::logarithmic(store.iter().chain(&baseline).map(|point| point.us));
    let line = |class, name, curve: &[Point]| Line {
        class,
        name,
        points: curve.iter().map(|point| Some((place(point.nines), up.place(point.us)))).collect(),
        marked: true,
    };
    let mut lines = vec![line("store", "strandline", &store)];
    if !baseline.is_empty() {
        lines.push(line("baseline", "baseline", &baseline));
    }
    let marks = [(50.0, "50 %"), (90.0, "90 %"), (99.0, "99 %"), (99.9, "99.9 %"), (99.99, "99.99 %")];
    let mut across: Vec<Mark> = marks.map(|(percent, text)| mark(-(1.0f64 - percent / 100.0).log10(), text)).into();
    across.push(mark(NINES_MAX, "max"));
    let caption = "latency in microseconds by percentile, all rounds";
    Some(Drawing { class: "percentiles", caption, across, up, turns: Vec::new(), lines }.draw())
}

/// The points of a curve that fit on the axis, and its maximum.
fn plotted(curve: &[Point]) -> Vec<Point> {
    curve.iter().copied().filter(|point| point.nines <= NINES_PLOTTED || point.nines.is_infinite()).collect()
}

fn mark(nines: f64, text: &str) -> Mark {
    Mark { place: place(nines), text: text.to_owned() }
}

fn place(nines: f64) -> f64 {
    nines.min(NINES_MAX) / NINES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::example;

    #[test]
    fn every_percentile_of_the_axis_is_named_and_both_sides_are_drawn() {
        let drawn = percentiles(&example().charts[0]).expect("a curve").into_string();
        for text in ["50 %", "90 %", "99 %", "99.9 %", "99.99 %", "max", "strandline", "baseline"] {
            assert!(drawn.contains(&format!(">{text}<")), "{text}");
        }
        assert_eq!(drawn.matches("<path").count(), 2);
    }
}
