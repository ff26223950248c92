//! Pure functions that compare Strandline with the best durable peer for each target.

use crate::rounds::Row;
use crate::workload::{Layout, SCALE, WORKLOADS, Workload};
use serde::Serialize;
use strandline_measure::partitions::{CASES, Case};

/// What a target compares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Figure {
    /// Records per second. The bound is a minimum ratio to the peer.
    Rate,
    /// The p99 latency. The bound is a maximum ratio to the peer.
    P99,
}

/// A bound on the ratio of Strandline to the best peer.
struct Target {
    workload: &'static str,
    /// Whether Strandline runs pipelined, rather than with as many threads as the peers.
    is_outstanding: bool,
    figure: Figure,
    bound: f64,
}

/// The result for one target.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Verdict {
    /// The workload.
    pub workload: &'static str,
    /// Strandline's concurrency.
    pub ours: String,
    /// What is compared.
    pub figure: Figure,
    /// The peer that it is compared with: the fastest of all in records per second.
    pub peer: &'static str,
    /// Strandline's value divided by the peer's.
    pub ratio: f64,
    /// What the ratio has to be at least (rate) or at most (p99).
    pub bound: f64,
    /// Whether the ratio is within the bound.
    pub is_met: bool,
}

impl Verdict {
    fn new(ours: &Row, other: &Row, figure: Figure, bound: f64) -> Verdict {
        let rate = ours.median.records_per_second / other.median.records_per_second;
        let p99 = ours.median.p99_us / other.median.p99_us;
        let (ratio, is_met) = if figure == Figure::Rate { (rate, rate >= bound) } else { (p99, p99 <= bound) };
        let peer = if other.is_ours { other.workload } else { other.engine };
        Verdict { workload: ours.workload, ours: ours.producers.clone(), figure, peer, ratio, bound, is_met }
    }
}

const TARGETS: [Target; 9] = [
    Target { workload: "64 producers, 1 KiB", is_outstanding: true, figure: Figure::Rate, bound: 3.0 },
    Target { workload: "64 producers, 1 KiB", is_outstanding: true, figure: Figure::P99, bound: 1.0 / 3.0 },
    Target { workload: "64 producers, 1 KiB", is_outstanding: false, figure: Figure::Rate, bound: 1.5 },
    Target { workload: "64 producers, 1 KiB", is_outstanding: false, figure: Figure::P99, bound: 0.5 },
    Target { workload: "1 producer, 1 KiB", is_outstanding: false, figure: Figure::P99, bound: 1.0 },
    // Both of Strandline's modes are compared with the peers' threads, which is their only mode.
    Target { workload: "16 producers, 16 KiB", is_outstanding: false, figure: Figure::Rate, bound: 2.0 },
    Target { workload: "16 producers, 16 KiB", is_outstanding: true, figure: Figure::Rate, bound: 2.0 },
    Target { workload: "1,000 groups, 1 KiB", is_outstanding: true, figure: Figure::Rate, bound: 3.0 },
    Target { workload: "1,000 groups, 1 KiB", is_outstanding: true, figure: Figure::P99, bound: 1.0 },
];

/// Evaluates every target that has measurements. Engines in `excluded` failed the durability check and are ignored.
/// `among` selects the peers from the rest.
pub fn judge(rows: &[Row], excluded: &[&str], among: impl Fn(&str) -> bool) -> Vec<Verdict> {
    let is_peer = |row: &&Row| !row.is_ours && !excluded.contains(&row.engine) && among(row.engine);
    let verdict = |target: &Target| {
        let of_workload = || rows.iter().filter(|row| row.workload == target.workload);
        let ours = of_workload().find(|row| row.is_ours && row.is_outstanding == target.is_outstanding)?;
        let peers = of_workload().filter(is_peer);
        // With one producer only one record is in flight, so the best peer is the one with the lowest p99.
        let best = match target.workload {
            "1 producer, 1 KiB" => peers.min_by(|a, b| a.median.p99_us.total_cmp(&b.median.p99_us)),
            _ => peers.max_by(|a, b| a.median.records_per_second.total_cmp(&b.median.records_per_second)),
        }?;
        Some(Verdict::new(ours, best, target.figure, target.bound))
    };
    TARGETS.iter().filter_map(verdict).collect()
}

/// Checks the `partitions` targets: against raft-engine, and for the largest stores against our own rate on fewer logs.
pub fn judge_partitions(rows: &[Row], excluded: &[&str]) -> Vec<Verdict> {
    let row = |case, is_ours| {
        let name = &WORKLOADS.iter().find(|workload| workload.layout == Layout::Partitions(case))?.name;
        rows.iter().find(|row| row.workload == name && row.is_ours == is_ours && !excluded.contains(&row.engine))
    };
    let verdicts = |case: Case| {
        let ours = row(case, true)?;
        if let Some(smaller) = case.scaling_baseline() {
            return Some(vec![Verdict::new(ours, row(smaller, true)?, Figure::Rate, 0.5)]);
        }
        let (rate_min, p99_max) = match case.record_bytes >> 10 {
            256 => (2.0, 0.5),
            16 => (1.0, 1.5),
            _ if case.logs == 1 || case.threads() > 1 => (1.5, 1.0),
            _ => (1.2, 1.25),
        };
        let peer = row(case, false)?;
        Some(vec![Verdict::new(ours, peer, Figure::Rate, rate_min), Verdict::new(ours, peer, Figure::P99, p99_max)])
    };
    CASES.into_iter().filter_map(|(_, case)| verdicts(case)).flatten().collect()
}

/// Checks each workload's own targets for a disk or, with `is_fast`, for the in-memory drive.
pub fn judge_appends(rows: &[Row], excluded: &[&str], is_fast: bool) -> Vec<Verdict> {
    let verdicts = |workload: &Workload| {
        let (rate_min, p99_max) = workload.targets[usize::from(is_fast)]?;
        let row = |is_ours| {
            rows.iter()
                .find(|row| row.workload == workload.name && row.is_ours == is_ours && !excluded.contains(&row.engine))
        };
        let (ours, peer) = (row(true)?, row(false)?);
        Some([Verdict::new(ours, peer, Figure::Rate, rate_min), Verdict::new(ours, peer, Figure::P99, p99_max)])
    };
    let [few, many] = SCALE.map(|(name, _)| rows.iter().find(|row| row.is_ours && row.workload == name));
    let scale = many.zip(few).map(|(many, few)| Verdict::new(many, few, Figure::Rate, 0.6));
    WORKLOADS.iter().filter_map(verdicts).flatten().chain(scale).collect()
}

/// Lists where a peer beats Strandline at the same concurrency, as workload, peer, metric and Strandline's ratio to it.
pub fn wins_of_peers(rows: &[Row], excluded: &[&str]) -> Vec<(&'static str, &'static str, &'static str, f64)> {
    let mut wins = Vec::new();
    for theirs in rows.iter().filter(|row| !row.is_ours && !excluded.contains(&row.engine)) {
        let same =
            |row: &&Row| row.is_ours && row.is_outstanding == theirs.is_outstanding && row.workload == theirs.workload;
        let Some(ours) = rows.iter().find(same) else { continue };
        let (ours, median) = (ours.median, theirs.median);
        if median.records_per_second > ours.records_per_second {
            let ratio = ours.records_per_second / median.records_per_second;
            wins.push((theirs.workload, theirs.engine, "records/s", ratio));
        }
        for (what, ours, theirs_us) in [
            ("p50", ours.p50_us, median.p50_us),
            ("p99", ours.p99_us, median.p99_us),
            ("max", ours.max_us, median.max_us),
            ("CPU per record", ours.cpu_us_per_record, median.cpu_us_per_record),
        ] {
            if theirs_us < ours {
                wins.push((theirs.workload, theirs.engine, what, ours / theirs_us));
            }
        }
    }
    wins
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use strandline_measure::Stats;

    /// A row with round numbers.
    pub fn row(engine: &'static str, is_outstanding: bool, rate: f64, p99_us: f64) -> Row {
        let median =
            Stats { records_per_second: rate, p50_us: p99_us / 2.0, p99_us, max_us: 9e3, cpu_us_per_record: 2.0 };
        Row {
            workload: "64 producers, 1 KiB",
            engine,
            is_ours: engine == "strandline",
            producers: if is_outstanding { "64 outstanding" } else { "64 threads" }.to_owned(),
            is_outstanding,
            median,
            rounds: vec![median],
            volume: None,
        }
    }

    #[test]
    fn strandline_is_compared_with_the_fastest_durable_peer() {
        let rows = [
            row("strandline", false, 150.0, 50.0),
            row("strandline", true, 290.0, 30.0),
            row("okaywal", false, 100.0, 100.0),
            row("raft-engine", false, 50.0, 20.0),
            row("walrus", false, 900.0, 1.0),
        ];
        let verdicts = judge(&rows, &["walrus"], |_| true);
        assert!(verdicts.iter().all(|verdict| verdict.peer == "okaywal"));
        let met: Vec<_> = verdicts.iter().map(|verdict| (verdict.bound, verdict.is_met)).collect();
        assert_eq!(met, [(3.0, false), (1.0 / 3.0, true), (1.5, true), (0.5, true)]);
        assert_eq!(judge(&rows, &[], |_| true)[0].peer, "walrus");
        assert_eq!(judge(&rows, &["walrus"], |engine| engine == "raft-engine")[0].peer, "raft-engine");
        assert!(judge(&rows, &["walrus", "okaywal", "raft-engine"], |_| true).is_empty());
    }

    #[test]
    fn wins_of_peers_are_listed() {
        let rows = [
            row("strandline", false, 150.0, 50.0),
            row("raft-engine", false, 50.0, 20.0),
            row("walrus", false, 900.0, 1.0),
        ];
        let wins = wins_of_peers(&rows, &["walrus"]);
        assert_eq!(
            wins,
            [("64 producers, 1 KiB", "raft-engine", "p50", 2.5), ("64 producers, 1 KiB", "raft-engine", "p99", 2.5)]
        );
    }

    #[test]
    fn partitions_are_compared_with_raft_engine_and_the_largest_with_100_logs() {
        let (hundred, largest) = ("partitions, 100 logs, 64 x 1 KiB, zipf", "partitions, 10000 logs, 64 x 1 KiB, zipf");
        let rows = [
            Row { workload: hundred, ..row("strandline", true, 150.0, 30.0) },
            Row { workload: hundred, ..row("raft-engine", true, 100.0, 20.0) },
            Row { workload: largest, ..row("strandline", true, 60.0, 30.0) },
            Row { workload: largest, ..row("raft-engine", true, 10.0, 20.0) },
        ];
        let verdicts: Vec<_> =
            judge_partitions(&rows, &[]).iter().map(|v| (v.peer, v.ratio, v.bound, v.is_met)).collect();
        assert_eq!(
            verdicts,
            [("raft-engine", 1.5, 1.2, true), ("raft-engine", 1.5, 1.25, false), (hundred, 0.4, 0.5, false)]
        );
    }
}
