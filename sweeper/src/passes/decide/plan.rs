//! What a retention plan consists of, and which segments of a log it expires.

use super::clock::Now;
use super::expired::Reasons;
use super::kept_log::KeptLog;
use super::roll::{StampAhead, stamp_ahead};
use super::segment::{Segment, State};
use super::segment_decision::{Fate, fates};
use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;
use strandline::id::{SegmentId, Seq};
use strandline::policy::RetentionRules;
use strandline::{LogId, Offset};

/// How much one pass may expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caps {
    /// Maximum segments in total.
    pub segments_per_pass: usize,
    /// Maximum segments per log.
    pub segments_per_log: usize,
}

impl Default for Caps {
    fn default() -> Caps {
        Caps { segments_per_pass: 128, segments_per_log: 16 }
    }
}

/// The round-robin position. The next pass starts after the last log served.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Turn {
    pub(super) served_last: Option<LogId>,
}

/// A segment selected for expiry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Planned {
    /// The segment.
    pub segment: SegmentId,
    /// Its exclusive end offset. Expiry is refused if this has changed.
    pub end: Offset,
    /// Its logical bytes.
    pub byte_size: u64,
    /// Why it expires.
    pub reasons: Reasons,
}

impl fmt::Display for Planned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.segment, self.reasons)
    }
}

/// Records that retention deletes from the start of a log: a whole segment, or its first part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The segment.
    pub segment: SegmentId,
    /// From the log's old start to its new one.
    pub offsets: Range<Offset>,
    /// Their logical bytes. Those of a part are estimated from its share of the segment's offsets.
    pub bytes: u64,
    /// Why they are deleted.
    pub reasons: Reasons,
    /// The segment's size, if it expires whole.
    pub(super) segment_bytes: Option<u64>,
}

impl Deletion {
    /// Whether the log is only trimmed, and the segment stays.
    #[must_use]
    pub fn is_trim(&self) -> bool {
        self.segment_bytes.is_none()
    }

    /// The number of offsets. Where compaction has left gaps, there are fewer records.
    #[must_use]
    pub fn records(&self) -> u64 {
        self.offsets.end.0.saturating_sub(self.offsets.start.0)
    }

    /// The same as an entry of a report.
    #[must_use]
    pub fn planned(&self) -> Planned {
        let byte_size = self.segment_bytes.unwrap_or(self.bytes);
        Planned { segment: self.segment.clone(), end: self.offsets.end, byte_size, reasons: self.reasons }
    }
}

impl fmt::Display for Deletion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.segment)?;
        if self.is_trim() {
            write!(f, "the part below offset {}: ", self.offsets.end)?;
        }
        self.reasons.fmt(f)
    }
}

/// A segment that is due but kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// The segment.
    pub segment: SegmentId,
    /// Its logical bytes.
    pub byte_size: u64,
    /// Why it is due.
    pub reasons: Reasons,
    /// Why it is kept.
    pub by: HeldBy,
}

impl fmt::Display for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; due: {}", self.segment, self.by, self.reasons)
    }
}

/// Why a due segment is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeldBy {
    /// An older segment is kept.
    Behind(Seq),
    /// It is pinned.
    Pin {
        /// The pin's holder.
        holder: String,
        /// Bytes of due segments that the pin retains.
        bytes: u128,
        /// The pin's limit.
        bytes_max: u64,
    },
    /// Deferred to the next pass by the per-log limit.
    LogCap(usize),
    /// Deferred to the next pass by the per-pass limit.
    PassCap(usize),
}

impl fmt::Display for HeldBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HeldBy::Behind(seq) => write!(f, "blocked by older segment {seq}"),
            HeldBy::Pin { holder, bytes, bytes_max: u64::MAX } => {
                write!(f, "pinned by {holder}, retaining {bytes} bytes")
            }
            HeldBy::Pin { holder, bytes, bytes_max } => {
                write!(f, "pinned by {holder}, retaining {bytes} of at most {bytes_max} bytes")
            }
            HeldBy::LogCap(cap) => write!(f, "over the cap of {cap} segments per log per pass"),
            HeldBy::PassCap(cap) => write!(f, "over the cap of {cap} segments per pass"),
        }
    }
}

/// What planning has found besides work.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Segments that are due but kept.
    pub held: Vec<Held>,
    /// Seal times in the future, which `Sweeper::restamp_seal` can reset.
    pub stamps_ahead: Vec<(SegmentId, StampAhead)>,
}

/// Returns a log's due segments before the per-pass limits. Adds its blocked and pinned segments and future seal times
/// to `findings`.
pub(super) fn judge(log: &KeptLog, now: &Now, findings: &mut Findings) -> VecDeque<Deletion> {
    let mut start = log.info.bounds.start;
    let id = |segment: &Segment| SegmentId { log: log.id.clone(), seq: segment.seq };
    let mut due = VecDeque::new();
    for (segment, fate) in fates(log, now) {
        let mut hold = |reasons, by| {
            findings.held.push(Held { segment: id(segment), byte_size: segment.byte_size, reasons, by });
        };
        match fate {
            Fate::Expire(reasons) => {
                let offsets = std::mem::replace(&mut start, segment.end)..segment.end;
                let bytes = segment.bytes_in(&offsets);
                let segment_bytes = Some(segment.byte_size);
                due.push_back(Deletion { segment: id(segment), offsets, bytes, reasons, segment_bytes });
            }
            Fate::HeldBehind { by, reasons } => hold(reasons, HeldBy::Behind(by)),
            Fate::Pinned { holder, bytes, bytes_max, reasons } => {
                hold(reasons, HeldBy::Pin { holder, bytes, bytes_max });
            }
            Fate::Stays(_) => {}
        }
        if segment.state == State::Sealed
            && log.rules != RetentionRules::Kafka
            && let Some(ahead) = segment.known_sealed_at_ms().and_then(|ms| stamp_ahead(ms, now))
        {
            findings.stamps_ahead.push((id(segment), ahead));
        }
    }
    due
}
