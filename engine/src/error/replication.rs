//! Errors of replication.

use super::{AppendError, OperationError, ReadError};
use crate::id::Offset;

/// An error copying a log, or changing its leader epoch or high watermark.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicationError {
    /// The log has seen a later leader.
    #[error("leader epoch {epoch} is stale: the log is at epoch {current}")]
    StaleEpoch {
        /// The rejected epoch.
        epoch: u64,
        /// The log's epoch.
        current: u64,
    },
    /// The replica has changed since it requested this update, or has applied it already.
    #[error("the update is for another position than the replica's, which ends at {end}: fetch again")]
    StaleUpdate {
        /// The replica's end offset.
        end: Offset,
    },
    /// The replica has other records than the leader in the same epoch. Nothing was changed.
    #[error(
        "the replica's records below {end} differ from the leader's, whose log was recreated, restored or truncated without a new epoch: reset the replica, or follow another leader"
    )]
    Diverged {
        /// The replica's end offset.
        end: Offset,
    },
    /// The replica could not read its own records to compare them.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// An encoded update is truncated or corrupt.
    #[error("the replica update is truncated or corrupt: fetch again")]
    Malformed,
    /// An append failed.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// Another operation failed.
    #[error(transparent)]
    Operation(#[from] OperationError),
}

impl<T> crate::pending::NoResponse for Result<T, ReplicationError> {
    fn no_response() -> Self {
        Err(OperationError::ShardGone.into())
    }
}
