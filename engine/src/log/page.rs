//! Pages hold the only in-memory copy of a log's recent batches, which write-back and readers share.

use super::backlog::Cursor;
use crate::batch::{SharedBytes, StoredBatch};
use crate::format::batch::{BatchHeader, HEADER_BYTES};
use crate::id::Offset;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use strandline_disk::Position;
use strandline_disk::append_only::{AppendOnly, Appender};

/// A page's memory overhead, including its list entries.
const OVERHEAD_BYTES: usize = 176;
/// Capacities have this many bits after their highest, which wastes at most an eighth.
const CLASS_BITS: u32 = 3;

pub(crate) type PageBytes = AppendOnly<PageMeta>;
pub(crate) type PageWriter = Appender<PageMeta>;

#[derive(Default)]
pub struct PageMeta {
    /// Set if the bytes are a producer's buffer: its one batch, and the index of the payload.
    header: Option<Box<(BatchHeader, usize)>>,
    /// Where the last read ended and began. The next one mostly starts at either.
    hints: [AtomicU32; 2],
}

impl SharedBytes for PageBytes {
    fn bytes(&self) -> &[u8] {
        self.as_slice()
    }
}

/// Consecutive batches, including empty marker batches, as they are in the segment.
#[derive(Clone)]
pub struct Page {
    pub start: Cursor,
    pub bytes: Arc<PageBytes>,
    /// The value of [`PagePool::clock`] when the next page of its backlog began, or `u64::MAX` until then.
    pub closed_at: u64,
}

impl Page {
    pub fn new(start: Cursor, bytes: Vec<u8>) -> Page {
        Page { start, closed_at: u64::MAX, bytes: Arc::new(AppendOnly::new(bytes, PageMeta::default())) }
    }

    /// A batch in its producer's buffer. Only readers can use such a page.
    pub fn of_payload(position: Position, header: BatchHeader, buffer: Vec<u8>, payload_start: usize) -> Page {
        let meta = PageMeta { header: Some(Box::new((header, payload_start))), ..PageMeta::default() };
        Page {
            start: Cursor { lsn: 0, position, offset: header.first },
            closed_at: u64::MAX,
            bytes: Arc::new(AppendOnly::new(buffer, meta)),
        }
    }

    pub fn is_payload(&self) -> bool {
        self.bytes.meta.header.is_some()
    }

    pub fn end(&self) -> Position {
        self.start.position.plus(self.bytes.as_slice().len())
    }

    pub fn memory(&self) -> usize {
        self.bytes.capacity() + OVERHEAD_BYTES
    }

    pub fn address(&self) -> usize {
        Arc::as_ptr(&self.bytes).addr()
    }

    /// The index and header of each batch, including empty ones, from index `at` on.
    #[inline]
    pub fn headers(&self, mut at: usize) -> impl Iterator<Item = (usize, BatchHeader)> {
        let bytes = self.bytes.as_slice();
        std::iter::from_fn(move || {
            let header = BatchHeader::decode_trusted(bytes.get(at..)?)?;
            let next = at + header.total_length();
            Some((std::mem::replace(&mut at, next), header))
        })
    }
}

/// Collects whole batches from consecutive pages, without copying them.
pub(crate) struct PageRead {
    pub batches: Vec<StoredBatch>,
    /// The offsets that are still to be read.
    pub offsets: Range<Offset>,
    bytes: usize,
}

impl PageRead {
    pub(crate) fn new(offsets: Range<Offset>, bytes: usize) -> PageRead {
        PageRead { batches: Vec::new(), offsets, bytes }
    }

    /// Adds the wanted batches of `page`. Returns whether the read continues in the next page.
    #[inline]
    pub(crate) fn extend(&mut self, page: &Page) -> bool {
        let PageMeta { header, hints } = &page.bytes.meta;
        if let Some((header, payload_start)) = header.as_deref() {
            return self.push(page, header, 0, *payload_start) && !self.offsets.is_empty();
        }
        let first_at =
            |at: usize| BatchHeader::decode_trusted(page.bytes.as_slice().get(at..)?).map(|header| header.first);
        let is_early_enough = |at: &usize| first_at(*at).is_some_and(|first| first <= self.offsets.start);
        let from = hints.iter().map(|hint| hint.load(Relaxed) as usize).find(is_early_enough).unwrap_or(0);
        for (at, header) in page.headers(from) {
            if self.batches.is_empty() {
                hints[1].store(at as u32, Relaxed);
            }
            if !self.push(page, &header, at, at + HEADER_BYTES) {
                return false;
            }
            hints[0].store((at + header.total_length()) as u32, Relaxed);
            if self.offsets.is_empty() {
                return false;
            }
        }
        true
    }

    /// Returns false if the read ends before this batch.
    #[inline]
    fn push(&mut self, page: &Page, header: &BatchHeader, at: usize, payload_at: usize) -> bool {
        if header.end <= self.offsets.start {
            return true;
        }
        let length = if header.is_mark() { 0 } else { header.payload_bytes as usize };
        if header.first > self.offsets.start
            || header.end > self.offsets.end
            || (length > self.bytes && !self.batches.is_empty())
        {
            return false;
        }
        self.offsets.start = header.end;
        self.bytes = self.bytes.saturating_sub(length);
        if !header.is_mark() {
            let position = page.start.position.plus(at);
            self.batches.push(StoredBatch::kept(
                position,
                *header,
                page.bytes.clone(),
                payload_at..payload_at + length,
            ));
        }
        true
    }
}

/// Free pages by capacity. The allocator would touch several cold chunks for each.
#[derive(Default)]
pub(crate) struct PagePool {
    /// A logical clock for the age of pages: the total bytes that have entered the tail cache.
    pub clock: u64,
    classes: Vec<Vec<Arc<PageBytes>>>,
    bytes: usize,
    bytes_max: usize,
    /// The bytes rejected because the pool was full, since it was last emptied.
    refused: usize,
}

/// The size class for at least `bytes`, and its capacity.
fn class_of(bytes: usize) -> (usize, usize) {
    let shift = bytes.max(HEADER_BYTES).ilog2() - CLASS_BITS;
    let steps = bytes.max(HEADER_BYTES).div_ceil(1 << shift);
    (((shift as usize) << CLASS_BITS) + steps, steps << shift)
}

impl PagePool {
    pub(crate) fn new(bytes_max: usize) -> PagePool {
        PagePool { bytes_max, ..PagePool::default() }
    }

    /// An empty page for at least `bytes`.
    pub(crate) fn take(&mut self, start: Cursor, bytes: usize) -> (Page, PageWriter) {
        let (class, capacity) = class_of(bytes);
        let free = self.classes.get_mut(class).and_then(Vec::pop).inspect(|_| self.bytes -= capacity + OVERHEAD_BYTES);
        if free.is_none() && self.refused > 4 * self.bytes_max {
            *self = PagePool { clock: self.clock, ..PagePool::new(self.bytes_max) }; // It may be full of sizes that no log wants any more.
        }
        let bytes = free.unwrap_or_else(|| Page::new(start, Vec::with_capacity(capacity)).bytes);
        let writer = Appender::reset(bytes, PageMeta::default()).expect("a free page has no other owner");
        (Page { start, closed_at: u64::MAX, bytes: writer.shared().clone() }, writer)
    }

    /// Keeps a page from [`PagePool::take`], unless a reader still has it.
    pub(crate) fn put(&mut self, page: Page) {
        if self.bytes + page.memory() > self.bytes_max {
            self.refused += page.memory();
        } else if Arc::strong_count(&page.bytes) == 1 {
            let (class, _) = class_of(page.bytes.capacity());
            self.classes.resize_with(self.classes.len().max(class + 1), Vec::new);
            self.bytes += page.memory();
            self.classes[class].push(page.bytes);
        }
    }
}
