//! Compares Strandline with a peer round by round. A lead or a loss has to show in every round.

use crate::rounds::Row;
use crate::verdict::Figure;
use serde::Serialize;
use strandline_measure::runner::summary;
use strandline_measure::table::{figure, header};

/// Fewer rounds agree by chance at least half of the time.
const ROUNDS_MIN: usize = 3;

/// How Strandline did.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    Lead,
    Loss,
    /// The range of the ratios includes 1.
    Level,
    /// There are too few valid rounds.
    Inconclusive,
}

impl Outcome {
    pub fn name(self) -> &'static str {
        match self {
            Outcome::Lead => "lead",
            Outcome::Loss => "loss",
            Outcome::Level => "level",
            Outcome::Inconclusive => "inconclusive",
        }
    }
}

/// Strandline's figure divided by the peer's in each round.
#[derive(Debug, Serialize)]
pub struct Ratios {
    pub rounds: Vec<f64>,
    pub outcome: Outcome,
}

impl Ratios {
    pub fn new(figure: Figure, rounds: Vec<f64>) -> Ratios {
        // A range that is printed as reaching 1.00 includes 1.
        let is_higher = rounds.iter().all(|ratio| *ratio > 1.005);
        let is_lower = rounds.iter().all(|ratio| *ratio < 0.995);
        let outcome = if rounds.len() < ROUNDS_MIN || !rounds.iter().all(|ratio| ratio.is_normal()) {
            Outcome::Inconclusive
        } else if !is_higher && !is_lower {
            Outcome::Level
        } else if is_higher == (figure == Figure::Rate) {
            Outcome::Lead
        } else {
            Outcome::Loss
        };
        Ratios { rounds, outcome }
    }

    /// The median and the range.
    pub fn summary(&self) -> String {
        summary(self.rounds.iter().copied())
    }

    /// The headings of [`Ratios::cells`].
    pub const COLUMNS: &str = "ratio by round | >median (range) | result";

    pub fn cells(&self) -> String {
        let rounds = Vec::from_iter(self.rounds.iter().copied().map(figure));
        format!("{} | {} | {}", rounds.join(", "), self.summary(), self.outcome.name())
    }
}

/// Strandline against one peer at the same concurrency.
#[derive(Debug, Serialize)]
pub struct Comparison {
    pub workload: &'static str,
    pub engine: &'static str,
    pub peer: &'static str,
    pub rate: Ratios,
    pub p99: Ratios,
}

/// Engines in `excluded` failed the durability check, and are ignored.
pub fn compare(rows: &[Row], excluded: &[&str]) -> Vec<Comparison> {
    let durable = || rows.iter().filter(|row| !excluded.contains(&row.engine));
    let mut comparisons = Vec::new();
    for ours in durable().filter(|row| row.is_ours) {
        for peer in durable() {
            if peer.is_ours || peer.workload != ours.workload || peer.producers != ours.producers {
                continue;
            }
            let pairs = ours.rounds.iter().zip(&peer.rounds);
            let rates = pairs.clone().map(|(ours, peer)| ours.records_per_second / peer.records_per_second);
            let p99s = pairs.map(|(ours, peer)| ours.p99_us / peer.p99_us);
            comparisons.push(Comparison {
                workload: ours.workload,
                engine: ours.engine,
                peer: peer.engine,
                rate: Ratios::new(Figure::Rate, rates.collect()),
                p99: Ratios::new(Figure::P99, p99s.collect()),
            });
        }
    }
    comparisons
}

/// The section of the Markdown report.
pub fn table(comparisons: &[Comparison]) -> String {
    let mut text = format!("\n### Ratios\n\nA lead or a loss shows in each of at least {ROUNDS_MIN} rounds.\n\n");
    text += &header(&format!("workload | engines | metric | {}", Ratios::COLUMNS));
    for Comparison { workload, engine, peer, rate, p99 } in comparisons {
        for (metric, ratios) in [("records/s", rate), ("p99", p99)] {
            text += &format!("| {workload} | {engine} / {peer} | {metric} | {} |\n", ratios.cells());
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::tests::row;

    #[test]
    fn only_the_whole_range_makes_a_lead_or_a_loss() {
        use Outcome::*;
        for (rounds, expected) in [
            (vec![1.1, 1.7, 1.2], [Lead, Loss]),
            (vec![0.9, 0.3, 0.8], [Loss, Lead]),
            (vec![1.9, 1.7, 0.9], [Level; 2]),
            (vec![1.9, 1.7, 1.001], [Level; 2]),
            (vec![1.9, 1.7], [Inconclusive; 2]),
            (vec![1.9, 1.7, f64::INFINITY], [Inconclusive; 2]),
        ] {
            let outcomes = [Figure::Rate, Figure::P99].map(|figure| Ratios::new(figure, rounds.clone()).outcome);
            assert_eq!(outcomes, expected, "{rounds:?}");
        }
    }

    #[test]
    fn rounds_are_paired_with_durable_peers_at_the_same_concurrency() {
        let measured = |engine, rates: [f64; 3]| Row {
            rounds: rates.map(|rate| row(engine, false, rate, 1.0).median).into(),
            ..row(engine, false, 1.0, 1.0)
        };
        let rows = [
            measured("strandline", [10.0, 20.0, 30.0]),
            row("strandline", true, 99.0, 1.0),
            measured("raft-engine", [20.0, 10.0, 10.0]),
            measured("walrus", [1.0; 3]),
        ];
        let cells = Vec::from_iter(compare(&rows, &["walrus"]).iter().map(|comparison| comparison.rate.cells()));
        assert_eq!(cells, ["0.50, 2.00, 3.00 | 2.00 (0.50 to 3.00) | level"]);
    }
}
