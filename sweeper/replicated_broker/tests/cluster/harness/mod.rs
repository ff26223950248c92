//! Runs clusters of real processes under load and faults. The tests and the benchmark share it.

pub(crate) mod cluster;
pub(crate) mod faults;
pub(crate) mod hosts;
mod slots;
pub(crate) mod workload;
