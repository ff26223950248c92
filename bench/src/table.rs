//! The table that a run prints.

use crate::overview;
use crate::report::{Report, Row};
use std::fmt::Write;
use strandline_measure::table::figure;

const HEADINGS: [&str; 7] = ["metric", "strandline", "baseline", "ratio", "raw I/O", "target", ""];

/// The overview at the top of the output.
pub(crate) fn overview(report: &Report) -> String {
    let lines: String = overview::lines(report).iter().map(|(label, text)| format!("  {label:<21} {text}\n")).collect();
    if lines.is_empty() { lines } else { format!("\n{}\n{lines}", overview::TITLE) }
}

/// One line per case that measured raw I/O beside its baseline, for the first metric with a target.
pub(crate) fn raw_limits(report: &Report) -> String {
    let line = |rows: &[Row]| {
        let (row, raw) = rows.iter().filter(|row| row.target.is_some()).find_map(|row| Some((row, row.raw?)))?;
        let (name, ratio) = (format!("{}, {}: {}", row.scenario, row.case, row.metric), row.value / raw);
        Some(format!("  {name:<56} {:>10} {:>10} {ratio:>6.2}\n", figure(row.value), figure(raw)))
    };
    let lines: String = report.cases().filter_map(line).collect();
    let heading = format!("{:<58} strandline    raw I/O  ratio", "Raw limits of this disk, for information");
    if lines.is_empty() { lines } else { format!("\n{heading}\n{lines}") }
}

/// Renders a report: a block per case, a line per metric.
pub(crate) fn render(report: &Report) -> String {
    let mut text = String::new();
    let mut described = "";
    for case in report.cases() {
        if described != case[0].scenario {
            described = case[0].scenario;
            let _ = writeln!(text, "\n{}", case[0].about());
        }
        let lines: Vec<[String; 7]> =
            std::iter::once(HEADINGS.map(String::from)).chain(case.iter().map(cells)).collect();
        let _ = writeln!(text, "\n{}, {}", case[0].scenario, case[0].case);
        for line in &lines {
            let _ = writeln!(text, "{}", aligned(line, &widths(&lines)).trim_end());
        }
    }
    text
}

/// One line per scenario, with its first missed target, or else its first inconclusive one, or else its first.
pub(crate) fn summary(report: &Report) -> String {
    let mut text = format!(
        "\nTargets\n  {:<21} {:>5}  {:<44} {:>8}  target\n",
        "scenario", "met", "first miss, or first target", "result"
    );
    for rows in report.results.chunk_by(|one, other| one.scenario == other.scenario) {
        let targeted: Vec<&Row> = rows.iter().filter(|row| row.target.is_some()).collect();
        let Some(shown) = targeted.iter().min_by_key(|row| (row.met != Some(false), !row.inconclusive)) else {
            continue;
        };
        let met = format!("{}/{}", targeted.iter().filter(|row| row.met == Some(true)).count(), targeted.len());
        let [metric, value, _, ratio, _, target, verdict] = cells(shown);
        let whole = report.whole_p99(shown).map(|text| format!(" {text}")).unwrap_or_default();
        let inconclusive = match targeted.iter().filter(|row| row.inconclusive).count() {
            count if count > usize::from(shown.inconclusive) => format!("; {count} inconclusive"),
            _ => String::new(),
        };
        let result = if target.contains('x') { ratio + " x" } else { value };
        let _ = writeln!(
            text,
            "  {:<21} {met:>5}  {:<44} {result:>8}  {target} {verdict}{whole}{inconclusive}",
            shown.scenario,
            format!("{}: {metric}", shown.case)
        );
    }
    if report.target_count() == 0 { String::new() } else { text }
}

fn cells(row: &Row) -> [String; 7] {
    let baseline = row.baseline.map_or_else(|| "-".into(), figure);
    let ratio = row.ratio.map_or_else(|| "-".into(), |ratio| format!("{ratio:.2}"));
    let target = row.target.map_or_else(String::new, |target| target.to_string());
    let verdict = match row.met {
        Some(true) => "met",
        Some(false) => "MISSED",
        None if row.inconclusive => "INCONCLUSIVE",
        None => "",
    };
    // A narrow miss gets more digits, so that rounding does not make it look like a pass.
    let (value, printed) = (figure(row.value), |text: &str| text.replace(',', "").parse::<f64>().ok());
    let reads_as_met =
        row.target.zip(printed(&value)).is_some_and(|(target, value)| target.met(value, printed(&ratio)));
    let (value, ratio) = match row.met {
        Some(false) if reads_as_met => {
            (format!("{:.4}", row.value), row.ratio.map_or(ratio, |ratio| format!("{ratio:.4}")))
        }
        _ => (value, ratio),
    };
    [row.metric.to_string(), value, baseline, ratio, row.raw.map_or_else(|| "-".into(), figure), target, verdict.into()]
}

fn widths(lines: &[[String; 7]]) -> [usize; 7] {
    std::array::from_fn(|column| lines.iter().map(|line| line[column].len()).max().unwrap_or(0))
}

/// Aligns text to the left and numbers to the right.
fn aligned(line: &[String; 7], widths: &[usize; 7]) -> String {
    let mut text = String::new();
    for (column, (cell, &width)) in line.iter().zip(widths).enumerate() {
        let _ = match column {
            1..=4 => write!(text, "  {cell:>width$}"),
            _ => write!(text, "  {cell:<width$}"),
        };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_shows_each_value_beside_its_baseline_and_target() {
        let expected = "
append-latency, 1 KiB
  metric   strandline  baseline  ratio  raw I/O  target
  p50_us          120       104   1.15     80.0  <= 1.2 x  met
  p99_us          400       200   2.00        -  <= 1.3 x  MISSED
  rss_mib        12.5         -      -        -
";
        let about = crate::scenario::Scenario::AppendLatency.about();
        assert_eq!(render(&crate::report::tests::example()), format!("\n{about}\n{expected}"));
    }

    #[test]
    fn the_summary_also_shows_the_p99_over_all_appends() {
        for (paused, count, verdict) in [(2.0, "2/2", "met"), (36.0, "1/2", "INCONCLUSIVE")] {
            let text = summary(&crate::report::tests::paused_day(2_500.0, paused, 0.0));
            let end = format!("2.50 x  <= 3 x {verdict} (all appends: 48,000 us, 12.00 x)\n");
            assert!(text.contains(count) && text.ends_with(&end), "{text}");
        }
    }

    #[test]
    fn raw_limits_have_a_ratio_and_no_verdict() {
        let text = raw_limits(&crate::report::tests::example());
        let words: Vec<_> = text.lines().last().expect("a line").split_whitespace().collect();
        assert_eq!(words, ["append-latency,", "1", "KiB:", "p50_us", "120", "80.0", "1.50"]);
    }
}
