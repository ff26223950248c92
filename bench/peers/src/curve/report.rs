//! Formats the curve as Markdown, JSON and SVG.

use super::{Curve, Point};
use crate::host::Host;
use crate::ratios::{Outcome, Ratios};
use serde::Serialize;
use strandline_measure::chart::{Drawing, HEIGHT, Line, Mark, Scale, WIDTH};
use strandline_measure::median;
use strandline_measure::runner::summary;
use strandline_measure::table::{header, thousands};

const TITLE: &str = "Append p99 in ms: durable 16 KiB batches, 100 logs, random arrivals";
/// Half the width of the caps of a range, as a share of the x axis.
const CAP: f64 = 0.007;

/// A whole run of `--curve`.
#[derive(Debug, Serialize)]
pub struct Report {
    pub host: Host,
    pub command: String,
    pub drive: String,
    pub window_s: f64,
    pub rounds: u32,
    #[serde(flatten)]
    pub curve: Curve,
}

fn p99_ms(point: &Point, engine: usize) -> impl Iterator<Item = f64> + Clone {
    point.rounds[engine].iter().map(|round| round.p99_us / 1e3)
}

impl Report {
    pub fn markdown(&self) -> String {
        let Report { host, command, drive, window_s, rounds, curve } = self;
        let [ours, peer] = curve.engines;
        let [our_rate, peer_rate] = curve.saturated_records_per_second.map(thousands);
        let mut text = format!("{}\nCommit {}; {}.\n", host.machine.summary(), host.commit, host.versions());
        text += &format!("{drive}. Medians of {rounds} rounds of {window_s} s. `{command}`\n\n### {TITLE}\n\n");
        text +=
            &format!("Saturated, {ours} delivers {our_rate} records/s, which is 100 %, and {peer} {peer_rate}.\n\n");
        text += &header(&format!(">load | >records/s | >{ours} | >{peer} | {} | >met a pause", Ratios::COLUMNS));
        for point in &curve.points {
            text += &format!(
                "| {} % | {} | {} | {} | {} | {:.1} % |\n",
                point.load_percent,
                thousands(point.offered_per_second),
                summary(p99_ms(point, 0)),
                summary(p99_ms(point, 1)),
                point.p99_ratios.cells(),
                point.paused_percent
            );
        }
        text
    }

    /// A line through each engine's medians, with the range at each load, as SVG.
    pub fn chart(&self) -> String {
        let points = &self.curve.points;
        let highest = points.iter().map(|point| point.load_percent).max().unwrap_or(0);
        let loads = Scale::linear(0.0, 1.12 * f64::from(highest));
        let up = Scale::logarithmic(points.iter().flat_map(|point| p99_ms(point, 0).chain(p99_ms(point, 1))));
        let lines = vec![self.line(0, "store", loads, up), self.line(1, "baseline", loads, up)];
        let mut across = Vec::new();
        for point in points {
            let remark = if point.p99_ratios.outcome == Outcome::Inconclusive { ", inconclusive" } else { " load" };
            let text = format!("{} %{remark}", point.load_percent);
            across.push(Mark { place: loads.place(point.load_percent.into()), text });
        }
        let caption = format!("{}; medians and ranges of {} rounds", self.drive, self.rounds);
        let drawing = Drawing { class: "load", caption: &caption, across, up, turns: Vec::new(), lines };
        let saturated = thousands(self.curve.saturated_records_per_second[0]);
        let footer = format!("Load on either engine, as a share of Strandline's saturated {saturated} records/s");
        let parts = [(caption.as_str(), HEIGHT - 10.0, drawing.inside()), (footer.as_str(), 0.0, Default::default())];
        strandline_measure::chart::image(TITLE, WIDTH, &parts)
    }

    fn line(&self, engine: usize, class: &'static str, loads: Scale, up: Scale) -> Line {
        let mut medians = Vec::new();
        let mut ranges = Vec::new();
        for point in &self.curve.points {
            let x = loads.place(point.load_percent.into());
            let low = up.place(p99_ms(point, engine).fold(f64::INFINITY, f64::min));
            let high = up.place(p99_ms(point, engine).fold(0.0, f64::max));
            medians.push(median(p99_ms(point, engine)).map(|ms| (x, up.place(ms))));
            ranges.extend([None, Some((x, low)), Some((x, high))]);
            for y in [low, high] {
                ranges.extend([None, Some((x - CAP, y)), Some((x + CAP, y))]);
            }
        }
        Line { class, name: self.curve.engines[engine], points: [medians, ranges].concat(), marked: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::part::Latencies;

    #[test]
    fn a_paused_load_is_inconclusive_in_the_table_and_in_the_chart() {
        let rounds = |paused_percent| {
            let round = |p99_us| Latencies { records_per_second: 1.0, p50_us: 1.0, p99_us, paused_percent };
            [[2e3, 1e3, 3e3].map(round).to_vec(), [4e3; 3].map(round).to_vec()]
        };
        let points = vec![Point::new(30, 300.0, rounds(2.0)), Point::new(50, 500.0, rounds(2.1))];
        let curve = Curve { engines: ["a", "b"], saturated_records_per_second: [1e3, 2e3], points };
        let host = Host::probe("/".as_ref());
        let report = Report { host, command: String::new(), drive: String::new(), window_s: 1.0, rounds: 3, curve };
        let text = report.markdown();
        assert!(
            text.contains("| 30 % | 300 | 2.00 (1.00 to 3.00) | 4.00 (4.00 to 4.00) | 0.50, 0.25, 0.75 |"),
            "{text}"
        );
        assert!(text.contains("| lead | 2.0 % |") && text.contains("| inconclusive | 2.1 % |"), "{text}");
        let chart = report.chart();
        assert!(chart.contains(">30 % load<") && chart.contains(">50 %, inconclusive<"), "{chart}");
    }
}
