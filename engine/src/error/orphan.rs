//! Errors from quarantining and restoring orphans.

use super::OperationError;
use crate::id::{SegmentId, Uid};
use crate::pending::NoResponse;
use strandline_disk::DiskError;

/// An error quarantining or restoring an orphan. Nothing changed, except that after [`OrphanError::Operation`] the directory
/// may have moved; a retry or the next open completes the operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OrphanError {
    /// The name belongs to a segment that exists or is being created or deleted.
    #[error("directory {name:?} was kept: it belongs to known segment {segment}")]
    Known {
        /// The directory.
        name: String,
        /// The segment.
        segment: SegmentId,
    },
    /// The directory contains a file with the uid of a live segment.
    #[error("directory {name:?} was kept: it contains file {uid} of live segment {segment}")]
    LiveUid {
        /// The directory.
        name: String,
        /// The file.
        uid: Uid,
        /// The live segment.
        segment: SegmentId,
    },
    /// The directory's name or contents were not created by this store.
    #[error("directory {name:?} was kept: {reason}")]
    Foreign {
        /// The directory.
        name: String,
        /// The check that failed.
        reason: String,
    },
    /// The directory changed after it was inspected.
    #[error("directory {name:?} was kept: it changed after inspection ({reason}) and will be checked again")]
    Changed {
        /// The directory.
        name: String,
        /// The difference.
        reason: String,
    },
    /// An orphan with the same uid is already quarantined.
    #[error("directory {name:?} was kept: it contains a copy of file {uid}, which is already in trash/")]
    Copy {
        /// The directory.
        name: String,
        /// The file.
        uid: Uid,
    },
    /// The segment is pinned.
    #[error("segment {segment} is pinned and was kept")]
    Pinned {
        /// The segment.
        segment: SegmentId,
    },
    /// No quarantined orphan has this uid.
    #[error("no orphan {uid} in trash/: it may have been deleted or restored already")]
    NotHeld {
        /// The requested uid.
        uid: Uid,
    },
    /// The orphan's original name is in use.
    #[error("cannot restore orphan {uid} to {name:?}: that name is taken; move or delete the existing entry")]
    Taken {
        /// The orphan.
        uid: Uid,
        /// The original directory name.
        name: String,
    },
    /// A general operation error.
    #[error(transparent)]
    Operation(#[from] OperationError),
}

impl OrphanError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            OrphanError::NotHeld { .. } => "not_held",
            OrphanError::Taken { .. } => "taken",
            OrphanError::Operation(error) => error.code(),
            _ => "stays",
        }
    }
}

impl From<DiskError> for OrphanError {
    fn from(source: DiskError) -> OrphanError {
        OrphanError::Operation(source.into())
    }
}

impl<T> NoResponse for Result<T, OrphanError> {
    fn no_response() -> Self {
        Err(OrphanError::Operation(OperationError::ShardGone))
    }
}
