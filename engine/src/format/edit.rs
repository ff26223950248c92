//! The manifest edit types. [`super::edit_bytes`] encodes them, and the `manifest` module applies them.

use super::key::KeyRecord;
use super::policy_edit::PolicyEdit;
use super::provenance::Provenance;
use super::remote_edit::RemoteEdit;
use crate::id::{Cleaned, Epoch, Generation, LogId, Offset, SegmentId, StoreIncarnation, Uid};
use std::num::NonZeroU64;
use strandline_disk::Position;

/// Why a segment file was released for deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ReleaseReason {
    /// Retention, truncation or log deletion removed its records.
    Expired,
    /// A newer generation of the segment replaced it.
    Superseded,
    /// It was an orphan.
    Orphan,
}

impl ReleaseReason {
    pub(super) fn number(self) -> u8 {
        match self {
            ReleaseReason::Expired => 1,
            ReleaseReason::Superseded => 2,
            ReleaseReason::Orphan => 3,
        }
    }

    pub(super) fn of(number: u8) -> Option<ReleaseReason> {
        let all = [ReleaseReason::Expired, ReleaseReason::Superseded, ReleaseReason::Orphan];
        all.into_iter().find(|reason| reason.number() == number)
    }
}

/// One change to the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// The store was opened.
    Opened {
        /// The new incarnation number.
        store_incarnation: StoreIncarnation,
    },
    /// A log was created.
    LogCreated {
        /// The log.
        log: LogId,
    },
    /// A segment's file was preallocated.
    Prepared {
        /// The segment.
        segment: SegmentId,
        /// The file.
        uid: Uid,
        /// The file's generation.
        generation: Generation,
        /// The file's size in bytes.
        size: u64,
        /// The maximum bytes in flight past the durable end.
        look_ahead: u64,
        /// Whether all blocks were written and synced, so that overwriting them changes no metadata.
        written: bool,
    },
    /// A segment became its log's active segment.
    Live {
        /// The segment.
        segment: SegmentId,
        /// The offset of its first record.
        base: Offset,
        /// When it became active, in Unix milliseconds.
        opened_at_ms: u64,
    },
    /// A segment's footer was written, making it immutable.
    Sealed {
        /// The segment.
        segment: SegmentId,
        /// One past its last offset.
        end: Offset,
        /// Its size excluding the header block, preallocation and block padding.
        logical_bytes: u64,
        /// The first batch's append time in Unix milliseconds, or 0 if empty.
        first_store_time_ms: u64,
        /// The last batch's append time in Unix milliseconds, or 0 if empty.
        last_store_time_ms: u64,
        /// The seal time in Unix milliseconds.
        sealed_at_ms: u64,
    },
    /// A segment was closed to appends because it is corrupt.
    Fenced {
        /// The segment.
        segment: SegmentId,
        /// One past its last offset.
        end: Offset,
        /// The position of its end.
        end_position: Position,
    },
    /// A log's start offset or epoch advanced.
    StartOffset {
        /// The log.
        log: LogId,
        /// The first offset that may be read.
        start: Offset,
        /// The log's epoch.
        epoch: Epoch,
    },
    /// A file was released for deletion.
    Released {
        /// The segment that it belonged to.
        segment: SegmentId,
        /// The file.
        uid: Uid,
        /// The file's generation.
        generation: Generation,
        /// The reason.
        reason: ReleaseReason,
        /// The earliest deletion time, in Unix milliseconds.
        hold_until_ms: u64,
    },
    /// A released file was removed.
    Gone {
        /// The file.
        uid: Uid,
    },
    /// A log was truncated to `end`. Past it, only batches of `epoch` or later are valid.
    Truncated {
        /// The log.
        log: LogId,
        /// The next offset to assign. All earlier records were durable.
        end: Offset,
        /// The log's epoch from now on.
        epoch: Epoch,
    },
    /// A sealed segment's file was replaced by a newer sealed generation. A later edit releases the old file.
    Replaced {
        /// The segment.
        segment: SegmentId,
        /// The new file.
        uid: Uid,
        /// The file's generation.
        generation: Generation,
        /// The file's size in bytes.
        size: u64,
        /// The maximum bytes that were in flight past the durable end.
        look_ahead: u64,
        /// Whether all blocks were written and synced.
        written: bool,
        /// The offset of its first record.
        base: Offset,
        /// One past its last offset.
        end: Offset,
        /// When the segment became active, in Unix milliseconds.
        opened_at_ms: u64,
        /// Its size excluding the header block, preallocation and block padding.
        logical_bytes: u64,
        /// The first batch's append time in Unix milliseconds, or 0 if empty.
        first_store_time_ms: u64,
        /// The last batch's append time in Unix milliseconds, or 0 if empty.
        last_store_time_ms: u64,
        /// The seal time in Unix milliseconds.
        sealed_at_ms: u64,
    },
    /// A sealed segment's file was shrunk, with its footer at the new end.
    Shrunk {
        /// The segment.
        segment: SegmentId,
        /// The file's size in bytes from now on.
        size: u64,
    },
    /// A log was deleted, releasing all its segment files.
    LogDeleted {
        /// The log.
        log: LogId,
    },
    /// The application fenced or unfenced a log.
    LogFenced {
        /// The log.
        log: LogId,
        /// The offset up to which repairs are accepted; `None` unfences.
        until: Option<Offset>,
    },
    /// A log is durable up to exactly this point and has recorded that in its segment, so recovery can skip it.
    Clean {
        /// The active segment.
        segment: SegmentId,
        /// One past the log's last offset.
        end: Offset,
        /// The position after the last batch, including empty marker batches.
        end_position: Position,
        /// The last append time in Unix milliseconds, or 0 if none.
        last_store_time_ms: u64,
    },
    /// A log that was clean is about to be written.
    Dirty {
        /// The log.
        log: LogId,
    },
    /// Records a log's highest segment number so that it is not reused after the segments are deleted.
    SeqUsed {
        /// The log, and the largest number that it has used.
        segment: SegmentId,
    },
    /// A policy change.
    Policy(PolicyEdit),
    /// Records the latest trusted wall time, which ends a [`ClockJump`].
    ClockSure {
        /// The time in Unix milliseconds.
        wall_ms: u64,
    },
    /// The wall clock has jumped, and has neither returned nor been confirmed.
    ClockJumped(ClockJump),
    /// A seal time in the future was corrected.
    SealRestamped {
        /// The segment.
        segment: SegmentId,
        /// The new seal time in Unix milliseconds.
        sealed_at_ms: u64,
    },
    /// Records scrub progress.
    Scrubbed(ScrubCursor),
    /// Records compaction progress.
    Cleaned {
        /// The log.
        log: LogId,
        /// The compaction checkpoint.
        cleaned: Cleaned,
    },
    /// A leader epoch began. It replaces the epochs that conflict with it.
    LeaderEpoch {
        /// The log.
        log: LogId,
        /// The leader epoch.
        epoch: u64,
        /// The offset of its first record.
        start: Offset,
    },
    /// A replicated log's high watermark was saved or cleared.
    HighWatermark {
        /// The log.
        log: LogId,
        /// The high watermark.
        offset: Option<Offset>,
    },
    /// A change in tiered storage.
    Remote(RemoteEdit),
    /// A wrapped topic key. It appears only in the catalog of a bucket.
    Key(Box<KeyRecord>),
    /// Distinguishes a log from earlier and later logs of the same name.
    Incarnation {
        /// The log.
        log: LogId,
        /// A random number.
        id: NonZeroU64,
    },
    /// Records where a replicated log's records came from.
    Provenance {
        /// The log.
        log: LogId,
        /// Its provenance from now on.
        provenance: Provenance,
    },
    /// A journal or spill file came into use or went out of use.
    Journal {
        /// The file.
        uid: Uid,
        /// Whether it may hold the only copy of a record from now on.
        is_listed: bool,
    },
}

/// The clocks at one moment after the wall clock has jumped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockJump {
    /// What the wall clock showed, in Unix milliseconds.
    pub wall_ms: u64,
    /// What it should have shown, in Unix milliseconds.
    pub projected_ms: u64,
    /// Time since boot in milliseconds.
    pub boot_ms: u64,
}

/// The progress of a scrub round, which visits segments in id order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrubCursor {
    /// When the round began, in Unix milliseconds.
    pub begun_ms: u64,
    /// The position reached.
    pub at: ScrubAt,
}

/// A position in a scrub round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScrubAt {
    /// No segment has been scrubbed yet.
    Start,
    /// All segments up to and including this one have been scrubbed.
    Behind(SegmentId),
    /// The round is complete.
    End,
}

impl Edit {
    /// An edit that releases a file for immediate deletion.
    #[must_use]
    pub fn released(segment: &SegmentId, uid: Uid, generation: Generation, reason: ReleaseReason) -> Edit {
        Edit::Released { segment: segment.clone(), uid, generation, reason, hold_until_ms: 0 }
    }
}

/// An error decoding an edit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EditError {
    /// The edit or one of its fields is truncated.
    #[error("the edit is truncated")]
    Short,
    /// The edit kind is unknown to this release.
    #[error("an edit of kind {0} is unknown to this release")]
    Kind(u8),
    /// The named field is invalid.
    #[error("invalid edit field: {0}")]
    Field(&'static str),
    /// The edit is longer than its fields.
    #[error("the edit is longer than its fields")]
    Long,
}
