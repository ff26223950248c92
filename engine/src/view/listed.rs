//! The manifest's logs and segments as plain data, for inspection.

use crate::id::Seq;
use crate::id::{Cut, Generation, LogId, Offset, SegmentId, Uid};
use crate::manifest::state::SegmentRecord;
use crate::manifest::state::{LogRecord, Stage, State};
use crate::remote::Location;
use crate::segment::remote::{Evicted, RemoteCache};
use crate::segment::scan::Expected;
use crate::segment::scrub::Target;
use crate::shard::protocol::SegmentState;
use std::sync::Arc;

/// A log as listed in the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedLog {
    /// The topic and partition.
    pub id: LogId,
    /// Its first offset.
    pub start: Offset,
    /// If the log is fenced, the offset up to which it accepts repairs.
    pub fence: Option<Offset>,
    /// Its segments, oldest first, excluding empty preallocated ones.
    pub segments: Vec<ListedSegment>,
    /// The total size of its preallocated segment files.
    pub prepared_bytes: u64,
}

/// A segment as listed in the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedSegment {
    /// The segment id.
    pub id: SegmentId,
    /// The uid of its file.
    pub uid: Uid,
    /// Its generation.
    pub generation: Generation,
    /// Its lifecycle state.
    pub state: SegmentState,
    /// Its first offset.
    pub base: Offset,
    /// One past its last offset. Unknown for the active segment of a busy log.
    pub end: Option<Offset>,
    /// Its size excluding the header block, preallocation and padding, if known.
    pub logical_bytes: Option<u64>,
    /// The size of its file in bytes.
    pub file_bytes: u64,
    /// The time of its first append, in Unix milliseconds.
    pub opened_at_ms: u64,
    /// The seal time in Unix milliseconds.
    pub sealed_at_ms: Option<u64>,
    /// Where its bytes are. A remote segment has no file.
    pub location: Location,
    /// The owner epoch of the bucket prefix under which it was uploaded.
    pub(super) term: u16,
    pub(super) size: u64,
    pub(super) look_ahead: u64,
    pub(super) cut: Option<Cut>,
}

impl ListedSegment {
    pub(super) fn target(&self, cache: &Arc<RemoteCache>) -> Target {
        Target {
            evicted: (self.location == Location::Remote).then(|| Evicted { cache: cache.clone(), term: self.term }),
            segment: self.id.clone(),
            uid: self.uid,
            generation: self.generation,
            size: self.size,
            look_ahead: self.look_ahead,
            base: self.base,
            end: self.end.unwrap_or(self.base),
            logical_bytes: self.logical_bytes.unwrap_or(0),
            unsealed: (self.state != SegmentState::Sealed).then(Default::default),
        }
    }

    pub(super) fn expected(&self) -> Expected {
        let ListedSegment { uid, base, end, size, look_ahead, cut, .. } = *self;
        Expected { uid, base, end, size, look_ahead, cut }
    }
}

/// Looks up a file's length.
type FileBytes<'a> = &'a dyn Fn(&SegmentId, Generation) -> Option<u64>;

/// The logs of a manifest, in order.
pub(super) fn listed(state: &State, file_bytes: FileBytes<'_>) -> Vec<ListedLog> {
    state.logs.iter().map(|(id, log)| listed_log(id, log, file_bytes)).collect()
}

fn listed_log(id: &LogId, log: &LogRecord, file_bytes: FileBytes<'_>) -> ListedLog {
    let bytes = |seq: &Seq, record: &SegmentRecord| match record.stage {
        _ if record.is_remote() => 0,
        Stage::Sealed { .. } => record.size,
        _ => file_bytes(&SegmentId { log: id.clone(), seq: *seq }, record.generation).unwrap_or(record.size),
    };
    let mut segments: Vec<ListedSegment> = Vec::new();
    for (seq, record) in log.segments.iter() {
        let Some(opening) = record.opening() else { continue };
        // The previous segment ends where this one begins.
        if let Some(before) = segments.last_mut().filter(|before| before.state == SegmentState::Active) {
            (before.state, before.end) = (SegmentState::Closed, Some(opening.base));
        }
        let mut segment = ListedSegment {
            id: SegmentId { log: id.clone(), seq: *seq },
            uid: record.uid,
            generation: record.generation,
            state: SegmentState::Active,
            base: opening.base,
            end: None,
            logical_bytes: None,
            file_bytes: bytes(seq, record),
            size: record.size,
            opened_at_ms: opening.opened_at_ms,
            sealed_at_ms: None,
            look_ahead: record.look_ahead,
            cut: log.cut,
            location: record.tier.location,
            term: record.tier.term,
        };
        match record.stage {
            Stage::Sealed { closing, .. } => {
                segment.state = SegmentState::Sealed;
                (segment.end, segment.logical_bytes) = (Some(closing.end), Some(closing.logical_bytes));
                segment.sealed_at_ms = Some(closing.sealed_at_ms);
            }
            Stage::Fenced { end, position, .. } => {
                segment.state = SegmentState::Damaged;
                (segment.end, segment.logical_bytes) = (Some(end), Some(logical_bytes_up_to(position)));
            }
            Stage::Prepared | Stage::Live(_) => {
                if let Some(clean) = log.clean.filter(|clean| clean.seq == *seq) {
                    (segment.end, segment.logical_bytes) =
                        (Some(clean.end), Some(logical_bytes_up_to(clean.end_position)));
                }
            }
        }
        segments.push(segment);
    }
    let prepared = log.segments.iter().filter(|(_, record)| record.opening().is_none());
    let prepared_bytes = prepared.map(|(seq, record)| bytes(seq, record)).sum();
    ListedLog { id: id.clone(), start: log.start, fence: log.fence, segments, prepared_bytes }
}

/// The logical size of a segment whose data ends at `end`.
fn logical_bytes_up_to(end: strandline_disk::Position) -> u64 {
    end.since(crate::format::segment::DATA_START)
}
