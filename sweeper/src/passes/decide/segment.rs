//! Segments and pins as plain input data for the decisions.

use std::fmt;
use strandline::{Offset, SegmentInfo, SegmentState, id::Seq};

/// The state of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum State {
    /// Preallocated and empty.
    Prepared,
    /// Accepting appends.
    Active,
    /// Closed to appends and waiting for its footer.
    Fenced,
    /// Corrupted before it was sealed. It is kept until an operator repairs it.
    Damaged,
    /// Immutable. The only state in which a segment can expire.
    Sealed,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            State::Prepared => "prepared",
            State::Active => "active",
            State::Fenced => "fenced",
            State::Damaged => "damaged",
            State::Sealed => "sealed",
        })
    }
}

/// One segment of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Segment {
    /// Its sequence number.
    pub seq: Seq,
    /// Its state.
    pub state: State,
    /// Its first offset.
    pub base: Offset,
    /// Its exclusive end offset. Compaction can leave gaps before it.
    pub end: Offset,
    /// Its logical bytes, without preallocation or padding.
    pub byte_size: u64,
    /// Time of its first record, in Unix ms. `None` and 0 mean unknown.
    pub opened_at_ms: Option<u64>,
    /// Seal time, in Unix ms. `None` and 0 mean unknown.
    pub sealed_at_ms: Option<u64>,
}

impl Segment {
    /// Time of its first record, if known.
    #[must_use]
    pub fn known_opened_at_ms(&self) -> Option<u64> {
        self.opened_at_ms.filter(|ms| *ms != 0)
    }

    /// When it was sealed, if that is known.
    #[must_use]
    pub fn known_sealed_at_ms(&self) -> Option<u64> {
        self.sealed_at_ms.filter(|ms| *ms != 0)
    }

    /// Its logical bytes at these offsets, taking its records to have one size.
    pub(super) fn bytes_in(&self, offsets: &std::ops::Range<Offset>) -> u64 {
        if offsets.start <= self.base && self.end <= offsets.end {
            return self.byte_size;
        }
        let part = offsets.end.min(self.end).0.saturating_sub(offsets.start.max(self.base).0);
        let all = self.end.0.saturating_sub(self.base.0);
        u128::from(self.byte_size).saturating_mul(part.into()).checked_div(all.into()).unwrap_or(0) as u64
    }

    /// Whether anything was written to it.
    #[must_use]
    pub fn holds_data(&self) -> bool {
        self.end > self.base || self.byte_size > 0
    }
}

impl From<&SegmentInfo> for Segment {
    fn from(info: &SegmentInfo) -> Segment {
        let state = match info.state {
            SegmentState::Active => State::Active,
            SegmentState::Closed => State::Fenced,
            SegmentState::Damaged => State::Damaged,
            SegmentState::Sealed => State::Sealed,
        };
        Segment {
            seq: info.seq,
            state,
            base: info.base,
            end: info.end,
            byte_size: info.byte_size,
            opened_at_ms: Some(info.opened_at_ms),
            sealed_at_ms: info.sealed_at_ms,
        }
    }
}

/// Protects the segments with offsets at or after `from` from retention and compaction, up to a limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pin {
    /// The name shown in reports.
    pub holder: String,
    /// The first offset to keep.
    pub from: Offset,
    /// Maximum logical bytes of due segments to retain. Beyond this the oldest expire, so a dead consumer cannot fill
    /// the disk.
    pub bytes_max: u64,
}
