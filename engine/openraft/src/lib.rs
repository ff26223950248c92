//! [openraft](https://docs.rs/openraft) log storage on a [`strandline::Store`], with snapshots in separate files.
//!
//! [`Group`] implements openraft's log storage traits. Entries, votes, truncations and purges are durable before they
//! are acknowledged, except that the purge for a received snapshot is stored with the group's next write. Any number of
//! [`Groups`] share one log and its flushes. See `docs/guides/replication.md` and the three-node example
//! `replicated_log`.

#![forbid(unsafe_code)]

mod fuzzing;
mod group;
mod group_index;
mod note;
mod outbox;
mod purges;
mod retention;
mod shared;
mod sizes;
mod snapshots;
mod state;

#[doc(hidden)]
pub use fuzzing::replay_records;
pub use group::{Group, Groups};
pub use group_index::TrimThresholds;
pub use snapshots::{SnapshotError, Snapshots};
