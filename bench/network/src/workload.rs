//! The workloads. Each has one client, one record size and a fixed number of requests in flight. A request is
//! acknowledged when all its records are durable.

/// A workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Workload {
    /// Its name in reports.
    pub name: &'static str,
    /// Records per request.
    pub records: usize,
    /// Bytes per record.
    pub record_bytes: usize,
    /// Requests in flight.
    pub outstanding: usize,
}

/// The latency workload, with one record per request.
pub const SINGLE: Workload =
    Workload { name: "64 outstanding, 1 KiB", records: 1, record_bytes: 1 << 10, outstanding: 64 };

/// The throughput workload. Kafka producers also keep five requests in flight.
pub const BATCHES: Workload = Workload {
    name: "batches of 1,000 x 1,000 bytes, 5 outstanding",
    records: 1_000,
    record_bytes: 1_000,
    outstanding: 5,
};

/// One record at a time, for the durability check.
pub const ALONE: Workload = Workload { name: "one at a time", records: 1, record_bytes: 1 << 10, outstanding: 1 };
