//! Errors from taking snapshots.

use super::OperationError;
use crate::pending::NoResponse;
use strandline_disk::DiskError;

/// An error taking a snapshot. Any partial snapshot lacks its marker file and cannot be restored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The name is invalid.
    #[error(
        "invalid snapshot name {name:?}: use 1 to 64 letters, digits, dots, dashes and underscores, not starting with a dot"
    )]
    Name {
        /// The name.
        name: String,
    },
    /// The name is in use.
    #[error("snapshots/{name} already exists: choose another name, or remove it")]
    Taken {
        /// The name.
        name: String,
    },
    /// A general operation error.
    #[error(transparent)]
    Operation(#[from] OperationError),
}

impl SnapshotError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            SnapshotError::Name { .. } => "bad_name",
            SnapshotError::Taken { .. } => "taken",
            SnapshotError::Operation(error) => error.code(),
        }
    }
}

impl From<DiskError> for SnapshotError {
    fn from(source: DiskError) -> SnapshotError {
        SnapshotError::Operation(source.into())
    }
}

impl<T> NoResponse for Result<T, SnapshotError> {
    fn no_response() -> Self {
        Err(SnapshotError::Operation(OperationError::ShardGone))
    }
}
