//! Histories of `strandline-cluster` itself, with Raft and TLS on the simulated network.
//!
//! The `rig` runs the members. In a `history`, `clients` use them through the ordinary handles while faults come and go,
//! and the `oracle` judges what those see. Its `workers` share a queue. The `scenarios` are fixed histories.

mod clients;
mod history;
mod oracle;
mod rig;
mod scenarios;
mod workers;

pub(super) use history::run;
pub(super) use scenarios::SCENARIOS;
