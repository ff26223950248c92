//! Append latency against rate.

use crate::search::{LoadCurve, Point};
use maud::Markup;
use strandline_measure::chart::{Drawing, Line, Scale};

/// The style of each line.
const CLASSES: [&str; 4] = ["store", "store b", "store c", "store d"];

/// One line of the chart. `ms` selects the latency to plot from each trial.
pub(crate) struct Series<'a> {
    pub name: &'static str,
    pub points: &'a [Point],
    pub ms: fn(&Point) -> f64,
}

pub(crate) fn curve(LoadCurve { target_ms, points }: &LoadCurve) -> Markup {
    let p99 = Series { name: "p99", points, ms: |point| point.p99_all_ms };
    let p50 = Series { name: "p50", points, ms: |point| point.p50_ms };
    chart("append latency in ms against records per second", *target_ms, &[p99, p50])
}

/// Draws up to four series and the target.
pub(crate) fn chart(caption: &str, target_ms: f64, series: &[Series<'_>]) -> Markup {
    let across = Scale::from_zero(series.iter().flat_map(|series| series.points).map(|point| point.rate));
    let up =
        Scale::logarithmic(series.iter().flat_map(|series| series.points.iter().map(series.ms)).chain([target_ms]));
    let lines = series.iter().zip(CLASSES).map(|(&Series { name, points, ms }, class)| {
        let points = points.iter().map(|point| Some((across.place(point.rate), up.place(ms(point))))).collect();
        Line { class, name, points, marked: true }
    });
    let target = [0.0, 1.0].map(|edge| Some((edge, up.place(target_ms)))).to_vec();
    let lines = lines.chain([Line { class: "baseline", name: "target", points: target, marked: false }]).collect();
    Drawing { class: "load", caption, across: across.marks(), up, turns: Vec::new(), lines }.draw()
}
