//! The text of the `quick` scenario, which fits 80 columns.

use crate::bottleneck::{Bottleneck, Utilization};
use crate::metrics::Metric;
use crate::rounds::Outcome;
use crate::scenario::quick::{RAW, RESTART, TARGET};
use strandline_measure::Host;
use strandline_measure::table::{figure, thousands};

const COLUMNS: usize = 80;

/// Breaks lines between words.
pub(crate) fn wrapped(text: &str) -> String {
    let options = textwrap::Options::new(COLUMNS).break_words(false).subsequent_indent("  ");
    // A flag must not be split at its hyphen.
    textwrap::fill(text, options.word_splitter(textwrap::WordSplitter::NoHyphenation))
}

pub(crate) fn host_line(host: &Host) -> String {
    let backend = match host.capabilities["backend"].as_str() {
        Some("uring") => ", io_uring",
        Some(_) => ", POSIX backend",
        None => "",
    };
    let plural = if host.cores == 1 { "" } else { "s" };
    wrapped(&format!("{}, {}{backend}, {} core{plural}", host.mount.device, host.mount.filesystem, host.cores))
}

/// The lines for one case, or `None` if it lacks a figure.
pub(crate) fn case(outcome: &Outcome, cores: usize) -> Option<String> {
    match outcome.chart.case.as_str() {
        RAW => heading(outcome),
        RESTART => Some(format!("\nRestart after a kill: {} s.", figure(outcome.value(Metric::Open)? / 1e3))),
        TARGET => conclusion(outcome, cores),
        _ => row(outcome),
    }
}

fn heading(raw: &Outcome) -> Option<String> {
    let sync_ms = figure(raw.value(Metric::P50)? / 1e3);
    let bandwidth = figure(raw.value(Metric::MibPerSecond)?);
    let logs = raw.value(Metric::Logs)?;
    let columns = aligned(["", "records/s", "MiB/s", "p50", "p99", "p99.9", "delivery p99"]);
    Some(format!(
        "The raw drive syncs a block in {sync_ms} ms, and writes {bandwidth} MiB/s.\n\n\
         {logs} partitions, durable, with consumers and retention\n\
         Records have 1 KiB, in batches of 16 unless noted. Latencies are in ms.\n\n{columns}"
    ))
}

fn aligned([label, rate, mib, p50, p99, p999, delivery]: [&str; 7]) -> String {
    format!("{label:<25} {rate:>10} {mib:>6} {p50:>6} {p99:>6} {p999:>6} {delivery:>13}")
}

fn row(outcome: &Outcome) -> Option<String> {
    let ms = |metric| outcome.value(metric).map_or("-".to_owned(), |us| figure(us / 1e3));
    let mut text = aligned([
        &outcome.chart.case,
        &thousands(outcome.value(Metric::RecordsPerSecond)?),
        &figure(outcome.value(Metric::MibPerSecond)?),
        &ms(Metric::P50),
        &ms(Metric::P99All),
        &ms(Metric::P999),
        &ms(Metric::DeliveryP99),
    ]);
    if let Some(percent) = outcome.value(Metric::BandwidthShare) {
        text += &format!("\n  {percent:.0} % of the drive's bandwidth");
    }
    if let Some(mib) = outcome.value(Metric::Deleted) {
        text += &format!("\n  of a topic with {} MiB", thousands(mib));
    }
    for (metric, what) in [(Metric::Unserved, "were rejected"), (Metric::Unread, "expired unread")] {
        if let Some(percent) = outcome.value(metric).filter(|percent| *percent > 0.0) {
            text += &format!("\n  {} % of the records {what}", figure(percent.max(0.01)));
        }
    }
    Some(text)
}

fn conclusion(outcome: &Outcome, cores: usize) -> Option<String> {
    let curve = outcome.chart.load.as_ref()?;
    let target = format!("p99 <= {} ms", curve.target_ms);
    let result = match outcome.value(Metric::WithinTarget) {
        Some(rate) => format!("{target} holds up to {} records/s.", thousands(rate)),
        None => format!("{target} failed even at {} records/s.", thousands(curve.points.first()?.rate)),
    };
    let drive = outcome.measurements.iter().find(|found| found.metric == Metric::Traffic)?.baseline?;
    let advice = match Utilization::of(|metric| outcome.value(metric), cores, drive)?.bottleneck() {
        Bottleneck::Steal if cores > 1 => "Limit: CPU steal. Try: one core.",
        Bottleneck::Steal => "Limit: CPU steal. Try: another VM.",
        Bottleneck::Others => "Limit: other processes. Stop them.",
        Bottleneck::Removal => "Limit: removal. Try: no discard.",
        Bottleneck::Shard => "Limit: CPU. Try: shards.",
        Bottleneck::Cores => "Limit: CPU. Try: larger batches.",
        Bottleneck::Bandwidth => "Limit: bandwidth. Try: drives.",
        Bottleneck::Flushes => "Limit: syncs. Try: a faster drive.",
    };
    Some(wrapped(&format!("{result} {advice}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rounds::Rounds;
    use crate::scenario::quick::CASES;
    use crate::search::{LoadCurve, Point};
    use Metric::*;
    use strandline_measure::Window;

    fn outcome(name: &str, figures: &[(Metric, f64)]) -> Outcome {
        let mut rounds = Rounds::default();
        rounds.store(&Window::new(), figures.iter().copied().collect());
        rounds.baseline(&Window::new(), [(Traffic, 500.0)].into());
        let mut outcome = rounds.outcome("quick", name);
        outcome.chart.load =
            Some(LoadCurve { target_ms: 10.0, points: vec![Point { rate: 1_500.0, ..Point::default() }] });
        outcome
    }

    #[test]
    fn every_case_fits_80_columns_on_a_very_fast_or_slow_drive() {
        for (rate, us) in [(25e6, 20.0), (12.0, 59e6)] {
            let mut figures = Vec::from_iter(Metric::ALL.map(|metric| (metric, us)));
            figures.extend([(RecordsPerSecond, rate), (WithinTarget, rate), (MibPerSecond, rate / 1024.0)]);
            for name in CASES {
                let text = case(&outcome(name, &figures), 2).expect(name);
                assert!(text.lines().all(|line| line.len() <= COLUMNS), "{text}");
            }
        }
    }

    #[test]
    fn a_row_has_the_p99_of_all_appends_and_names_what_was_not_served() {
        let rates = [(RecordsPerSecond, 51_200.0), (MibPerSecond, 50.0), (Unserved, 2.5), (Unread, 0.0)];
        let latencies = [(P50, 900.0), (P99, 4e3), (P99All, 6e4), (P999, 5e4), (DeliveryP99, 7e4)];
        let text = case(&outcome("70 % load", &[&rates[..], &latencies].concat()), 2).expect("a row");
        let words = Vec::from_iter(text.split_whitespace()).join(" ");
        assert_eq!(words, "70 % load 51,200 50.0 0.90 60.0 50.0 70.0 2.50 % of the records were rejected");
    }

    #[test]
    fn steal_never_gets_the_advice_to_add_cores() {
        let advice = |others, cores| {
            let cpu = [(Steal, 9.0), (OtherCpu, others), (HostCpu, 60.0), (ShardCpu, 20.0), (CpuPercent, 60.0)];
            let figures = [&cpu[..], &[(Throttled, 0.0), (Traffic, 100.0)]].concat();
            case(&outcome(TARGET, &figures), cores).expect("a line")
        };
        assert!(advice(0.0, 2).ends_with("Limit: CPU steal. Try: one core."));
        assert!(advice(0.0, 1).ends_with("Limit: CPU steal. Try: another VM."));
        assert!(advice(40.0, 2).ends_with("Limit: other processes. Stop them."));
    }

    #[test]
    fn the_conclusion_names_a_rate_only_if_one_held() {
        let usage = |shard| {
            [(Steal, 0.0), (HostCpu, 60.0), (Throttled, 0.0), (ShardCpu, shard), (CpuPercent, 120.0), (Traffic, 100.0)]
        };
        let held = [&usage(95.0)[..], &[(WithinTarget, 123_456.0)]].concat();
        let text = |figures: &[(Metric, f64)]| case(&outcome(TARGET, figures), 2).expect("a line");
        assert_eq!(text(&held), "p99 <= 10 ms holds up to 123,456 records/s. Limit: CPU. Try: shards.");
        assert!(text(&usage(20.0)).starts_with("p99 <= 10 ms failed even at 1,500 records/s. Limit: syncs."));
    }
}
