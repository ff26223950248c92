//! Classifies operations, so that a shard's commits do not wait for a worker behind slow calls.

use crate::disk::{OpenFile, Operation};

/// Concurrent syncs of a shard: twice its write-back jobs, so that those leave workers for the syncs of commits.
pub(crate) const SYNCS_MAX: u32 = 64;

/// Workers for a shard's reads and writes, as far as the process's budget allows.
pub(crate) const TRANSFERS_MAX: u32 = 128;

/// How a disk assigns operations to workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workers {
    /// The options limit the workers of all operations.
    Shared,
    /// Each [`Lane`] has its own limit, and none takes workers from reads and writes.
    PerLane,
}

/// A class of operations that block a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// These mostly sleep, and concurrent ones share a commit of the file system.
    Sync,
    /// Changes to directories and allocations. They contend for locks, so more workers only cost CPU.
    Metadata,
    /// Opens of existing names. A ring needs a worker only for those that are not cached.
    Lookup,
}

impl Lane {
    pub(crate) fn of(operation: &Operation) -> Option<Lane> {
        match operation {
            Operation::Read { .. } | Operation::Write { .. } | Operation::Sleep { .. } => None,
            Operation::Sync { .. } | Operation::Barrier { .. } | Operation::SyncDirectory { .. } => Some(Lane::Sync),
            Operation::Open { how: OpenFile::Existing | OpenFile::ToRead, .. } | Operation::OpenDirectory { .. } => {
                Some(Lane::Lookup)
            }
            Operation::Open { how: OpenFile::New, .. }
            | Operation::Allocate { .. }
            | Operation::WriteZeroes { .. }
            | Operation::Truncate { .. }
            | Operation::CreateDirectory { .. }
            | Operation::Rename { .. }
            | Operation::Link { .. }
            | Operation::Unlink { .. }
            | Operation::RemoveDirectory { .. } => Some(Lane::Metadata),
        }
    }
}
