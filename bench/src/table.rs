//! The table that a run prints.

use crate::report::{Report, Row};
use std::fmt::Write;
use strandline_measure::table::figure;

const HEADINGS: [&str; 6] = ["metric", "strandline", "baseline", "ratio", "target", ""];

/// Renders a report: a block per case, a line per metric.
pub fn render(report: &Report) -> String {
    let mut text = String::new();
    let mut described = "";
    for case in report.cases() {
        if described != case[0].scenario {
            described = case[0].scenario;
            let _ = writeln!(text, "\n{}", case[0].about());
        }
        let lines: Vec<[String; 6]> =
            std::iter::once(HEADINGS.map(String::from)).chain(case.iter().map(cells)).collect();
        let _ = writeln!(text, "\n{}, {}", case[0].scenario, case[0].case);
        for line in &lines {
            let _ = writeln!(text, "{}", aligned(line, &widths(&lines)).trim_end());
        }
    }
    text.extend(report.skipped.iter().map(|skipped| format!("\n{skipped}\n")));
    text
}

/// One line per scenario, with its first missed target, or else its first target.
pub fn summary(report: &Report) -> String {
    let mut text = format!(
        "\nSummary\n  {:<21} {:>5}  {:<44} {:>8}  target\n",
        "scenario", "met", "first miss, or first target", "result"
    );
    for rows in report.results.chunk_by(|one, other| one.scenario == other.scenario) {
        let aimed: Vec<&Row> = rows.iter().filter(|row| row.target.is_some()).collect();
        let Some(shown) = aimed.iter().min_by_key(|row| row.met) else { continue };
        let met = format!("{}/{}", aimed.iter().filter(|row| row.met == Some(true)).count(), aimed.len());
        let [metric, value, _, ratio, target, verdict] = cells(shown);
        let result = if target.contains('x') { ratio + " x" } else { value };
        let _ = writeln!(
            text,
            "  {:<21} {met:>5}  {:<44} {result:>8}  {target} {verdict}",
            shown.scenario,
            format!("{}: {metric}", shown.case)
        );
    }
    text
}

fn cells(row: &Row) -> [String; 6] {
    let ceiling = row.ceiling.map_or_else(|| "-".into(), figure);
    let ratio = row.ratio.map_or_else(|| "-".into(), |ratio| format!("{ratio:.2}"));
    let target = row.target.map_or_else(String::new, |target| target.to_string());
    let verdict = match row.met {
        Some(true) => "met",
        Some(false) => "MISSED",
        None => "",
    };
    // A narrow miss gets more digits, so that it does not read as the bound itself.
    let (value, printed) = (figure(row.value), |text: &str| text.replace(',', "").parse::<f64>().ok());
    let reads_as_met =
        row.target.zip(printed(&value)).is_some_and(|(target, value)| target.met(value, printed(&ratio)));
    let (value, ratio) = match row.met {
        Some(false) if reads_as_met => {
            (format!("{:.4}", row.value), row.ratio.map_or(ratio, |ratio| format!("{ratio:.4}")))
        }
        _ => (value, ratio),
    };
    [row.metric.to_string(), value, ceiling, ratio, target, verdict.into()]
}

fn widths(lines: &[[String; 6]]) -> [usize; 6] {
    std::array::from_fn(|column| lines.iter().map(|line| line[column].len()).max().unwrap_or(0))
}

/// Names to the left, figures to the right.
fn aligned(line: &[String; 6], widths: &[usize; 6]) -> String {
    let mut text = String::new();
    for (column, (cell, &width)) in line.iter().zip(widths).enumerate() {
        let _ = match column {
            1..=3 => write!(text, "  {cell:>width$}"),
            _ => write!(text, "  {cell:<width$}"),
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_shows_each_figure_beside_its_ceiling_and_its_target() {
        let expected = "
append-latency, 1 KiB
  metric   strandline  baseline  ratio  target
  p50_us          120       104   1.15  <= 1.2 x  met
  p99_us          400       200   2.00  <= 1.3 x  MISSED
  rss_mib        12.5         -      -
";
        let about = crate::scenario::Scenario::AppendLatency.about();
        assert_eq!(render(&crate::report::tests::example()), format!("\n{about}\n{expected}"));
    }
}
