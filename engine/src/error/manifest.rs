//! Errors from manifest edits.

use strandline_disk::DiskError;

pub(crate) const FULL_REMEDY: &str = "free disk space so that the manifest can grow beyond manifest_bytes, or delete \
    unused topics and policies";

/// A manifest edit was not made durable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// The write failed. The manifest is read-only until the store is reopened.
    #[error("the manifest could not be written: {0}")]
    Disk(DiskError),
    /// An earlier write failed, so this edit was not attempted.
    #[error("the manifest is read-only after a failed write: {0}")]
    ReadOnly(DiskError),
    /// The manifest checkpoint no longer fits in a region.
    #[error("the manifest is full: it needs {needed} bytes but a region holds {room}; {FULL_REMEDY}")]
    Full {
        /// The checkpoint size in bytes.
        needed: u64,
        /// The region size in bytes.
        room: u64,
    },
    /// The manifest's shard has exited. The edit may or may not be durable.
    #[error("the shard that owns the manifest has exited: open the store again")]
    Gone,
}
