//! The Markdown tables that `calls` prints.

use super::measure::Figures;
use super::ratios::{Outcome, RowResult, worst_first};
use super::rows::{Metric, Row, Side};
use strandline_measure::median;
use strandline_measure::table::{figure, header};

const LEGEND: &str = "A ratio above 1 is in Strandline's favour. Figures are medians over the rounds, and a ratio also \
    has its range.\nCPU time and flushes are per operation. CPU time includes servers. Flushes are those of the whole \
    drive, so they need a quiet one.\nA ~ marks a mere reference, which does less or is Strandline itself.\n";

/// The rows and their sides.
pub fn list(rows: &[Row]) -> String {
    let mut text = header("row | compares | sides");
    for row in rows {
        let metric = match row.metric {
            Metric::Rate => "rate",
            Metric::MedianTime => "median time",
            Metric::P99 => "p99",
        };
        let sides = Vec::from_iter(row.sides.iter().map(Side::label)).join(", ");
        text += &line(&[row.name.clone(), metric.to_owned(), sides]);
    }
    text
}

/// Every side's figures, then the comparisons, and then the rows that have none for want of a side.
pub fn tables(results: &[RowResult<'_>]) -> String {
    let mut text = format!("{LEGEND}\n{}", sides(results));
    text += "\nAgainst the fastest peer with the same durability, worst first:\n\n";
    text += &comparisons(results);
    let obstacle = |result: &RowResult<'_>| Some(format!("- {}: {}\n", result.row.name, result.obstacle()?));
    let obstacles = String::from_iter(results.iter().filter_map(obstacle));
    if !obstacles.is_empty() {
        text += &format!("\nNot measured:\n\n{obstacles}");
    }
    text
}

fn sides(results: &[RowResult<'_>]) -> String {
    let mut text =
        header("row | side | >per second | >p50 us | >p99 us | >CPU us | >flushes | >MiB/s read beside | >ratio");
    for result in results {
        if result.outcomes.iter().all(|outcome| outcome.rounds().is_empty()) {
            continue;
        }
        for (index, (side, outcome)) in result.row.sides.iter().zip(&result.outcomes).enumerate() {
            let ratio = if index == 0 { String::new() } else { ratio(result, index) };
            text += &line(&[
                result.row.name.clone(),
                side.label(),
                cell(outcome, |round| Some(round.rate)),
                cell(outcome, |round| Some(round.p50_us)),
                cell(outcome, |round| Some(round.p99_us)),
                cell(outcome, |round| Some(round.cpu_us)),
                cell(outcome, |round| round.flushes),
                cell(outcome, |round| round.read_mib_per_second),
                outcome.reason().map_or(ratio, |reason| reason.replace('|', "\\|")),
            ]);
        }
    }
    text
}

fn comparisons(results: &[RowResult<'_>]) -> String {
    let columns = "row | peer | >ours | >the peer's | >ratio | >our CPU us | >its CPU us | >our flushes | >its flushes";
    let mut text = header(columns);
    for (result, comparison) in worst_first(results) {
        let ours = &result.outcomes[0];
        let peer = &result.outcomes[comparison.peer];
        let compared = |outcome| match result.row.metric {
            Metric::Rate => cell(outcome, |round| Some(round.rate)) + "/s",
            Metric::MedianTime => cell(outcome, |round| Some(round.p50_us)) + " us",
            Metric::P99 => cell(outcome, |round| Some(round.p99_us)) + " us",
        };
        text += &line(&[
            result.row.name.clone(),
            result.row.sides[comparison.peer].label(),
            compared(ours),
            compared(peer),
            ratio(result, comparison.peer),
            cell(ours, |round| Some(round.cpu_us)),
            cell(peer, |round| Some(round.cpu_us)),
            cell(ours, |round| round.flushes),
            cell(peer, |round| round.flushes),
        ]);
    }
    text
}

fn line(cells: &[String]) -> String {
    format!("| {} |\n", cells.join(" | "))
}

/// The median of one figure over the rounds.
fn cell(outcome: &Outcome, pick: fn(&Figures) -> Option<f64>) -> String {
    number(median(outcome.rounds().iter().filter_map(pick)))
}

fn ratio(result: &RowResult<'_>, side: usize) -> String {
    let ratios = result.ratios(side);
    let middle = number(median(ratios.clone()));
    if ratios.clone().count() < 2 {
        return middle;
    }
    format!("{middle} ({} to {})", number(ratios.clone().reduce(f64::min)), number(ratios.reduce(f64::max)))
}

/// A shared flush, or the CPU time of a scanned record, needs more decimals than [`figure`] has.
fn number(value: Option<f64>) -> String {
    match value {
        None => "-".to_owned(),
        Some(0.0) => "0".to_owned(),
        Some(small @ ..0.1) => format!("{small:.4}"),
        Some(value) => figure(value),
    }
}
