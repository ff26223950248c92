//! Runs clusters of real processes under load and faults. The tests and the benchmark share it.

pub mod cluster;
pub mod faults;
pub mod hosts;
mod slots;
pub mod workload;
