//! The results of a row, and Strandline's ratio to its fastest peer.

use super::measure::Figures;
use super::rows::{Metric, Row};
use strandline_measure::median;

/// What became of one side.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The figures of each round.
    Measured(Vec<Figures>),
    /// Its program is not installed.
    Missing(String),
    Failed(String),
}

impl Outcome {
    pub fn rounds(&self) -> &[Figures] {
        match self {
            Outcome::Measured(rounds) => rounds,
            Outcome::Missing(_) | Outcome::Failed(_) => &[],
        }
    }

    /// Why it has no figures.
    pub fn reason(&self) -> Option<String> {
        match self {
            Outcome::Measured(_) => None,
            Outcome::Missing(reason) => Some(format!("is missing: {reason}")),
            Outcome::Failed(reason) => Some(format!("has failed: {reason}")),
        }
    }
}

/// A row, and the outcome of each of its sides.
#[derive(Debug)]
pub struct RowResult<'a> {
    pub row: &'a Row,
    pub outcomes: Vec<Outcome>,
}

/// Strandline against the fastest peer of a row.
#[derive(Debug, PartialEq)]
pub struct Comparison {
    /// The index of the peer's side.
    pub peer: usize,
    /// The median over the rounds.
    pub ratio: f64,
}

impl RowResult<'_> {
    pub fn has_failed(&self) -> bool {
        self.outcomes.iter().any(|outcome| matches!(outcome, Outcome::Failed(_)))
    }

    /// Why the row has no ratio. Every peer is needed, since the absent one could be the fastest.
    pub fn obstacle(&self) -> Option<String> {
        let mut needed = self.row.sides.iter().zip(&self.outcomes).filter(|(side, _)| !side.is_reference);
        needed.find_map(|(side, outcome)| Some(format!("{} {}", side.label(), outcome.reason()?)))
    }

    /// Strandline's ratio to a side in each round. A ratio above 1 is in Strandline's favour.
    pub fn ratios(&self, side: usize) -> impl Iterator<Item = f64> + Clone {
        let pairs = self.outcomes[0].rounds().iter().zip(self.outcomes[side].rounds());
        pairs.map(|(ours, other)| match self.row.metric {
            Metric::Rate => ours.rate / other.rate,
            Metric::MedianTime => other.p50_us / ours.p50_us,
            Metric::P99 => other.p99_us / ours.p99_us,
        })
    }

    /// `None` if the row has an [obstacle](Self::obstacle), or only references.
    pub fn comparison(&self) -> Option<Comparison> {
        if self.obstacle().is_some() {
            return None;
        }
        let peers = (1..self.row.sides.len()).filter(|side| !self.row.sides[*side].is_reference);
        let comparisons = peers.filter_map(|peer| Some(Comparison { peer, ratio: median(self.ratios(peer))? }));
        comparisons.min_by(|one, other| one.ratio.total_cmp(&other.ratio))
    }
}

/// The rows that have a comparison, with the lowest ratio first.
pub fn worst_first<'a, 'r>(results: &'a [RowResult<'r>]) -> Vec<(&'a RowResult<'r>, Comparison)> {
    let mut compared = Vec::from_iter(results.iter().filter_map(|result| Some((result, result.comparison()?))));
    compared.sort_by(|(_, one), (_, other)| one.ratio.total_cmp(&other.ratio));
    compared
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calls::rows;

    fn row(name: &str) -> Row {
        rows::select(&[name.to_owned()]).expect("a known row").remove(0)
    }

    /// Each number is both the rate and the median time of a round.
    fn measured(numbers: &[f64]) -> Outcome {
        let round = |number: &f64| Figures {
            rate: *number,
            p50_us: *number,
            p99_us: 0.0,
            cpu_us: 1.0,
            flushes: None,
            read_mib_per_second: None,
        };
        Outcome::Measured(numbers.iter().map(round).collect())
    }

    #[test]
    fn the_ratio_is_the_median_of_paired_rounds_against_the_fastest_peer() {
        let outcomes = vec![measured(&[10.0, 40.0, 90.0]), measured(&[1.0, 1.0, 1.0]), measured(&[20.0, 10.0, 180.0])];
        let result = RowResult { row: &row("table.put.threads1"), outcomes };
        assert_eq!(result.comparison(), Some(Comparison { peer: 2, ratio: 0.5 }));
    }

    #[test]
    fn a_shorter_time_is_better_and_a_reference_is_no_peer() {
        let row = row("table.open");
        for reference in [measured(&[1.0]), Outcome::Failed("no space".to_owned())] {
            let result = RowResult { row: &row, outcomes: vec![measured(&[10.0]), measured(&[30.0]), reference] };
            assert_eq!(result.comparison(), Some(Comparison { peer: 1, ratio: 3.0 }));
        }
    }

    #[test]
    fn a_row_without_one_of_its_peers_has_no_ratio() {
        let outcomes = vec![measured(&[2.0]), measured(&[1.0]), Outcome::Missing("too old".to_owned())];
        let result = RowResult { row: &row("queue.workers64"), outcomes };
        assert_eq!(result.comparison(), None);
        assert_eq!(result.obstacle().as_deref(), Some("nats-sync is missing: too old"));
        assert!(!result.has_failed());
    }

    #[test]
    fn the_worst_ratio_comes_first() {
        let row = row("small.lz4.scan");
        let result = |rate| RowResult { row: &row, outcomes: vec![measured(&[rate]), measured(&[1.0])] };
        let results = [2.0, 0.25, 10.0].map(result);
        let ratios = Vec::from_iter(worst_first(&results).iter().map(|(_, comparison)| comparison.ratio));
        assert_eq!(ratios, [0.25, 2.0, 10.0]);
    }
}
