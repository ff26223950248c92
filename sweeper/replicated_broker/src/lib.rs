//! An example broker on three nodes. `docs/guides/replicated-broker.md` shows how to run it.
//!
//! Strandline's facade replicates the records and the consumer offsets. openraft holds every decision: the members, the
//! topics with their policies, and the leader and in-sync set of each *placement group* of topics.
//!
//! Start reading at `member.rs`, which runs a node, and `placement.rs`, which elects leaders and evicts replicas.

#![forbid(unsafe_code)]

mod api;
mod cli;
mod client;
mod controller;
mod demo;
mod fetch;
mod identity;
mod machine;
mod member;
mod membership;
mod metadata;
mod network;
mod peers;
mod placement;
mod protocol;
mod raft;
mod server;
mod tls;
mod topics;

pub use cli::run;
pub use client::Client;
pub use metadata::{Assignment, Limits, TopicSpec};
pub use network::Address;
pub use protocol::{Commit, Failure, Partition, Records, Status};
pub use tls::{Tls, generate_certificates};
