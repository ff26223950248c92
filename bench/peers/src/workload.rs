//! The workloads. A record is durable before it is acknowledged, except with [`Mode::Written`].

use crate::engine::Kind;
use std::sync::LazyLock;
use strandline_measure::partitions::{CASES, Case};
use strandline_measure::{Producers, Skew};

/// A record size, a concurrency and a layout of logs.
#[derive(Debug)]
pub struct Workload {
    pub name: String,
    pub record_bytes: usize,
    pub threads: usize,
    /// Appends in flight on one thread, measured as well on engines that support it.
    pub outstanding: Option<usize>,
    pub layout: Layout,
    pub mode: Mode,
    /// The minimum rate and maximum p99 as ratios to the peer, on a disk and on the in-memory drive of `--fast`.
    pub targets: [Option<(f64, f64)>; 2],
}

/// How Strandline is called in `partitions`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Mode {
    /// One durable append per record.
    #[default]
    Each,
    /// Durable, with a quarter of the appends in flight in each `MultiAppend`.
    Multi,
    /// One append per record at `Level::Written`, against a buffered file per log.
    Written,
    /// Durable batches of this many records from async tasks, with a consumer per log and size retention.
    Service(usize),
    /// The same, on engines that keep everything.
    Growing(usize),
}

impl Workload {
    pub fn runs_on(&self, kind: Kind) -> bool {
        match self.mode {
            Mode::Written => kind.is_ours() || kind == Kind::Naive,
            _ => self.layout == Layout::Native || kind.has_groups(),
        }
    }
}

/// Logs, appends in flight, record size, mode and targets.
type AppendRow = (usize, usize, usize, Mode, [Option<(f64, f64)>; 2]);

/// The `service` cases, then the cases that show the cost of the append path.
const APPEND_ROWS: [AppendRow; 17] = [
    (100, 64, 1_024, Mode::Service(1), [None; 2]),
    (100, 64, 1_024, Mode::Service(16), [None; 2]),
    (16, 16, 1_024, Mode::Service(128), [None; 2]),
    (1_000, 256, 256, Mode::Service(1), [None; 2]),
    (10_000, 256, 1_024, Mode::Service(1), [None; 2]),
    (100, 64, 1_024, Mode::Growing(1), [None; 2]),
    (10_000, 256, 1_024, Mode::Growing(1), [None; 2]),
    (100, 1_024, 128, Mode::Each, [None, Some((0.8, 1.5))]),
    (100, 1_024, 128, Mode::Multi, [None, Some((1.2, 1.5))]),
    (100, 1_024, 1_024, Mode::Each, [None, Some((1.8, 0.7))]),
    (100, 64, 1_024, Mode::Each, [Some((1.25, 1.0)), Some((2.2, 0.6))]),
    (100, 64, 16_384, Mode::Each, [None, Some((2.2, 0.6))]),
    (1, 1, 1_024, Mode::Each, [Some((0.85, 1.2)); 2]),
    (1, 64, 1_024, Mode::Each, [Some((1.3, 1.0)), None]),
    (100, 64, 1_024, Mode::Written, [Some((0.8, 1.5)), None]),
    (1_000, 64, 1_024, Mode::Each, [Some((1.2, 1.0)); 2]),
    (10_000, 64, 1_024, Mode::Each, [Some((1.0, 1.25)); 2]),
];

/// The names and log counts of the workloads that compare Strandline with itself.
pub const SCALE: [(&str, usize); 2] = [("scale, 1,000 logs", 1_000), ("scale, 100,000 logs", 100_000)];

/// Which logs an engine appends to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Layout {
    /// Whatever suits the engine best, with recycled files.
    Native,
    /// One Raft group per producer.
    Groups,
    /// The same logs on every engine, in a new store with default settings.
    Partitions(Case),
}

impl Layout {
    /// The note in a report that explains what is compared.
    pub fn note(self) -> &'static str {
        match self {
            Layout::Native => "Warm stores. raft-engine and walrus use one log per thread; the others use one in all.",
            Layout::Groups => "One entry in flight per Raft group. Strandline keeps all groups in one log.",
            Layout::Partitions(_) => "New stores, default settings, the same logs and concurrency on each engine.",
        }
    }
}

/// All workloads, in run order.
pub static WORKLOADS: LazyLock<Vec<Workload>> = LazyLock::new(|| {
    let workload = |name: &str, kib: usize, threads, outstanding, layout| Workload {
        name: name.to_owned(),
        record_bytes: kib << 10,
        threads,
        outstanding,
        layout,
        mode: Mode::Each,
        targets: [None; 2],
    };
    let mut all = vec![
        workload("1 producer, 1 KiB", 1, 1, None, Layout::Native),
        workload("64 producers, 1 KiB", 1, 64, Some(64), Layout::Native),
        workload("16 producers, 16 KiB", 16, 16, Some(16), Layout::Native),
        workload("1 group, 1 KiB", 1, 1, Some(1), Layout::Groups),
        workload("100 groups, 1 KiB", 1, 100, Some(100), Layout::Groups),
        workload("1,000 groups, 1 KiB", 1, 1_000, Some(1_000), Layout::Groups),
    ];
    for (name, case) in CASES {
        let name = format!("partitions, {name}");
        all.push(workload(&name, case.record_bytes >> 10, case.threads(), None, Layout::Partitions(case)));
    }
    for (logs, depth, record_bytes, mode, targets) in APPEND_ROWS {
        let case = Case { logs, producers: Producers::Outstanding(depth), record_bytes, skew: Skew::Uniform };
        let shape = format!("append, logs {logs}, {depth} x {record_bytes} B");
        let name = match mode {
            Mode::Each => shape,
            Mode::Multi => shape + ", multi-log calls",
            Mode::Written => shape + ", written",
            Mode::Service(records) => format!("service, {logs} logs, batches of {records} x {record_bytes} B"),
            Mode::Growing(records) => format!("service, growing, {logs} logs, batches of {records} x {record_bytes} B"),
        };
        all.push(Workload { record_bytes, mode, targets, ..workload(&name, 0, 1, None, Layout::Partitions(case)) });
    }
    for (name, logs) in SCALE {
        let case = Case { logs, producers: Producers::Outstanding(64), record_bytes: 1_024, skew: Skew::Uniform };
        all.push(workload(name, 1, 1, None, Layout::Partitions(case)));
    }
    all
});
