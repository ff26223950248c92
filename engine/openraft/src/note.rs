//! Note: what is written of a group beside its entries.

use openraft::{LogId, NodeId, Vote};
use serde::{Deserialize, Serialize};

/// What has changed, in the order in which it did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) enum Note<N: NodeId> {
    /// A vote was given.
    Vote(Vote<N>),
    /// Entries up to here are committed.
    Committed(Option<LogId<N>>),
    /// Entries from this index on count no more.
    Truncated(u64),
    /// All that was noted so far: what stands before it is not needed for that.
    Summary {
        /// The last entry that was given up.
        purged: Option<LogId<N>>,
        /// The vote.
        vote: Option<Vote<N>>,
        /// What is committed.
        committed: Option<LogId<N>>,
    },
    /// The group is gone.
    Deleted,
    /// Precedes a trim: once it is durable, so is everything before it. Its key holds a `TrimMarker`.
    Witness,
}

/// What a record says of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Said<N: NodeId> {
    /// It has this entry.
    Entry(LogId<N>),
    /// Something else.
    Note(Note<N>),
}
