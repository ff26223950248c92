//! The load test's results as text, JSON and a page with p99 against rate.

use super::LoadTest;
use crate::workload::Trial;
use maud::{DOCTYPE, PreEscaped, html};
use serde::Serialize;
use std::fmt;
use std::time::Duration;
use strandline_chart::{Drawing, Line, Scale};
use strandline_measure::Host;
use strandline_measure::table::{figure, thousands};

/// The style and legend of each variant's line.
const LINES: [(&str, &str); 4] = [("store", "A"), ("store b", "B"), ("store c", "C"), ("store d", "D")];

/// One trial.
#[derive(Clone, Copy, Serialize)]
pub struct Point {
    pub rate: f64,
    p50_ms: f64,
    p99_ms: f64,
    unserved_percent: f64,
    pub failure: Option<&'static str>,
}

impl Point {
    pub fn new(rate: f64, trial: &Trial, target: Duration, time: Duration) -> Point {
        let [p50_ms, p99_ms] = [0.5, 0.99].map(|quantile| trial.window.quantile_us(quantile) / 1e3);
        // An unserved batch is slower than any other.
        let quantile = 0.99 / (1.0 - trial.unserved_percent / 100.0);
        let failures = [
            (quantile > 1.0, "the store fell behind"),
            (trial.window.quantile_us(quantile.min(1.0)) > target.as_secs_f64() * 1e6, "p99 above the target"),
            (trial.consumer_lag > time / 10, "consumers fell behind"),
        ];
        let failure = failures.into_iter().find_map(|(applies, failure)| applies.then_some(failure));
        Point { rate, p50_ms, p99_ms, unserved_percent: trial.unserved_percent, failure }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (rate, p50, p99) = (thousands(self.rate), figure(self.p50_ms), figure(self.p99_ms));
        write!(f, "{rate:>10} records/s, p50 {p50} ms, p99 {p99} ms: {}", self.failure.unwrap_or("ok"))
    }
}

#[derive(Serialize)]
pub struct Variant {
    pub name: String,
    pub passed: bool,
    /// The trial at `--rate`.
    pub at_rate: Option<Point>,
    pub highest_rate: Option<f64>,
    pub expired_segments: Option<u64>,
    pub points: Vec<Point>,
}

#[derive(Serialize)]
pub struct Report {
    host: Host,
    workload: String,
    target_p99_ms: f64,
    pub variants: Vec<Variant>,
}

impl Report {
    pub fn new(host: Host, &LoadTest { logs, record_bytes, batch_records, consumers, p99, .. }: &LoadTest) -> Report {
        let workload = format!(
            "logs: {logs}, batch: {batch_records} x {record_bytes} bytes, consumers: {consumers}, p99 target: {p99:?}"
        );
        Report { host, workload, target_p99_ms: p99.as_secs_f64() * 1e3, variants: Vec::new() }
    }

    pub fn page(&self) -> String {
        let points = || self.variants.iter().flat_map(|variant| &variant.points);
        let across = Scale::from_zero(points().map(|point| point.rate));
        let up = Scale::logarithmic(points().map(|point| point.p99_ms).chain([self.target_p99_ms]));
        let lines = self.variants.iter().zip(LINES).map(|(variant, (class, name))| {
            let points = variant.points.iter().map(|point| Some((across.place(point.rate), up.place(point.p99_ms))));
            Line { class, name, points: points.collect(), marked: true }
        });
        let target = [0.0, 1.0].map(|edge| Some((edge, up.place(self.target_p99_ms)))).to_vec();
        let lines = lines.chain([Line { class: "ceiling", name: "target", points: target, marked: false }]).collect();
        let chart = Drawing {
            class: "load",
            caption: "Append p99 in ms against records per second",
            across: across.marks(),
            up,
            turns: Vec::new(),
            lines,
        };
        html! {
            (DOCTYPE)
            html lang="en" {
                head { meta charset="utf-8"; title { "Strandline load test" } style { (PreEscaped(crate::html::STYLE)) } }
                body {
                    h1 { "Strandline load test" }
                    p.facts { (self.host.summary()) }
                    pre { (self) }
                    (chart.draw())
                    @for (variant, (_, letter)) in self.variants.iter().zip(LINES) {
                        h2 { (letter) ": " (variant.name) }
                        pre { @for point in &variant.points { (point) "\n" } }
                    }
                }
            }
        }
        .into_string()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.workload)?;
        let width = self.variants.iter().map(|variant| variant.name.len()).fold(10, usize::max) + 2;
        let mut row = |label: &str, cell: fn(&Variant) -> Option<String>| {
            let cells: Option<String> =
                self.variants.iter().map(|variant| Some(format!("{:>width$}", cell(variant)?))).collect();
            cells.map_or(Ok(()), |cells| writeln!(f, "{label:<34}{cells}"))
        };
        row("", |variant| Some(variant.name.clone()))?;
        row("p99 at --rate, ms", |variant| Some(figure(variant.at_rate?.p99_ms)))?;
        row("highest records/s within target", |variant| Some(variant.highest_rate.map_or("none".into(), thousands)))?;
        row("segments expired", |variant| Some(variant.expired_segments?.to_string()))?;
        row("result", |variant| Some(if variant.passed { "PASS" } else { "FAIL" }.into()))?;
        if self.variants.iter().any(|variant| variant.expired_segments == Some(0)) {
            writeln!(f, "warning: retention had no work; raise --seconds, or lower --retention or segment_bytes")?;
        }
        Ok(())
    }
}
