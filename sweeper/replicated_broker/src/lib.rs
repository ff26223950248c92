//! An example broker on several machines. `docs/guides/replicated-broker.md` shows how to run it.
//!
//! [`strandline_cluster`] does the replication, placement and failover. This crate adds only a client protocol:
//! `serve.rs` starts a member, and `api.rs` responds to the requests of `protocol.rs`.

#![forbid(unsafe_code)]

mod api;
mod cli;
mod client;
mod demo;
mod protocol;
mod serve;

pub use cli::run;
pub use client::Client;
pub use protocol::{Commit, Partition, Records};
