//! The logs of [openraft](https://docs.rs/openraft) groups on a [`strandline::Store`], and snapshots as files beside it.
//!
//! A store that outgrows one machine is replicated by a consensus engine that others keep well, on our segments. [`Group`] is openraft's log storage: append,
//! read, truncate, purge, vote and committed, each durable before it is said to be. Any number of [`Groups`] share a log, its writes and its flushes.
//! `docs/REPLICATION.md` says which side does what, and the example `replicated_log` is three nodes of it.

#![forbid(unsafe_code)]

mod book;
mod group;
mod note;
mod retention;
mod shared;
mod snapshots;
mod state;
mod telling;

#[doc(hidden)]
pub use book::Tidiness;
pub use group::{Group, Groups};
pub use snapshots::{SnapshotError, Snapshots};
