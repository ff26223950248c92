//! The records that a group writes to the shared log.

use openraft::{LogId, NodeId, Vote};
use serde::{Deserialize, Serialize};

/// A metadata record of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) enum Note<N: NodeId> {
    /// The group's new vote.
    Vote(Vote<N>),
    /// Entries up to here are committed.
    Committed(Option<LogId<N>>),
    /// Entries from this index on are discarded.
    Truncated(u64),
    /// A checkpoint of the group's metadata, which supersedes all its earlier notes.
    Summary {
        /// The last purged entry.
        purged: Option<LogId<N>>,
        /// The vote.
        vote: Option<Vote<N>>,
        /// The last committed entry.
        committed: Option<LogId<N>>,
    },
    /// The group was deleted.
    Deleted,
    /// A trim marker, written before each trim. Once it is durable, so is everything before it. Its key holds a
    /// `TrimMarker`.
    Witness,
}

/// A decoded record, without an entry's payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecordContents<N: NodeId> {
    /// A Raft log entry.
    Entry(LogId<N>),
    /// A metadata record.
    Note(Note<N>),
}
