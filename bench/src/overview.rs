//! The top of a report: what this disk sustains, at what p99, and whether that holds during background work.

use crate::metrics::Metric;
use crate::report::{Report, Row};
use crate::scenario::removal;
use strandline_measure::table::{figure, thousands};

pub const TITLE: &str = "What this disk sustains";

/// A label and its statement, for each question that this run has measured.
pub fn lines(report: &Report) -> Vec<(&'static str, String)> {
    let lines = [
        ("Sustained", sustained(report)),
        ("Left out", left_out(report)),
        ("Limited by", limit(report)),
        ("That rate alone", steady(report)),
        ("Short burst", peak(report)),
        ("Removing segments", removal(report, &removal::CASES[..2], Metric::RemovedMibPerSecond, "MiB/s")),
        ("Removing orphans", removal(report, &removal::CASES[2..], Metric::DirectoriesPerSecond, "directories/s")),
        ("One append at a time", lone(report)),
        ("Large records", rate(report, "append-throughput", "256 KiB", "durable 256 KiB appends")),
        ("Cold reads", rate(report, "read-cold", "4 readers", "verified reads by 4 readers")),
    ];
    lines.into_iter().filter_map(|(label, text)| Some((label, text?))).collect()
}

fn find<'a>(report: &'a Report, scenario: &str, case: &str, metric: Metric) -> Option<&'a Row> {
    report.results.iter().find(|row| (row.scenario, row.case.as_str(), row.metric) == (scenario, case, metric))
}

fn day(report: &Report, metric: Metric) -> Option<&Row> {
    find(report, "broker-day", "100 logs", metric)
}

fn ms(us: f64) -> String {
    format!("{} ms", figure(us / 1e3))
}

fn peak(report: &Report) -> Option<String> {
    let (rate, p99) = (thousands(day(report, Metric::PeakRate)?.value), ms(day(report, Metric::PeakP99)?.value));
    Some(format!("{rate} records/s at p99 {p99} (64 in flight, no consumers or retention)"))
}

fn steady(report: &Report) -> Option<String> {
    let (rate, p99) = (thousands(day(report, Metric::Offered)?.value), ms(day(report, Metric::P99)?.ceiling?));
    let dropped = dropped(day(report, Metric::Unserved)?.ceiling?);
    Some(format!("{rate} records/s at p99 {p99}{dropped} (no consumers or retention)"))
}

fn sustained(report: &Report) -> Option<String> {
    let p99 = day(report, Metric::P99)?;
    let rate = thousands(day(report, Metric::Offered)?.value);
    if day(report, Metric::Sustained).is_none() {
        return Some(format!("NOT EVEN {rate} records/s{}", dropped(day(report, Metric::Unserved)?.value)));
    }
    let missed =
        Vec::from_iter(report.missed().filter(|row| row.scenario == p99.scenario).map(|row| row.metric.name()));
    let misses = if missed.is_empty() { String::new() } else { format!("; MISSES {}", missed.join(", ")) };
    let work =
        "durable 1 KiB appends to 100 logs, with consumers, a catch-up reader, retention, compaction and orphans";
    let (held, target) =
        (format!("{rate} records/s at p99 {}", ms(p99.value)), ms(day(report, Metric::TargetP99)?.value));
    let Some(disk) = day(report, Metric::DiskP99) else {
        let percent = 100.0 * day(report, Metric::Offered)?.value / day(report, Metric::PeakRate)?.value;
        return Some(format!("{held} (target {target}), which is {percent:.0}% of the short burst{misses} ({work})"));
    };
    let is_disk = disk.value > day(report, Metric::TargetP99)?.value;
    let cause = if is_disk { "the disk alone cannot hold it" } else { "though the disk alone holds it" };
    Some(format!("{held}; NO RATE HOLDS {target}: {cause}, at p99 {}{misses} ({work})", ms(disk.value)))
}

fn left_out(report: &Report) -> Option<String> {
    Some(format!(
        "{}% of those appends, which met a pause of the whole machine",
        figure(day(report, Metric::LeftOut)?.value)
    ))
}

/// `cases` are the governed and the naive one.
fn removal(report: &Report, cases: &[&str], rate: Metric, unit: &str) -> Option<String> {
    let row = |case, metric| find(report, "removal", case, metric);
    let side = |case| {
        let (p99, left_out) = (row(case, Metric::P99)?, figure(row(case, Metric::LeftOut)?.value));
        let (ratio, rate) = (p99.ratio?, thousands(row(case, rate)?.value));
        Some(format!("{} ({ratio:.1} x alone; {rate} {unit}; {left_out}% left out)", ms(p99.value)))
    };
    Some(format!("append p99 governed {}, naive {}", side(cases[0])?, side(cases[1])?))
}

/// The resource that was nearest to saturation. Group commit always keeps a flush in flight, so flushes are the limit
/// if nothing else is.
fn limit(report: &Report) -> Option<String> {
    let value = |metric| Some(day(report, metric)?.value);
    let (shard, throttled) = (value(Metric::ShardCpu)?, value(Metric::Throttled)?);
    let cpu = value(Metric::CpuPercent)? / report.host.cores.max(1) as f64;
    let large = find(report, "append-throughput", "256 KiB", Metric::MibPerSecond)?;
    let disk = 100.0 * value(Metric::Traffic)? / large.value.max(large.raw?);
    let candidates = [
        (10.0 * throttled, "removal: raise spare_bytes_max, or mount without discard"),
        (shard, "CPU: raise shards if there are idle cores"),
        (cpu, "CPU: set spin = \"0s\", or use larger batches"),
        (disk, "bandwidth: raise commit_depth, or use larger batches, which are written once"),
        (70.0, "flushes: raise outstanding_max and gather"),
    ];
    let (_, advice) = candidates.into_iter().max_by(|one, other| one.0.total_cmp(&other.0))?;
    Some(format!("{advice} (CPU {cpu:.0}%, shard {shard:.0}%, disk bandwidth {disk:.0}%, throttled {throttled:.0}%)"))
}

fn dropped(percent: f64) -> String {
    if percent > 0.0 { format!(", {}% rejected", figure(percent.max(0.01))) } else { String::new() }
}

fn lone(report: &Report) -> Option<String> {
    let [p50, p99] = [Metric::P50, Metric::P99].map(|metric| find(report, "append-latency", "1 KiB", metric));
    Some(format!("p50 {}, p99 {} (durable, 1 KiB)", ms(p50?.value), ms(p99?.value)))
}

fn rate(report: &Report, scenario: &str, case: &str, what: &str) -> Option<String> {
    Some(format!("{} MiB/s ({what})", figure(find(report, scenario, case, Metric::MibPerSecond)?.value)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Figures;
    use crate::report::Results;
    use crate::rounds::Rounds;
    use crate::scenario::Scenario;
    use crate::targets::Targets;
    use strandline_measure::{Host, Window};

    fn day_with(p99_us: f64, unserved: f64, disk_us: Option<f64>) -> Vec<(&'static str, String)> {
        let mut rounds = Rounds::default();
        let load =
            [(Metric::PeakRate, 2e5), (Metric::PeakP99, 900.0), (Metric::Offered, 1e5), (Metric::TargetP99, 1e4)];
        let busy = [(Metric::P99, p99_us), (Metric::Unserved, unserved)];
        let sustained = (unserved == 0.0).then_some((Metric::Sustained, 1e5));
        rounds.store(
            &Window::new(),
            load.into_iter().chain(busy).chain(sustained).chain(disk_us.map(|us| (Metric::DiskP99, us))).collect(),
        );
        rounds.ceiling(&Window::new(), Figures::from([(Metric::P99, 1_000.0), (Metric::Unserved, 0.0)]));
        let targets = Targets::load(&Scenario::ALL.map(Scenario::name)).expect("bench/targets.toml");
        let results = Results { outcomes: vec![rounds.outcome("broker-day", "100 logs")], ..Results::default() };
        lines(&Report::new(Host::default(), String::new(), results, &targets))
    }

    #[test]
    fn the_limit_is_the_busiest_resource() {
        use Metric::*;
        for (busy, expected) in [(Throttled, "removal"), (CpuPercent, "CPU"), (Traffic, "bandwidth"), (P50, "flushes")]
        {
            let mut report = crate::report::tests::example();
            let template = Row { raw: Some(100.0), ..report.results[0].clone() };
            let value = |metric| if metric == busy { 1e4 } else { 5.0 };
            let row = |scenario, case: &str, metric| Row {
                scenario,
                case: case.into(),
                metric,
                value: value(metric),
                ..template
            };
            report
                .results
                .extend([Throttled, CpuPercent, ShardCpu, Traffic].map(|it| row("broker-day", "100 logs", it)));
            report.results.push(row("append-throughput", "256 KiB", MibPerSecond));
            assert!(limit(&report).is_some_and(|text| text.starts_with(expected)), "{expected}");
        }
    }

    #[test]
    fn it_states_the_rate_its_p99_and_whether_that_holds() {
        let [(_, busy), (_, steady), (_, peak)] = &day_with(2_500.0, 0.0, None)[..] else { panic!("three lines") };
        assert!(peak.starts_with("200,000 records/s at p99 0.90 ms"), "{peak}");
        assert!(steady.starts_with("100,000 records/s at p99 1.00 ms ("), "{steady}");
        assert!(busy.starts_with("100,000 records/s at p99 2.50 ms (target 10.0 ms), which is 50% of"), "{busy}");
        for (disk_us, cause) in
            [(2e4, "the disk alone cannot hold it, at p99 20.0 ms"), (1e3, "though the disk alone holds it")]
        {
            let line = &day_with(3e4, 0.0, Some(disk_us))[0].1;
            assert!(
                line.starts_with("100,000 records/s at p99 30.0 ms; NO RATE HOLDS") && line.contains(cause),
                "{line}"
            );
        }
        assert!(day_with(3_500.0, 0.0, None)[0].1.contains("; MISSES p99_us ("));
        assert_eq!(day_with(3_500.0, 2.0, None)[0].1, "NOT EVEN 100,000 records/s, 2.00% rejected");
    }
}
