//! Runs [Strandline](strandline_embed) on several machines.
//!
//! Each machine passes its store, the list of members and its certificate to [`Cluster::builder`]. The cluster then keeps
//! the same topics on all members, spreads their copies, elects leaders and replaces lost copies. Strandline replicates
//! the records and consumer offsets, and openraft holds every decision. `docs/guides/cluster.md` has a whole example.
//!
//! | To | Use |
//! |---|---|
//! | run a member | [`Cluster::builder`], [`Cluster::ready`], [`stopped`](Cluster::stopped), [`stop`](Cluster::stop) |
//! | create, change and delete topics | [`TopicConfig`], [`Cluster::create_topic`], [`set_policy`](Cluster::set_policy), [`delete_topic`](Cluster::delete_topic) |
//! | write and consume | [`Cluster::log`], [`append_once`](Cluster::append_once), [`consumer`](Cluster::consumer), [`table`](Cluster::table) |
//! | find a partition's leader | [`Cluster::leader`], [`changes`](Cluster::changes) |
//! | serve your clients on the cluster's port | [`Service`], [`Client::call`] |
//! | operate it | [`Client`], or the ready-made commands of [`cli`] |
//!
//! Calls fail with the [`Error`] of `strandline-embed`, whose [kind](Error::kind) says what to do.
//!
//! To read the source, start with `metadata`, which Raft replicates, and `rules`, which decides. Neither does any I/O.
//! `member` applies those decisions to one store.

#![forbid(unsafe_code)]

mod address;
mod builder;
mod caller;
pub mod cli;
mod client;
mod cluster;
mod error;
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/cluster.md")]
mod manual {}
mod member;
mod metadata;
mod net;
mod rules;
mod server;
mod service;

pub use address::{Address, parse_name};
pub use builder::{Builder, check_members};
pub use caller::Caller;
pub use client::Client;
pub use cluster::{Changes, Cluster};
pub use member::receipts::WriteId;
pub use metadata::{Assignment, Assignments, Limits, TopicConfig, TopicSpec};
pub use net::certificates::{add_certificates, generate_certificates};
pub use net::tls::Tls;
pub use rules::recovery::{GroupLoss, Loss, PartitionLoss};
pub use rules::status::{ClusterStatus, GroupStatus, Health, MemberStatus};
pub use service::{Response, Service};
pub use strandline_embed::{Error, ErrorKind, Result};

/// Another name of [`Error`].
#[deprecated(note = "use `Error`, and match on its `kind()`")]
pub type Failure = Error;
