//! Errors from administrative and replication operations.

use super::{LogFailure, ManifestError, ReadError};
use crate::encryption::KeyError;
use crate::id::{LogId, Offset, SegmentId};
use crate::pending::NoResponse;
use strandline_disk::{DiskError, Position};

/// An error from an administrative or replication operation on a log or segment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperationError {
    /// The log does not exist.
    #[error("there is no log {log}")]
    NoSuchLog {
        /// The log.
        log: LogId,
    },
    /// The segment does not exist.
    #[error("log {} holds no segment {segment}", segment.log)]
    NoSuchSegment {
        /// The segment.
        segment: SegmentId,
    },
    /// The offset is not in the log.
    #[error("log {log} holds offsets {start} to {end}, not {requested}: use an offset in that range")]
    OutOfRange {
        /// The log.
        log: LogId,
        /// The requested offset.
        requested: Offset,
        /// Its first offset.
        start: Offset,
        /// One past its last offset.
        end: Offset,
    },
    /// Only a log's oldest segment can be deleted, so that reads never meet a gap.
    #[error("segment {segment} is not the oldest in its log: delete {oldest} first")]
    NotOldest {
        /// The requested segment.
        segment: SegmentId,
        /// The oldest segment.
        oldest: SegmentId,
    },
    /// Compaction or truncation changed the segment's end after it was selected.
    #[error("segment {segment} now ends at offset {end} instead of {believed}: check the log again before deleting it")]
    SegmentChanged {
        /// The segment.
        segment: SegmentId,
        /// One past its last offset.
        end: Offset,
        /// The end offset that the caller expected.
        believed: Offset,
    },
    /// The segment is not sealed.
    #[error("segment {segment} is not sealed: seal it first")]
    NotSealed {
        /// The segment.
        segment: SegmentId,
    },
    /// The seal time is not far enough in the future to need correcting.
    #[error(
        "segment {segment} was sealed at {sealed_at_ms}, which is not over 10 minutes ahead of the clock ({now_ms}): it will expire normally, so there is nothing to restamp"
    )]
    SealTimeNotAhead {
        /// The segment.
        segment: SegmentId,
        /// The seal time in Unix milliseconds.
        sealed_at_ms: u64,
        /// The current time in Unix milliseconds.
        now_ms: u64,
    },
    /// The wall clock is not trusted, so it cannot supply a new seal time.
    #[error(
        "cannot restamp segment {segment} (sealed at {sealed_at_ms}) because the clock ({now_ms}) is not trusted: correct or confirm the clock first"
    )]
    ClockHeld {
        /// The segment.
        segment: SegmentId,
        /// The seal time in Unix milliseconds.
        sealed_at_ms: u64,
        /// The current time in Unix milliseconds.
        now_ms: u64,
    },
    /// Data that the operation needs is corrupt.
    #[error("segment {segment} is damaged at {position}: nothing was changed")]
    Damaged {
        /// The segment.
        segment: SegmentId,
        /// The position in the segment file.
        position: Position,
    },
    /// The directory belongs to a known segment.
    #[error("directory {name:?} was kept: it belongs to known segment {segment}")]
    Known {
        /// The directory.
        name: String,
        /// The segment.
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
    /// The application refused to let the segment be rewritten, or has pinned it against expiry.
    #[error("the application refused the change to segment {segment}: {reason}; nothing was changed")]
    Host {
        /// The segment.
        segment: SegmentId,
        /// The application's reason.
        reason: String,
    },
    /// A [`CompactionFilter`](crate::CompactionFilter) or a [`BatchLayout`](crate::BatchLayout) panicked.
    #[error(
        "the compaction filter or batch layout panicked in segment {segment} at offset {offset} (see stderr); nothing was changed"
    )]
    FilterPanicked {
        /// The segment.
        segment: SegmentId,
        /// The first offset of the batch.
        offset: Offset,
    },
    /// An earlier write to the log failed.
    #[error("log {log} is read-only because segment {} failed at {} ({}): {}, then open the store again, or delete the log", failure.segment, failure.position, failure.source, failure.source.remedy())]
    LogFailed {
        /// The log.
        log: LogId,
        /// The earlier failure.
        failure: Box<LogFailure>,
    },
    /// The pin would exceed `pin_bytes_max`.
    #[error(
        "a pin at {offset} would hold {bytes} bytes, exceeding pin_bytes_max = {limit}: pin a later offset or raise the limit"
    )]
    PinTooLarge {
        /// The requested offset.
        offset: Offset,
        /// The bytes it would pin.
        bytes: u64,
        /// The limit.
        limit: u64,
    },
    /// The segment roll age is below the minimum.
    #[error("log {log}: a segment roll age of {age_ms} ms is too short: set at least {floor_ms} ms, or off")]
    SegmentMaxAgeTooShort {
        /// The log.
        log: LogId,
        /// The requested age in milliseconds.
        age_ms: u64,
        /// The minimum age in milliseconds.
        floor_ms: u64,
    },
    /// No file descriptor was available and none could be evicted.
    #[error(
        "out of file descriptors ({source}): raise the limit on open files (RLIMIT_NOFILE) or descriptors_max, and try again"
    )]
    TooManyOpen {
        /// The I/O error, synthesized if the shard's own budget ran out.
        source: DiskError,
    },
    /// An I/O operation failed.
    #[error("I/O error: {0}; {remedy}", remedy = .0.remedy())]
    Disk(#[source] DiskError),
    /// An encryption key is unavailable or wrong.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// Records that the operation has to inspect could not be read.
    #[error(transparent)]
    Read(Box<ReadError>),
    /// The manifest edit failed.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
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

impl From<DiskError> for OperationError {
    fn from(source: DiskError) -> OperationError {
        match source.is_out_of_descriptors() {
            true => OperationError::TooManyOpen { source },
            false => OperationError::Disk(source),
        }
    }
}

impl OperationError {
    /// The stable error code used in the audit log.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            OperationError::NoSuchLog { .. } => "no_such_log",
            OperationError::NoSuchSegment { .. } => "no_such_segment",
            OperationError::OutOfRange { .. } => "out_of_range",
            OperationError::NotOldest { .. } => "not_oldest",
            OperationError::SegmentChanged { .. } => "segment_changed",
            OperationError::NotSealed { .. } => "not_sealed",
            OperationError::SealTimeNotAhead { .. } => "seal_time_not_ahead",
            OperationError::ClockHeld { .. } => "clock_held",
            OperationError::Damaged { .. } => "damaged",
            OperationError::Known { .. } => "known",
            OperationError::Foreign { .. } => "foreign",
            OperationError::Host { .. } => "host",
            OperationError::FilterPanicked { .. } => "sieve_panicked",
            OperationError::LogFailed { .. } => "latched",
            OperationError::PinTooLarge { .. } => "pin_too_large",
            OperationError::SegmentMaxAgeTooShort { .. } => "segment_max_age_too_short",
            OperationError::TooManyOpen { .. } => "too_many_open",
            OperationError::Disk(_) | OperationError::Read(_) => "disk",
            OperationError::Key(_) => "bad_key",
            OperationError::Manifest(_) => "manifest",
            OperationError::Overloaded { .. } => "overloaded",
            OperationError::Closed => "closed",
            OperationError::ShardGone => "shard_gone",
        }
    }
}

impl<T> NoResponse for Result<T, OperationError> {
    fn no_response() -> Self {
        Err(OperationError::ShardGone)
    }
}
