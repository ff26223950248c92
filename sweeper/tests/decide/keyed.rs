//! An in-memory keyed log that the real cleaner compacts. Segments can be corrupt, and batches can be opaque:
//! their records cannot be decoded, so compaction keeps them whole.

use super::common::{log_id, seq};
use strandline::format::batch::BatchHeader;
use strandline::format::record::{Record, Records, encode};
use strandline::id::{SegmentId, Seq};
use strandline::{CompactionFilter, FilterCounts, Merge, Offset, OperationError, Rewritten, SharedFilter};
use strandline_disk::{DiskError, Errno, OperationKind, Position};
use strandline_sweeper::cleaning::CleanerStorage;
use strandline_sweeper::decide::{Segment, State};
use strandline_sweeper::stopping::Stopping;
use strandline_testkit::oracle::KeyedRecord;

/// A record with a key. One without a value is a tombstone.
pub(crate) type TestRecord = KeyedRecord<u8, u32>;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct KeyedBatch {
    pub header: BatchHeader,
    pub records: Vec<TestRecord>,
    pub is_opaque: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct KeyedSegment {
    pub segment: Segment,
    pub batches: Vec<KeyedBatch>,
    pub is_damaged: bool,
}

/// The log, and the faults to inject during its compaction.
#[derive(Debug, Default)]
pub(crate) struct KeyedLog {
    pub segments: Vec<KeyedSegment>,
    pub start: u64,
    /// Steps until the process crashes or is stopped, which has the same effect on the log.
    pub steps_left: Option<u64>,
    pub stopping: Stopping,
    /// Steps until the oldest segment expires.
    pub expires_in: Option<u64>,
    /// Steps until all corruption is repaired.
    pub restored_in: Option<u64>,
    /// The disk has space to rewrite only one segment at a time.
    pub is_full: bool,
}

impl KeyedLog {
    /// All records, including those in corrupt segments.
    pub(crate) fn records(&self) -> impl Iterator<Item = TestRecord> + '_ {
        self.segments.iter().flat_map(|one| &one.batches).flat_map(|batch| batch.records.iter().copied())
    }

    /// Expires the oldest segment.
    pub(crate) fn expire(&mut self) {
        if self.segments.len() > 1 {
            self.start = self.segments.remove(0).segment.end.0;
        }
    }

    /// Restores the corrupt segments from another copy, which also seals them.
    pub(crate) fn restore(&mut self) {
        for one in self.segments.iter_mut().filter(|one| one.is_damaged) {
            (one.is_damaged, one.segment.state) = (false, State::Sealed);
        }
    }

    /// Injects the faults that are due at this step. Returns false if the process has stopped.
    fn step(&mut self) -> bool {
        if self.expires_in.take_if(|left| *left == 0).is_some() {
            self.expire();
        }
        self.expires_in = self.expires_in.map(|left| left - 1);
        if self.restored_in.take_if(|left| *left == 0).is_some() {
            self.restore();
        }
        self.restored_in = self.restored_in.map(|left| left - 1);
        match &mut self.steps_left {
            Some(0) => {
                self.stopping.stop();
                return false;
            }
            Some(left) => *left -= 1,
            None => {}
        }
        true
    }

    /// The index of the first of these segments, if they all exist and are adjacent.
    fn position(&self, seqs: &[Seq]) -> Option<usize> {
        let at = self.segments.iter().position(|one| Some(&one.segment.seq) == seqs.first())?;
        let there = self.segments.get(at..at + seqs.len())?;
        there.iter().map(|one| one.segment.seq).eq(seqs.iter().copied()).then_some(at)
    }
}

/// Filters a batch. Returns its remaining records with their tombstone horizon, or `None` if none remain.
fn filter_batch(
    batch: &KeyedBatch,
    filter: &mut dyn CompactionFilter,
    sifted: &mut FilterCounts,
) -> Option<KeyedBatch> {
    sifted.batches += 1;
    sifted.bytes += 100;
    let mut payload = Vec::new();
    for input in &batch.records {
        let (key, value) = (input.key.map(|key| [key]), input.value.map(u32::to_le_bytes));
        let record = Record {
            key: key.as_ref().map(|key| &key[..]),
            value: value.as_ref().map(|value| &value[..]),
            ..Record::default()
        };
        encode(&mut payload, (input.offset - batch.header.first.0) as u32, &record);
    }
    let BatchHeader { first, end, .. } = batch.header;
    let records =
        || Records::new(&payload, first, end, batch.records.len() as u32).map(|record| record.expect("whole"));
    // The filter may be shown some records through `expect` before their batch turns out to be opaque.
    records().skip(usize::from(batch.is_opaque)).for_each(|record| filter.expect(&record));
    filter.begin(&batch.header, batch.is_opaque);
    if batch.is_opaque {
        sifted.opaque += 1;
        return Some(batch.clone());
    }
    let stays: Vec<bool> = records().map(|record| filter.keeps(&record)).collect();
    sifted.records += stays.len() as u64;
    let mut left = batch.clone();
    let mut stays = stays.into_iter();
    left.records.retain(|_| stays.next().expect("one for each"));
    sifted.records_gone += (batch.records.len() - left.records.len()) as u64;
    let has_tombstones = left.records.iter().any(|record| record.value.is_none());
    left.header.tombstone_horizon_ms = if has_tombstones { filter.horizon_ms(&left.header) } else { 0 };
    (!left.records.is_empty()).then_some(left)
}

/// Filters segments, and returns the remaining batches.
fn filter_segments(
    segments: &[KeyedSegment],
    filter: &mut dyn CompactionFilter,
) -> Result<(FilterCounts, Vec<KeyedBatch>), OperationError> {
    filter.restart();
    let (mut sifted, mut left) = (FilterCounts::default(), Vec::new());
    for segment in segments {
        left.extend(segment.batches.iter().filter_map(|batch| filter_batch(batch, filter, &mut sifted)));
        if segment.is_damaged {
            return Err(damaged(segment));
        }
    }
    Ok((sifted, left))
}

fn damaged(segment: &KeyedSegment) -> OperationError {
    let segment = SegmentId { log: log_id("t", 0), seq: segment.segment.seq };
    OperationError::Damaged { segment, position: Position(4_096) }
}

impl CleanerStorage for KeyedLog {
    fn sift(
        &mut self,
        segment: Seq,
        from: Offset,
        filter: &SharedFilter,
    ) -> Result<Option<FilterCounts>, OperationError> {
        let true = self.step() else { return Ok(None) };
        let Some(at) = self.position(&[segment]) else { return Ok(None) };
        let (segment, mut filter) = (&self.segments[at], filter.lock());
        let mut sifted = FilterCounts::default();
        for batch in segment.batches.iter().filter(|batch| batch.header.end > from) {
            filter_batch(batch, &mut *filter, &mut sifted);
            if segment.is_damaged {
                return Err(damaged(segment)); // The corruption follows the first batch.
            }
            if filter.is_full() {
                break;
            }
        }
        if segment.is_damaged { Err(damaged(segment)) } else { Ok(Some(sifted)) }
    }

    fn rewrite(&mut self, segments: &[Seq], filter: &SharedFilter, merge: Merge) -> Result<Rewritten, OperationError> {
        let true = self.step() else { return Ok(Rewritten::Stopped) };
        let Some(at) = self.position(segments) else { return Ok(Rewritten::Changed) };
        if self.is_full && segments.len() > 1 {
            return Err(DiskError::new(OperationKind::Allocate, "data.1", Errno::NOSPC).into());
        }
        let mut filter = filter.lock();
        // Scan once to detect changes and again to write. The store may then merge fewer segments than requested.
        let (sifted, left) = filter_segments(&self.segments[at..at + segments.len()], &mut *filter)?;
        let all = self.segments[at..at + segments.len()].iter().flat_map(|one| &one.batches);
        if merge == Merge::IfSomethingGoes && all.eq(&left) {
            return Ok(Rewritten::Unchanged(sifted));
        }
        let range = at..at + segments.len().min(3);
        let (sifted, left) = filter_segments(&self.segments[range.clone()], &mut *filter)?;
        let old = &self.segments[range.clone()];
        let (first, last) = (&old[0].segment, &old[old.len() - 1].segment);
        let bytes_before = old.iter().map(|one| one.segment.byte_size).sum();
        let bytes_after = bytes_of(&left);
        let (end, sealed_at_ms) = (last.end, last.sealed_at_ms);
        let segment = Segment { end, sealed_at_ms, byte_size: bytes_after, ..first.clone() };
        let id = |seq| SegmentId { log: log_id("t", 0), seq };
        let (of_first, of_last) = (id(first.seq), id(last.seq));
        self.segments.splice(range, [KeyedSegment { segment, batches: left, is_damaged: false }]);
        Ok(Rewritten::Done { sifted, segment: of_first, last: of_last, bytes_before, bytes_after })
    }

    fn start(&mut self) -> Option<Offset> {
        Some(Offset(self.start))
    }
}

pub(crate) fn bytes_of(batches: &[KeyedBatch]) -> u64 {
    batches.iter().map(|batch| 100 + 10 * batch.records.len() as u64).sum()
}

/// An empty active segment.
pub(crate) fn active_segment(number: u32, base: u64, opened_at_ms: u64) -> KeyedSegment {
    let segment = Segment {
        seq: seq(number),
        state: State::Active,
        base: Offset(base),
        end: Offset(base),
        byte_size: 0,
        opened_at_ms: Some(opened_at_ms),
        sealed_at_ms: None,
    };
    KeyedSegment { segment, batches: Vec::new(), is_damaged: false }
}
