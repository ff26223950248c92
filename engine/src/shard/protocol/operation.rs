//! Control operations on a log, and their results.

use super::catalog::{OrphanResponse, QuarantineOutcome};
use crate::error::ReplicationError;
use crate::error::{LogFailure, OperationError};
use crate::id::{Cleaned, Epoch, Generation, LogId, Offset, SegmentId, Seq, Uid};
use crate::log::shared::Bounds;
use crate::manifest::segment_map::SegmentMap;
use crate::manifest::state::LogRecord;
use crate::pending::Answer;
use crate::removal::workers::compactor::Written;
use crate::segment::group::{Basis, Group};
use crate::segment::scan::Damage;
use crate::segment::scrub::Target;
use serde::Serialize;
use strandline_disk::{DiskError, Name, Position};

/// The result of an administrative operation.
pub type OperationResult<T> = Result<T, OperationError>;

/// The result of sealing a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sealed {
    /// The sealed segment, or `None` if the log never had one.
    pub segment: Option<SegmentId>,
    /// One past its last offset.
    pub end: Offset,
    /// Its size excluding the header block, preallocation and block padding.
    pub byte_size: u64,
    /// The number of offsets truncated before sealing.
    pub dropped: u64,
}

/// The result of a truncation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Truncated {
    /// The new end offset. It may be lower than requested, because batches are dropped whole.
    pub end: Offset,
    /// How many offsets were dropped.
    pub dropped: u64,
    /// The log's epoch from now on.
    pub epoch: Epoch,
}

/// The part of a log included in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Linked {
    pub record: LogRecord,
    pub end: Offset,
    /// The error that excluded later segments.
    pub stopped_by: Option<OperationError>,
    /// Whether the active segment has further records.
    pub has_more: bool,
}

impl Linked {
    /// Why records that predate the snapshot are missing, if any are.
    #[must_use]
    pub fn incomplete_reason(&self, sealed: OperationResult<Sealed>) -> Option<OperationError> {
        self.stopped_by.clone().or_else(|| sealed.err().filter(|_| self.has_more))
    }
}

/// A segment's lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SegmentState {
    /// Accepting appends.
    Active,
    /// Rolled, and waiting for its footer.
    Closed,
    /// Immutable, with an index and footer.
    Sealed,
    /// Corrupt, and left unchanged on disk.
    Damaged,
}

/// A segment's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    /// Its sequence number in the log.
    pub seq: Seq,
    /// The generation of its file.
    pub generation: Generation,
    /// Its lifecycle state.
    pub state: SegmentState,
    /// Its first offset.
    pub base: Offset,
    /// One past its last offset.
    pub end: Offset,
    /// Its size excluding the header block, preallocation and block padding.
    pub byte_size: u64,
    /// The size of its file in bytes; 0 if it is only in the bucket.
    pub file_bytes: u64,
    /// The time of its first append, in Unix milliseconds.
    pub opened_at_ms: u64,
    /// The seal time in Unix milliseconds, if sealed.
    pub sealed_at_ms: Option<u64>,
}

impl SegmentInfo {
    /// Whether it was evicted, and so is only in the bucket.
    #[must_use]
    pub fn is_remote(&self) -> bool {
        self.state == SegmentState::Sealed && self.file_bytes == 0
    }
}

/// A log's state and segments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogInfo {
    /// The topic and partition.
    pub id: LogId,
    /// Its start and end offsets.
    pub bounds: Bounds,
    /// Raised by truncation.
    pub epoch: Epoch,
    /// The repair limit, if the log is fenced.
    pub fence: Option<Offset>,
    /// The lowest offset held by a [`Pin`](crate::Pin) or the high watermark. Later segments are not rewritten.
    pub pinned: Option<Offset>,
    /// The failure that stopped appends, if any.
    pub failed: Option<LogFailure>,
    /// The compaction checkpoint, if it was ever compacted.
    pub cleaned: Option<Cleaned>,
    /// The current segment roll age in milliseconds, or `None` if disabled.
    pub segment_max_age_ms: Option<u64>,
    /// Its segments, oldest first.
    pub segments: Vec<SegmentInfo>,
}

impl LogInfo {
    /// Bytes of all its segments without header blocks, preallocation or padding.
    #[must_use]
    pub fn byte_size(&self) -> u64 {
        self.segments.iter().map(|segment| segment.byte_size).sum()
    }

    /// Bytes of its files.
    #[must_use]
    pub fn file_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.file_bytes).sum()
    }
}

/// A corrupt range in a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    /// The segment.
    pub segment: SegmentId,
    /// Where it starts.
    pub position: Position,
    /// Where valid data resumes.
    pub until: Position,
    /// The first offset that cannot be read.
    pub from: Offset,
    /// The first offset after it.
    pub to: Offset,
    /// The check that failed.
    pub reason: String,
}

impl Corruption {
    pub(crate) fn of(segment: &SegmentId, Damage { position, until, from, to, reason }: Damage) -> Corruption {
        Corruption { segment: segment.clone(), position, until, from, to, reason }
    }
}

/// The result of scrubbing a segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// Bytes that were read.
    pub bytes: u64,
    /// The number of valid batches.
    pub batches: u64,
    /// Corrupt ranges, including the header block.
    pub corruption: Vec<Corruption>,
    /// Why the index or footer is unusable, if it is. If the data is intact, [`crate::Log::rebuild_index`] fixes this.
    pub index: Option<&'static str>,
}

/// The result of verifying a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// The number of valid batches.
    pub batches: u64,
    /// Segments that were read.
    pub segments: usize,
    /// Corrupt ranges.
    pub corruption: Vec<Corruption>,
}

/// The result of correcting a seal time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restamped {
    /// The old seal time in Unix milliseconds.
    pub before_ms: u64,
    /// The new seal time in Unix milliseconds.
    pub sealed_at_ms: u64,
    /// Why the audit record is not yet written. The change took effect; its record is written with the next one.
    pub unaudited: Option<DiskError>,
}

/// The result of repairing a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repaired {
    /// The corrupt ranges found, including the header block. Empty if the segment was intact.
    pub corruption: Vec<Corruption>,
    /// Why its index or its footer could not be used, if so.
    pub index: Option<&'static str>,
    /// Where the original file is kept, relative to the root, or `None` if it was intact.
    pub aside: Option<String>,
}

#[derive(Clone, Copy, Debug)]
pub enum ReplicaChange {
    /// Starts a leader's epoch, unless it is stale.
    Lead(u64),
    /// Starts the epoch of copied records if the log ends at this offset. It may be lower than an epoch without records.
    Copy(u64, Offset),
    HighWatermark(Option<Offset>),
    Provenance(crate::format::provenance::ProvenanceChange),
}

/// A leader sealed the segment that ends at `end` this long ago. Unlike a time, an age means the same on every clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SealAge {
    pub end: Offset,
    pub age_ms: u64,
}

impl SealAge {
    /// A copy that is no later than this keeps its own seal time.
    pub const TOLERANCE_MS: u64 = 1_000;
}

/// A segment that the manifest records as uploaded.
#[derive(Clone, Copy, Debug)]
pub struct Uploaded {
    pub seq: Seq,
    pub uid: Uid,
    pub tier: crate::format::remote_edit::UploadState,
}

/// An operation on a log, run in request order. Most mirror a method of [`crate::Log`] or [`crate::Store`].
pub enum Operation {
    Fence {
        until: Option<Offset>,
        reply: Answer<OperationResult<Offset>>,
    },
    Unfence {
        reply: Answer<OperationResult<()>>,
    },
    Seal {
        at: Option<Offset>,
        reply: Answer<OperationResult<Sealed>>,
    },
    Truncate {
        end: Offset,
        reply: Answer<OperationResult<Truncated>>,
    },
    Reset {
        start: Offset,
        /// The leader epoch of the record before `start`, or 0.
        epoch: u64,
        reply: Answer<OperationResult<Truncated>>,
    },
    Replica {
        change: ReplicaChange,
        reply: Answer<Result<Offset, ReplicationError>>,
    },
    Trim {
        start: Offset,
        reply: Answer<OperationResult<Offset>>,
    },
    /// A trim that respects pins, after which the oldest segment is rewritten without its trimmed batches.
    Shorten {
        start: Offset,
        reply: Answer<OperationResult<Offset>>,
    },
    /// Trims consumed records, unless they are pinned or the log was truncated since `epoch`.
    ExpireRecords {
        start: Offset,
        epoch: crate::id::Epoch,
        reply: Answer<OperationResult<Offset>>,
    },
    DeleteSegment {
        seq: Seq,
        /// If set, the segment is kept unless it still ends here.
        end: Option<Offset>,
        reply: Answer<OperationResult<()>>,
    },
    /// Quarantines the oldest segment.
    Quarantine {
        seq: Seq,
        uid: Uid,
        hold_until_ms: u64,
        reply: Answer<OrphanResponse<QuarantineOutcome>>,
    },
    RestampSeal {
        seq: Seq,
        reply: Answer<OperationResult<Restamped>>,
    },
    /// Persists the compaction checkpoint.
    /// Responds with whether more segments may be left to change.
    Backdate {
        ages: Vec<SealAge>,
        reply: Answer<OperationResult<bool>>,
    },
    KeepCleaned {
        cleaned: Cleaned,
        reply: Answer<OperationResult<()>>,
    },
    Delete {
        reply: Answer<OperationResult<()>>,
    },
    Stats {
        reply: Answer<OperationResult<LogInfo>>,
    },
    SegmentBytes {
        reply: Answer<OperationResult<u64>>,
    },
    Verify {
        seq: Option<Seq>,
        reply: Answer<OperationResult<Verified>>,
    },
    /// Identifies a sealed segment's file for scrubbing.
    Target {
        seq: Seq,
        reply: Answer<OperationResult<Target>>,
    },
    /// Identifies adjacent sealed segments' files for compaction.
    Group {
        seqs: Vec<Seq>,
        basis: Basis,
        /// `None` if a segment is missing or pinned, or the basis is stale.
        reply: Answer<OperationResult<Option<Group>>>,
    },
    /// Replaces a group with its compacted file.
    Swap {
        group: Group,
        written: Box<Written>,
        /// `None` if the group has changed.
        reply: Answer<OperationResult<Option<Swapped>>>,
    },
    Repair {
        seq: Seq,
        loss: Loss,
        predecessors: Box<crate::segment::salvage::Predecessors>,
        reply: Answer<OperationResult<Repaired>>,
    },
    /// Hard-links the closed segments into a snapshot.
    Link {
        snapshot: Name,
        /// What this snapshot has of the log already.
        earlier: SegmentMap,
        reply: Answer<OperationResult<Linked>>,
    },
    /// Releases local files, and responds with their number.
    Evict {
        segments: Vec<Uploaded>,
        reply: Answer<OperationResult<usize>>,
    },
    RebuildIndex {
        seq: Seq,
        reply: Answer<OperationResult<()>>,
    },
}

impl Operation {
    /// Responds with `error`.
    pub fn refuse(self, error: OperationError) {
        match self {
            Operation::Fence { reply, .. }
            | Operation::Trim { reply, .. }
            | Operation::Shorten { reply, .. }
            | Operation::ExpireRecords { reply, .. } => reply.give(Err(error)),
            Operation::Unfence { reply }
            | Operation::DeleteSegment { reply, .. }
            | Operation::KeepCleaned { reply, .. }
            | Operation::Delete { reply }
            | Operation::RebuildIndex { reply, .. } => reply.give(Err(error)),
            Operation::Quarantine { reply, .. } => reply.give(Err(error.into())),
            Operation::RestampSeal { reply, .. } => reply.give(Err(error)),
            Operation::Backdate { reply, .. } => reply.give(Err(error)),
            Operation::Seal { reply, .. } => reply.give(Err(error)),
            Operation::Replica { reply, .. } => reply.give(Err(error.into())),
            Operation::Reset { reply, .. } | Operation::Truncate { reply, .. } => reply.give(Err(error)),
            Operation::Stats { reply } => reply.give(Err(error)),
            Operation::SegmentBytes { reply } => reply.give(Err(error)),
            Operation::Verify { reply, .. } => reply.give(Err(error)),
            Operation::Target { reply, .. } => reply.give(Err(error)),
            Operation::Group { reply, .. } => reply.give(Err(error)),
            Operation::Swap { reply, .. } => reply.give(Err(error)),
            Operation::Repair { reply, .. } => reply.give(Err(error)),
            Operation::Link { reply, .. } => reply.give(Err(error)),
            Operation::Evict { reply, .. } => reply.give(Err(error)),
        }
    }

    /// The queue capacity that it counts against.
    #[must_use]
    pub fn class(&self) -> super::Class {
        match self {
            Operation::DeleteSegment { .. }
            | Operation::Shorten { .. }
            | Operation::ExpireRecords { .. }
            | Operation::Quarantine { .. }
            | Operation::RestampSeal { .. }
            | Operation::KeepCleaned { .. }
            | Operation::Group { .. }
            | Operation::Swap { .. }
            | Operation::Evict { .. }
            | Operation::Target { .. } => super::Class::Maintenance,
            _ => super::Class::Control,
        }
    }

    #[must_use]
    pub fn truncates(&self) -> bool {
        matches!(self, Operation::Reset { .. } | Operation::Truncate { .. } | Operation::Seal { at: Some(_), .. })
    }

    #[must_use]
    pub fn runs_on_failed_log(&self) -> bool {
        matches!(
            self,
            Operation::Delete { .. }
                | Operation::Stats { .. }
                | Operation::SegmentBytes { .. }
                | Operation::Verify { .. }
                | Operation::Target { .. }
                | Operation::Link { .. }
        )
    }

    /// Whether it reclaims space without touching the active segment, and so may run after a full-disk failure.
    #[must_use]
    pub fn frees_space(&self) -> bool {
        matches!(
            self,
            Operation::Trim { .. }
                | Operation::DeleteSegment { .. }
                | Operation::Quarantine { .. }
                | Operation::KeepCleaned { .. }
                | Operation::Evict { .. }
        )
    }

    #[must_use]
    pub fn needs_active_segment(&self) -> bool {
        matches!(
            self,
            Operation::Reset { .. } | Operation::Truncate { .. } | Operation::Seal { .. } | Operation::Verify { .. }
        )
    }
}

/// The result of a compaction swap. Sizes are logical bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Swapped {
    pub last: Seq,
    pub bytes_before: u64,
    pub bytes_after: u64,
}

/// Whether a repair may drop records that no copy has. It then keeps the old file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    Accepted,
    Refused,
}
