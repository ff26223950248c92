//! The top of a report: what this disk sustains, at what p99, and whether that holds during background work.

use crate::bottleneck::{Bottleneck, Utilization};
use crate::metrics::{Metric, is_inconclusive};
use crate::report::{Report, Row};
use crate::scenario::{bandwidth, load_curve, removal};
use strandline_measure::table::{figure, thousands};

pub(crate) const TITLE: &str = "What this disk sustains";

/// The label and text of each overview line for which this run has measurements.
pub(crate) fn lines(report: &Report) -> Vec<(&'static str, String)> {
    let lines = [
        ("Sustained", sustained(report)),
        ("Host pauses", pauses(report)),
        ("Limited by", limit(report)),
        ("That rate alone", without_background_work(report)),
        ("Short burst", peak(report)),
        ("1 KiB batches", bandwidth_share(report, bandwidth::CASES[0].0)),
        ("16 KiB batches", bandwidth_share(report, bandwidth::CASES[1].0)),
        ("Latency under load", latency_under_load(report)),
        ("Removing segments", removal(report, &removal::CASES[..2], Metric::RemovedMibPerSecond, "MiB/s")),
        ("Removing orphans", removal(report, &removal::CASES[2..], Metric::DirectoriesPerSecond, "directories/s")),
        ("One append at a time", single_append(report)),
        ("Large records", rate(report, "append-throughput", "256 KiB", "durable 256 KiB appends")),
        ("Cold reads", rate(report, "read-cold", "4 readers", "verified reads by 4 readers")),
    ];
    lines.into_iter().filter_map(|(label, text)| Some((label, text?))).collect()
}

fn broker_day_row(report: &Report, metric: Metric) -> Option<&Row> {
    report.row("broker-day", "100 logs", metric)
}

fn ms(us: f64) -> String {
    format!("{} ms", figure(us / 1e3))
}

fn peak(report: &Report) -> Option<String> {
    let (rate, p99) = (
        thousands(broker_day_row(report, Metric::PeakRate)?.value),
        ms(broker_day_row(report, Metric::PeakP99)?.value),
    );
    Some(format!("{rate} records/s at p99 {p99} (64 in flight, no consumers or retention)"))
}

fn without_background_work(report: &Report) -> Option<String> {
    let rate = thousands(broker_day_row(report, Metric::Offered)?.value);
    let p99 = ms(broker_day_row(report, Metric::P99All)?.baseline?);
    let dropped = dropped(broker_day_row(report, Metric::Unserved)?.baseline?);
    let paused = paused(broker_day_row(report, Metric::Paused)?.baseline?);
    Some(format!("{rate} records/s at p99 {p99}{dropped} (no consumers or retention{paused})"))
}

fn sustained(report: &Report) -> Option<String> {
    let value = |metric| Some(broker_day_row(report, metric)?.value);
    let rate = thousands(value(Metric::Offered)?);
    let dropped = dropped(value(Metric::Unserved)?);
    let measured = format!("{rate} records/s at p99 {}", ms(value(Metric::P99All)?));
    let target = ms(value(Metric::TargetP99)?);
    let missed =
        Vec::from_iter(report.missed().filter(|row| row.scenario == "broker-day").map(|row| row.metric.name()));
    let misses = if missed.is_empty() { String::new() } else { format!("; MISSES {}", missed.join(", ")) };
    let work =
        "durable 1 KiB appends to 100 logs, with consumers, a catch-up reader, retention, compaction and orphans";
    if is_inconclusive(value(Metric::Paused)?) {
        return Some(format!("INCONCLUSIVE: {measured} (target {target}){dropped}{misses} ({work})"));
    }
    if value(Metric::Sustained).is_none() {
        return Some(format!("NOT EVEN {rate} records/s{dropped}"));
    }
    let Some(disk_us) = value(Metric::DiskP99) else {
        let percent = 100.0 * value(Metric::Offered)? / value(Metric::PeakRate)?;
        return Some(format!(
            "{measured} (target {target}), which is {percent:.0}% of the short burst{misses} ({work})"
        ));
    };
    let cause = if is_inconclusive(value(Metric::DiskPaused)?) {
        "the disk alone is inconclusive"
    } else if disk_us > value(Metric::TargetP99)? {
        "the disk alone cannot hold it"
    } else {
        "though the disk alone holds it"
    };
    let disk = ms(value(Metric::DiskP99All)?);
    Some(format!("{measured}; NO RATE HOLDS {target}: {cause}, at p99 {disk}{misses} ({work})"))
}

fn pauses(report: &Report) -> Option<String> {
    let percent = broker_day_row(report, Metric::Paused)?.value;
    let mut text = format!("{}% of those appends met a pause of the whole machine", figure(percent));
    if percent > 0.0 && !is_inconclusive(percent) {
        text += &format!("; the p99 without them, {}, is judged", ms(broker_day_row(report, Metric::P99)?.value));
    }
    let trials = report.broker_day_curve().into_iter().flat_map(|curve| &curve.points);
    match trials.clone().filter(|trial| trial.inconclusive).count() {
        0 => Some(text),
        count => Some(format!("{text}; {count} of {} trials were inconclusive", trials.count())),
    }
}

/// The remark on a p99 for which `percent` of the appends overlapped a pause of the whole machine.
fn paused(percent: f64) -> String {
    let verdict = if is_inconclusive(percent) { ", INCONCLUSIVE" } else { "" };
    if percent > 0.0 { format!("; {}% met a pause{verdict}", figure(percent)) } else { String::new() }
}

fn bandwidth_share(report: &Report, case: &str) -> Option<String> {
    let row = |metric| report.row("bandwidth", case, metric);
    let percent = row(Metric::BandwidthShare)?.value;
    let rates = row(Metric::MibPerSecond)?;
    let [payload, drive] = [rates.value, rates.baseline?].map(figure);
    // The kernel counts no writes on tmpfs, or without I/O accounting.
    let written = row(Metric::WriteAmplification).filter(|row| row.value > 0.0);
    let written = written.map(|row| format!(", {:.2} bytes written per byte appended", row.value)).unwrap_or_default();
    Some(format!(
        "{percent:.0}% of the drive's bandwidth becomes payload: {payload} of {drive} MiB/s{written} ({case})"
    ))
}

fn latency_under_load(report: &Report) -> Option<String> {
    let row = |case, metric| report.row("load-curve", case, metric);
    let point = |case, percent: f64, side: fn(&Row) -> Option<f64>| {
        let value = |metric| side(row(case, metric)?);
        let mut text = format!("{} at {percent}%", ms(value(Metric::P99All)?));
        let remarks = dropped(value(Metric::Unserved)?) + &paused(value(Metric::Paused)?);
        if !remarks.is_empty() {
            text += &format!(" ({})", remarks.trim_start_matches([',', ';', ' ']));
        }
        Some(text)
    };
    let (first, _) = load_curve::CASES[0];
    let mut points = vec![point(first, load_curve::BASELINE_PERCENT, |row| row.baseline)?];
    for (case, percent) in load_curve::CASES {
        points.push(point(case, percent, |row| Some(row.value))?);
    }
    let saturated = thousands(row(first, Metric::SaturatedRate)?.value);
    Some(format!("p99 {} of {saturated} records/s (16 KiB batches, random arrivals)", points.join(", ")))
}

/// Compares append latency during removal. `cases` names the throttled ("governed") case, then the unthrottled one.
fn removal(report: &Report, cases: &[&str], rate: Metric, unit: &str) -> Option<String> {
    let row = |case, metric| report.row("removal", case, metric);
    let side = |case| {
        let p99 = row(case, Metric::P99All)?;
        let rate = thousands(row(case, rate)?.value);
        let shares = row(case, Metric::Paused)?;
        let paused = paused(shares.value.max(shares.baseline?));
        Some(format!("{} ({:.1} x alone; {rate} {unit}{paused})", ms(p99.value), p99.ratio?))
    };
    Some(format!("append p99 governed {}, naive {}", side(cases[0])?, side(cases[1])?))
}

/// The resource that was nearest to saturation.
fn limit(report: &Report) -> Option<String> {
    let value = |metric| Some(broker_day_row(report, metric)?.value);
    let large = report.row("append-throughput", "256 KiB", Metric::MibPerSecond)?;
    let used = Utilization::of(value, report.host.cores, large.value.max(large.raw?))?;
    let advice = match used.bottleneck() {
        Bottleneck::Steal if report.host.cores > 1 => {
            "CPU steal: run on the core that takes the disk's interrupts, or on a host without a CPU quota"
        }
        Bottleneck::Steal => "CPU steal: use a host without a CPU quota",
        Bottleneck::Others => "other processes: stop them, and run again",
        Bottleneck::Removal => "removal: raise spare_bytes_max, or mount without discard",
        Bottleneck::Shard => "CPU: raise shards if there are idle cores",
        Bottleneck::Cores => "CPU: set spin = \"0s\", or use larger batches",
        Bottleneck::Bandwidth => "bandwidth: raise commit_depth, or use larger batches, which are written once",
        Bottleneck::Flushes => "flushes: raise outstanding_max and gather",
    };
    let Utilization { throttled, shard, cores, bandwidth, .. } = used;
    Some(format!(
        "{advice} (CPU {cores:.0}%, shard {shard:.0}%, disk bandwidth {bandwidth:.0}%, throttled {throttled:.0}%)"
    ))
}

fn dropped(percent: f64) -> String {
    if percent > 0.0 { format!(", {}% rejected", figure(percent.max(0.01))) } else { String::new() }
}

fn single_append(report: &Report) -> Option<String> {
    let [p50, p99] = [Metric::P50, Metric::P99].map(|metric| report.row("append-latency", "1 KiB", metric));
    Some(format!("p50 {}, p99 {} (durable, 1 KiB)", ms(p50?.value), ms(p99?.value)))
}

fn rate(report: &Report, scenario: &str, case: &str, what: &str) -> Option<String> {
    Some(format!("{} MiB/s ({what})", figure(report.row(scenario, case, Metric::MibPerSecond)?.value)))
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
        let busy =
            [(Metric::P99, p99_us), (Metric::P99All, p99_us), (Metric::Paused, 0.0), (Metric::Unserved, unserved)];
        let sustained = (unserved == 0.0).then_some((Metric::Sustained, 1e5));
        let disk = disk_us.map(|us| [(Metric::DiskP99, us), (Metric::DiskP99All, us), (Metric::DiskPaused, 0.0)]);
        let figures = load.into_iter().chain(busy).chain(sustained).chain(disk.into_iter().flatten());
        rounds.store(&Window::new(), figures.collect());
        let alone = [(Metric::P99, 1e3), (Metric::P99All, 1e3), (Metric::Paused, 0.0), (Metric::Unserved, 0.0)];
        rounds.baseline(&Window::new(), Figures::from(alone));
        let targets = Targets::load(&Scenario::ALL.map(Scenario::name)).expect("bench/targets.toml");
        let results = Results { outcomes: vec![rounds.outcome("broker-day", "100 logs")], ..Results::default() };
        lines(&Report::new(Host::default(), String::new(), results, &targets))
    }

    #[test]
    fn every_p99_is_over_all_appends_and_says_when_it_is_inconclusive() {
        use crate::report::tests::paused_day;
        let texts = |report: Report| Vec::from_iter(lines(&report).into_iter().map(|(_, text)| text));
        let quiet = texts(paused_day(2_500.0, 2.0, 0.0));
        assert!(quiet[0].starts_with("100,000 records/s at p99 48.0 ms (target"), "{quiet:?}");
        assert!(quiet[1].ends_with("the p99 without them, 2.50 ms, is judged"), "{quiet:?}");
        let noisy = texts(paused_day(2_500.0, 36.0, 3.0));
        assert!(noisy[0].starts_with("INCONCLUSIVE: 100,000 records/s at p99 48.0 ms"), "{noisy:?}");
        assert!(noisy[1].ends_with("1 of 1 trials were inconclusive"), "{noisy:?}");
        assert!(
            noisy[2].ends_with("4.00 ms (no consumers or retention; 3.00% met a pause, INCONCLUSIVE)"),
            "{noisy:?}"
        );

        let mut report = paused_day(2_500.0, 0.0, 3.0);
        report.results.iter_mut().for_each(|row| row.scenario = "removal");
        let text = removal(&report, &["100 logs"; 2], Metric::Offered, "MiB/s").expect("a line");
        assert!(text.ends_with("48.0 ms (12.0 x alone; 100,000 MiB/s; 3.00% met a pause, INCONCLUSIVE)"), "{text}");
    }

    #[test]
    fn the_limit_is_the_busiest_resource() {
        use Metric::*;
        for (busy, expected) in [
            (Throttled, "removal"),
            (CpuPercent, "CPU:"),
            (HostCpu, "CPU:"),
            (Steal, "CPU steal"),
            (Traffic, "bandwidth"),
            (P50, "flushes"),
        ] {
            let mut report = crate::report::tests::example();
            let template = Row { raw: Some(100.0), ..report.results[0].clone() };
            let value = |metric| if metric == busy { 1e4 } else { 1.0 };
            let row = |scenario, case: &str, metric| Row {
                scenario,
                case: case.into(),
                metric,
                value: value(metric),
                ..template
            };
            report.results.extend(
                [Steal, HostCpu, Throttled, CpuPercent, ShardCpu, Traffic].map(|it| row("broker-day", "100 logs", it)),
            );
            report.results.push(row("append-throughput", "256 KiB", MibPerSecond));
            assert!(limit(&report).is_some_and(|text| text.starts_with(expected)), "{expected}");
        }
    }

    #[test]
    fn the_overview_states_the_rate_its_p99_and_whether_the_target_is_met() {
        let [(_, busy), _, (_, steady), (_, peak)] = &day_with(2_500.0, 0.0, None)[..] else { panic!("four lines") };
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
