//! The workloads. In all of them, a record is durable before it is acknowledged.

use std::sync::LazyLock;
use strandline_measure::partitions::{CASES, Case};

/// A record size, a concurrency and a layout of logs.
#[derive(Debug)]
pub struct Workload {
    pub name: String,
    pub record_bytes: usize,
    pub threads: usize,
    /// Appends in flight on one thread, measured as well on engines that support it.
    pub outstanding: Option<usize>,
    pub layout: Layout,
}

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
    /// Tells the reader of a report what is compared.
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
    all
});
