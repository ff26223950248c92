//! Append latency against rate.

use crate::search::{LoadCurve, Point};
use maud::Markup;
use strandline_chart::{Drawing, Line, Scale};

pub fn curve(LoadCurve { target_ms, points }: &LoadCurve) -> Markup {
    let across = Scale::from_zero(points.iter().map(|point| point.rate));
    let up = Scale::logarithmic(points.iter().flat_map(|point| [point.p50_ms, point.p99_ms]).chain([*target_ms]));
    let line = |class, name, ms: fn(&Point) -> f64| {
        let points = points.iter().map(|point| Some((across.place(point.rate), up.place(ms(point))))).collect();
        Line { class, name, points, marked: true }
    };
    let target = [0.0, 1.0].map(|edge| Some((edge, up.place(*target_ms)))).to_vec();
    let lines = vec![
        line("store", "p99", |point| point.p99_ms),
        line("store b", "p50", |point| point.p50_ms),
        Line { class: "ceiling", name: "target", points: target, marked: false },
    ];
    let caption = "append latency in ms against records per second";
    Drawing { class: "load", caption, across: across.marks(), up, turns: Vec::new(), lines }.draw()
}
