//! Judges the matrix, and formats it as Markdown and JSON.

use crate::host::Host;
use crate::rounds::Plan;
use serde::{Deserialize, Serialize};
use strandline_measure::median;
use strandline_measure::runner::summary;
use strandline_measure::table::{header, verdict};

/// The targets for `auto`, against the best fixed route in each figure.
const RATE_RATIO_MIN: f64 = 0.85;
const P99_RATIO_MAX: f64 = 1.5;

/// The figures that open and closed loops both report.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Round {
    records_per_second: f64,
    p99_us: f64,
}

/// One load on one drive.
#[derive(Debug, Serialize)]
pub struct Cell {
    drive: String,
    /// 100 is a closed loop.
    load_percent: u32,
    /// Those of `auto`, `journal`, `direct` and raft-engine.
    rounds: Vec<Vec<Round>>,
    pub best_fixed_rate: f64,
    rate_ratio: f64,
    p99_ratio: f64,
    pub is_met: bool,
}

impl Cell {
    pub fn new(drive: &str, load_percent: u32, rounds: Vec<Vec<Round>>) -> Cell {
        let rate = |side: usize| median(rounds[side].iter().map(|round| round.records_per_second)).expect("a round");
        let p99 = |side: usize| median(rounds[side].iter().map(|round| round.p99_us)).expect("a round");
        let best_fixed_rate = rate(1).max(rate(2));
        let rate_ratio = rate(0) / best_fixed_rate;
        let p99_ratio = p99(0) / p99(1).min(p99(2));
        let is_met = rate_ratio >= RATE_RATIO_MIN && p99_ratio <= P99_RATIO_MAX;
        Cell { drive: drive.to_owned(), load_percent, rounds, best_fixed_rate, rate_ratio, p99_ratio, is_met }
    }
}

#[derive(Debug, Serialize)]
pub struct Report {
    host: Host,
    command: String,
    window_s: f64,
    rounds: u32,
    pub cells: Vec<Cell>,
}

impl Report {
    pub fn new(host: Host, command: String, plan: Plan) -> Report {
        Report { host, command, window_s: plan.window.as_secs_f64(), rounds: plan.rounds, cells: Vec::new() }
    }

    /// Further cells only extend the text.
    pub fn markdown(&self) -> String {
        let Report { host, command, window_s, rounds, cells } = self;
        let mut text = format!("{}\nCommit {}; {}.\n", host.machine.summary(), host.commit, host.versions());
        text += &format!("Medians of {rounds} rounds of {window_s} s. `{command}`\n\n");
        text += "Cells give thousands of records/s, and then append p99 in ms. Against the best fixed route,\n";
        text += &format!(
            "auto needs at least {RATE_RATIO_MIN} of the rate, and at most {P99_RATIO_MAX} times the p99.\n\n"
        );
        text +=
            &header("drive | >load | >auto | >journal | >direct | >raft-engine | >rate ratio | >p99 ratio | target");
        for cell in cells {
            text += &format!("| {} | {} % ", cell.drive, cell.load_percent);
            for side in &cell.rounds {
                let rate = summary(side.iter().map(|round| round.records_per_second / 1e3));
                let p99 = summary(side.iter().map(|round| round.p99_us / 1e3));
                text += &format!("| {rate}; {p99} ");
            }
            text += &format!("| {:.2} | {:.2} | {} |\n", cell.rate_ratio, cell.p99_ratio, verdict(cell.is_met));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auto_is_held_to_the_better_fixed_route_in_each_figure() {
        let is_met = |auto| {
            let sides = [auto, (50.0, 10.0), (100.0, 40.0), (900.0, 1.0)];
            let rounds = sides.map(|(records_per_second, p99_us)| vec![Round { records_per_second, p99_us }]);
            Cell::new("disk", 100, rounds.to_vec()).is_met
        };
        assert!(is_met((85.0, 15.0)));
        assert!(!is_met((84.0, 15.0)));
        assert!(!is_met((85.0, 16.0)));
    }
}
