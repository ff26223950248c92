//! Workloads: who appends, and records of which size.

/// A workload. All records are durable before they are acknowledged.
#[derive(Debug)]
pub struct Workload {
    /// Its name in reports.
    pub name: &'static str,
    /// Bytes of its records.
    pub record_bytes: usize,
    /// Who appends to every engine.
    pub threads: usize,
    /// How many one thread has in flight, where an engine can do that as well.
    pub outstanding: Option<usize>,
    /// Among how many logs each of them goes round. Only for engines that keep many; without it each does as suits it.
    pub groups: Option<usize>,
}

/// All of them, in the order in which they run.
pub const WORKLOADS: [Workload; 6] = [
    Workload { name: "1 producer, 1 KiB", record_bytes: 1 << 10, threads: 1, outstanding: None, groups: None },
    Workload { name: "64 producers, 1 KiB", record_bytes: 1 << 10, threads: 64, outstanding: Some(64), groups: None },
    Workload { name: "16 producers, 16 KiB", record_bytes: 16 << 10, threads: 16, outstanding: Some(16), groups: None },
    of_groups("1 group, 1 KiB", 1),
    of_groups("100 groups, 1 KiB", 100),
    of_groups("1,000 groups, 1 KiB", 1_000),
];

/// Each group has an entry on its way.
const fn of_groups(name: &'static str, groups: usize) -> Workload {
    Workload { name, record_bytes: 1 << 10, threads: groups, outstanding: Some(groups), groups: Some(groups) }
}
