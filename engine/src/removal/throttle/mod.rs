//! Paces background I/O by its effect on commit latency.

pub mod governor;
pub mod latencies;
pub(super) mod pacer;
