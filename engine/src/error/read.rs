//! The errors of reads.

use crate::encryption::KeyError;
use crate::id::{LogId, Offset, SegmentId};
use strandline_disk::{DiskError, Position};

/// A read error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The offset is not in the log.
    #[error("log {log} holds offsets {earliest} to {end}, not {requested}: read from {earliest}")]
    OutOfRange {
        /// The log.
        log: LogId,
        /// The requested offset.
        requested: Offset,
        /// The earliest live offset.
        earliest: Offset,
        /// One past the last readable offset.
        end: Offset,
    },
    /// The data is corrupt. It is left unchanged on disk.
    #[error(
        "segment {segment} is damaged at {position} ({reason}): offsets {from} to {to} cannot be read; resume at {to}"
    )]
    Corrupt {
        /// The segment.
        segment: SegmentId,
        /// Where the damage starts.
        position: Position,
        /// The first offset that cannot be read.
        from: Offset,
        /// The first offset after the damage.
        to: Offset,
        /// The check that failed.
        reason: String,
    },
    /// An I/O operation failed.
    #[error("reading segment {segment} at {position} failed: {source}")]
    Disk {
        /// The segment.
        segment: SegmentId,
        /// The position in the segment file.
        position: Position,
        /// The underlying I/O error.
        source: DiskError,
    },
    /// The batch is encrypted, and its key is unavailable.
    #[error("reading segment {segment} at {position} failed: {source}")]
    Key {
        /// The segment.
        segment: SegmentId,
        /// The position in the segment file.
        position: Position,
        /// Which key is missing, and why.
        source: KeyError,
    },
    /// The log belongs to an internal topic, which does not allow this read.
    #[error("log {log} is internal: {reason}")]
    Internal {
        /// The log.
        log: LogId,
        /// What the log holds.
        reason: &'static str,
    },
    /// No file descriptor was available and none could be evicted.
    #[error(
        "segment {segment}: out of file descriptors ({source}; the shard holds {held} and may hold {budget}): raise the limit on open files (RLIMIT_NOFILE) or descriptors_max, and try again"
    )]
    TooManyOpen {
        /// The segment.
        segment: SegmentId,
        /// Descriptors held by the shard.
        held: usize,
        /// The shard's descriptor budget.
        budget: usize,
        /// The I/O error, synthesized if the shard's own budget ran out.
        source: DiskError,
    },
    /// The log was deleted.
    #[error("log {log} was deleted")]
    Deleted {
        /// The log.
        log: LogId,
    },
    /// The request queue is full.
    #[error("store overloaded: {outstanding} operations outstanding, with outstanding_max = {limit}; try again")]
    Overloaded {
        /// Operations outstanding.
        outstanding: usize,
        /// The limit.
        limit: usize,
    },
    /// The store is closed or closing.
    #[error("the store is closed")]
    Closed,
    /// The shard's thread died; open the store again.
    #[error("the drive is offline or the shard thread exited: retry, or without a node open the store again")]
    ShardGone,
}

impl ReadError {
    /// Whether the read failed because of the drive.
    #[must_use]
    pub fn is_device_error(&self) -> bool {
        use strandline_disk::Errno;
        matches!(self, ReadError::Disk { source, .. } if [Errno::IO, Errno::NODEV].contains(&source.errno))
    }

    /// Whether the same read may succeed later: the store is overloaded, or its bucket is unavailable.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            ReadError::Disk { source, .. } => source.is_passing(),
            other => {
                matches!(other, ReadError::Overloaded { .. } | ReadError::TooManyOpen { .. } | ReadError::ShardGone)
            }
        }
    }
}
