//! Lookups: small reads at random offsets, which go through the page cache so that any thread can repeat them.
//!
//! A lookup returns only batches that verify, at the position and in the file that their headers name. It reports no
//! error. Whatever it cannot find is left to an ordinary read, which goes to the drive.

use super::index::SegmentIndex;
use super::time::Time;
use crate::batch::{ReadBytes, SharedBytes, StoredBatch};
use crate::format::batch::{BatchHeader, HEADER_BYTES, PAYLOAD_BYTES_MAX};
use crate::format::segment::DATA_START;
use crate::id::{Offset, Uid};
use crate::pending::{Poller, is_blocking};
use crate::scheduler::PACED_READ_BYTES;
use std::cell::Cell;
use std::ops::Range;
use std::sync::{Arc, Weak};
use strandline_disk::{PageCache, Position};

/// A read of more than this is likely part of a scan, which gains from read-ahead and has to be paced.
pub(crate) const LOOKUP_BYTES_MAX: usize = 16 << 10;
/// A lookup starts at an entry of the index, and ends with a whole batch. Copying more than this takes as long as a
/// request to the shard.
const SPAN_BYTES_MAX: u64 = 128 << 10;
/// Copying this much takes longer than another system call.
const SKIP_BYTES_MIN: u64 = 12 << 10;

thread_local! {
    /// The batch that this thread's last search by time has found, which the caller is likely to read next.
    static FOUND: Cell<Option<(Weak<SegmentView>, StoredBatch)>> = const { Cell::new(None) };
}

/// The durable start of a segment's file. It changes only if the log is truncated.
#[derive(Debug)]
pub(crate) struct SegmentView {
    pub pages: PageCache,
    pub uid: Uid,
    pub index: Arc<SegmentIndex>,
    pub offsets: Range<Offset>,
    /// Where the batches with those offsets end.
    pub end: Position,
    /// How often the log had been truncated.
    pub cuts: u64,
}

/// Bytes of a segment's file that start with a batch.
pub(crate) struct Span {
    start: Position,
    bytes: Arc<ReadBytes>,
}

impl Span {
    pub(crate) fn new(start: Position, bytes: Vec<u8>) -> Span {
        Span { start, bytes: Arc::new(bytes.into()) }
    }

    /// Where the batch with `offset` seems to start. Nothing is verified, so the batch there has to prove it.
    fn skip_to(&self, offset: Offset) -> usize {
        let mut at = 0;
        while let Some(header) = self.bytes.get(at..).and_then(BatchHeader::decode_trusted)
            && header.end <= offset
        {
            at += header.total_length();
        }
        at
    }

    /// The batches from the place `next` up to the first that is invalid or incomplete, each with its place.
    fn headers(&self, uid: Uid, mut next: usize) -> impl Iterator<Item = (usize, BatchHeader)> {
        std::iter::from_fn(move || {
            let rest = self.bytes.get(next..)?;
            let header = BatchHeader::decode(rest, uid, self.start.plus(next), PAYLOAD_BYTES_MAX).ok()?;
            let at = next;
            next += header.total_length();
            (HEADER_BYTES + header.payload_bytes as usize <= rest.len()).then_some((at, header))
        })
    }

    fn verified(&self, at: usize, header: BatchHeader) -> Option<StoredBatch> {
        let payload = at + HEADER_BYTES..at + HEADER_BYTES + header.payload_bytes as usize;
        let bytes: Arc<dyn SharedBytes> = self.bytes.clone();
        Some(StoredBatch::kept(self.start.plus(at), header, bytes, payload)).filter(StoredBatch::verifies)
    }
}

impl SegmentView {
    /// The positions that hold the batch with `offset`, and `bytes` of those after it.
    pub(crate) fn span_of(&self, offset: Offset, bytes: usize) -> Option<Range<Position>> {
        let entries = self.index.entries();
        let (before, after) = entries.split_at(entries.partition_point(|entry| entry.first_offset <= offset));
        let end = after.first().map_or(self.end, |entry| entry.position.plus(bytes).min(self.end));
        let span = before.last().map_or(DATA_START, |entry| entry.position)..end;
        let is_small = !span.is_empty() && span.end.since(span.start) <= SPAN_BYTES_MAX;
        (is_small && self.offsets.contains(&offset)).then_some(span)
    }

    /// The whole batches from `offset` on, with about `bytes` of payload.
    pub(crate) fn batches_in(&self, span: &Span, offset: Offset, bytes: usize) -> Option<Vec<StoredBatch>> {
        let mut batches = Vec::new();
        let mut next = offset;
        let mut taken = 0;
        for (at, header) in span.headers(self.uid, span.skip_to(offset)) {
            if header.end <= next {
                continue;
            }
            taken += header.payload_bytes as usize;
            if header.first > next || header.end > self.offsets.end || (taken > bytes && !batches.is_empty()) {
                break;
            }
            // A mark stands for a compaction gap.
            if !header.is_mark() {
                let Some(batch) = span.verified(at, header) else { break };
                batches.push(batch);
            }
            next = header.end;
        }
        (!batches.is_empty()).then_some(batches)
    }

    /// On recent kernels, a miss starts to read the pages. A blocked caller then gets them sooner by trying again than
    /// from the shard.
    fn cached(&self, span: Range<Position>, poller: &Poller) -> Option<Span> {
        let length = span.end.since(span.start) as usize;
        let mut bytes = self.pages.read(span.start, length);
        if bytes.is_none() && length < PACED_READ_BYTES && is_blocking() {
            poller.poll(|| {
                bytes = self.pages.read(span.start, length);
                bytes.is_some()
            });
        }
        Some(Span::new(span.start, bytes?))
    }

    /// As [`SegmentView::batches_in`], if the page cache has them.
    pub(crate) fn read(&self, offset: Offset, bytes: usize, poller: &Poller) -> Option<Vec<StoredBatch>> {
        if let Ok(Some((view, batch))) = FOUND.try_with(Cell::take)
            && std::ptr::eq(view.as_ptr(), self)
            && (batch.first()..batch.end()).contains(&offset)
            && batch.payload().len() >= bytes
        {
            return Some(vec![batch]);
        }
        self.batches_in(&self.cached(self.span_of(offset, bytes)?, poller)?, offset, bytes)
    }

    /// The segment's first batch at or after `time`, if the page cache has it.
    pub(crate) fn find(self: &Arc<Self>, time: Time, poller: &Poller) -> Option<StoredBatch> {
        let (mut start, first) = time.start(&self.index, self.offsets.start);
        // It follows that entry of the index, and may be the batch of the next one.
        let entries = self.index.entries();
        let next = entries.get(entries.partition_point(|entry| entry.position <= start));
        let end = self.span_of(next.map_or(first, |entry| entry.first_offset), 0)?.end;
        if end.since(start) > SPAN_BYTES_MAX {
            return None;
        }
        // The first batch matches only at the start of a segment, so a large one is not worth copying.
        if next.is_some_and(|next| next.position.since(start) >= SKIP_BYTES_MIN) {
            let span = self.cached(start..start.plus(HEADER_BYTES), poller)?;
            let header = BatchHeader::decode(&span.bytes, self.uid, start, PAYLOAD_BYTES_MAX).ok()?;
            if !time.is_reached_by(&header) {
                start = start.plus(header.total_length());
            }
        }
        let span = self.cached(start..end, poller)?;
        let (at, header) = span.headers(self.uid, 0).find(|(_, header)| time.is_reached_by(header))?;
        let batch = span.verified(at, header).filter(|batch| batch.end() <= self.offsets.end)?;
        _ = FOUND.try_with(|found| found.set(Some((Arc::downgrade(self), batch.clone()))));
        Some(batch)
    }
}
