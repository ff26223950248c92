//! Formats the results of a run and the description of its host.

use crate::server::Kind;
use crate::workload::{BATCHES, SINGLE, Workload};
use std::fmt::Write;
use std::path::Path;
use strandline_measure::Host;
use strandline_measure::strace::Syncs;
use strandline_measure::table::{figure, header, verdict};
use strandline_measure::{Load, Stats};

/// The targets for single records, as ratios to JetStream's rate and p99.
const RATE_RATIO: f64 = 10.0;
const P99_RATIO: f64 = 0.25;

/// The target for batches, in records per second.
const BATCHED_RATE: f64 = 400_000.0;

/// The result of one server and workload.
#[derive(Clone, Debug)]
pub struct Row {
    /// The server.
    pub kind: Kind,
    /// The workload.
    pub workload: Workload,
    /// The medians of its windows; a window counts requests.
    pub median: Stats,
}

impl Row {
    fn rate(&self) -> f64 {
        self.median.records_per_second * self.workload.records as f64
    }
}

/// Describes the machine and the background load.
pub fn host(scratch: &Path, load: Load) -> String {
    Host { cores_of_others: load.cores_of_others(), ..Host::probe(scratch) }.summary()
}

/// The tables and the targets, in Markdown.
pub fn markdown(rows: &[Row], syncs: &[(Kind, Syncs)]) -> String {
    let mut text = String::new();
    for workload in [SINGLE, BATCHES] {
        let _ =
            write!(text, "\n**{}**\n\n{}", workload.name, header("server | >records/s | >p50 ms | >p99 ms | >max ms"));
        for row in rows.iter().filter(|row| row.workload == workload) {
            let Stats { p50_us, p99_us, max_us, .. } = row.median;
            let (p50, p99, max) = (p50_us / 1e3, p99_us / 1e3, max_us / 1e3);
            let _ = writeln!(text, "| {} | {:.0} | {p50:.3} | {p99:.3} | {max:.1} |", row.kind.name(), row.rate());
        }
    }
    let _ = write!(text, "\n{}", header("metric | >target | >measured | result"));
    for (name, wanted, measured, is_met) in targets(rows) {
        let measured = figure(measured);
        let _ = writeln!(text, "| {name} | {wanted} | {measured} | {} |", verdict(is_met));
    }
    let _ = write!(text, "\n{}", header("server | >acknowledged | >durable when acknowledged | evidence"));
    for (kind, syncs) in syncs {
        let calls = syncs.call_counts();
        let _ = writeln!(text, "| {} | {} | {} | {} |", kind.name(), syncs.appends, syncs.durable, calls.join(", "));
    }
    text
}

/// The name, bound and measured value of each target, and whether it is met.
fn targets(rows: &[Row]) -> Vec<(&'static str, f64, f64, bool)> {
    let find = |kind: Kind, workload: Workload| rows.iter().find(|row| row.kind == kind && row.workload == workload);
    let mut targets = Vec::new();
    if let (Some(ours), Some(theirs)) = (find(Kind::Strandline, SINGLE), find(Kind::Jetstream, SINGLE)) {
        let (rate, p99) = (ours.rate() / theirs.rate(), ours.median.p99_us / theirs.median.p99_us);
        targets.push(("records/s relative to JetStream", RATE_RATIO, rate, rate >= RATE_RATIO));
        targets.push(("p99 relative to JetStream", P99_RATIO, p99, p99 <= P99_RATIO));
    }
    if let Some(rate) = find(Kind::Strandline, BATCHES).map(Row::rate) {
        targets.push(("records/s in batches", BATCHED_RATE, rate, rate >= BATCHED_RATE));
    }
    targets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_met_by_the_ratio_to_the_same_run() {
        let row = |kind, workload, records_per_second, p99_us| Row {
            kind,
            workload,
            median: Stats { records_per_second, p50_us: 1.0, p99_us, max_us: 1.0, cpu_us_per_record: 1.0 },
        };
        let rows = [
            row(Kind::Strandline, SINGLE, 50_000.0, 2_000.0),
            row(Kind::Jetstream, SINGLE, 4_000.0, 4_000.0),
            row(Kind::Strandline, BATCHES, 399.0, 1.0),
        ];
        let met: Vec<bool> = targets(&rows).into_iter().map(|target| target.3).collect();
        assert_eq!(met, [true, false, false]);
        let text = markdown(&rows, &[]);
        assert!(text.contains("| strandline | 399000 |") && text.contains("| 10 | 12.5 | met |"), "{text}");
    }
}
