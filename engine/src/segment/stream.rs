//! A pipelined cursor over a file's bytes.
#![cfg_attr(not(test), deny(clippy::arithmetic_side_effects))]

use super::cache::{Extent, ExtentRead};
use super::pacer::Pace;
use super::source::SegmentSource;
use crate::batch::{ReadBytes, SharedBytes};
use futures_util::FutureExt;
use futures_util::future::{join_all, ready};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use strandline_disk::cooperate::yield_if_due;
use strandline_disk::transfer::{self, Unread};
use strandline_disk::{BLOCK, Disk, DiskError, Position};

/// The size and number of concurrent transfers for a whole file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IoSize {
    pub bytes: usize,
    pub depth: usize,
}

impl IoSize {
    /// Keeps the disk busy.
    pub const FAST: IoSize = IoSize { bytes: 1 << 20, depth: 4 };
    /// Keeps it busy while the caller verifies reads that completed together.
    const SCAN: IoSize = IoSize { depth: 8, ..IoSize::FAST };
    /// Delays a commit by one small transfer at most.
    pub const PACED: IoSize = IoSize::single(128 << 10);

    /// Reads only on demand.
    #[must_use]
    pub const fn single(bytes: usize) -> IoSize {
        IoSize { bytes, depth: 1 }
    }

    /// The transfer size within the limits of this disk's arena.
    pub(crate) fn bytes_on<D: Disk>(self, disk: &D) -> usize {
        self.bytes.min(disk.pool().largest() / 16).next_multiple_of(BLOCK)
    }
}

/// An extent with a reference count of its own. The shard takes a reference for each batch, while callers drop those of
/// earlier reads, so one count for all would keep moving between their cores.
struct Lent(Arc<Extent>);

impl SharedBytes for Lent {
    fn bytes(&self) -> &[u8] {
        self.0.bytes()
    }
}

/// Moving forward is cheap. Moving back before the current extent reads again.
pub(crate) struct ByteStream<D> {
    source: SegmentSource<D>,
    size: IoSize,
    /// Nothing is read from here on.
    end: Position,
    /// Where the caller expects to stop. Reads past it start small and are not pipelined.
    expected_end: Position,
    overrun_bytes: usize,
    /// The file is known to have only zeros from here on.
    zeros_from: Position,
    current: Option<Arc<Lent>>,
    /// Consecutive ranges.
    queue: VecDeque<(Range<Position>, ExtentRead)>,
    /// A range that spans extents.
    joined: Vec<u8>,
    bytes_read: u64,
    unread: Unread,
    pub pacer: Option<Rc<dyn Pace>>,
}

impl<D: Disk> ByteStream<D> {
    pub(crate) fn new(source: SegmentSource<D>, end: Position) -> Self {
        let (current, queue, joined, unread) = Default::default();
        let (size, expected_end) = (IoSize::SCAN, end.min(Position(source.file.length())));
        ByteStream {
            source,
            size,
            end,
            expected_end,
            overrun_bytes: BLOCK,
            zeros_from: end,
            current,
            queue,
            joined,
            bytes_read: 0,
            pacer: None,
            unread,
        }
    }

    pub(crate) fn source(&self) -> &SegmentSource<D> {
        &self.source
    }

    /// The limit, or the end of the file once that was reached.
    pub(crate) fn end(&self) -> Position {
        self.end
    }

    pub(crate) fn set_io_size(&mut self, size: IoSize) {
        self.size = size;
    }

    pub(crate) fn expect_end(&mut self, at: Position) {
        self.expected_end = at.min(self.end).min(self.zeros_from).min(Position(self.source.file.length()));
    }

    /// Finds the preallocated end of a file that is not being written, so that searches and read-ahead leave it out.
    pub(crate) fn skip_unwritten(&mut self) {
        if let Some(zeros_from) = self.source.file.local().and_then(|file| self.source.disk.zeros_from(file)) {
            self.zeros_from = zeros_from;
            self.expect_end(self.expected_end);
        }
    }

    /// Whether a search from `at` on would find only zeros.
    pub(crate) fn has_only_zeros_from(&self, at: Position) -> bool {
        at >= self.zeros_from
    }

    pub(crate) fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    /// The error of the first unreadable block in `range`, among those read so far.
    pub(crate) fn unread_in(&self, range: Range<Position>) -> Option<&DiskError> {
        self.unread.iter().find(|(at, _)| range.contains(at)).map(|(_, error)| error)
    }

    /// Drops everything that was read or requested.
    pub(crate) fn reset(&mut self) {
        self.current = None;
        self.queue.clear();
    }

    /// Reads a range with one round of concurrent requests, and returns its extents. Errors surface when reached.
    pub(crate) async fn preload(&mut self, range: Range<Position>) -> Vec<Arc<Extent>> {
        let (mut at, to, mut spans, mut reads) = (range.start, range.end.min(self.end), Vec::new(), Vec::new());
        while at < to {
            let (end, read) = self.source.start_read(at..to, self.end);
            spans.push(std::mem::replace(&mut at, end)..end);
            reads.push(read);
        }
        let results = join_all(reads).await;
        let extents = results.iter().flatten().cloned().collect();
        self.queue = spans.into_iter().zip(results.into_iter().map(|result| ready(result).boxed_local())).collect();
        (self.size, self.expected_end) = (IoSize::single(self.size.bytes), to);
        extents
    }

    /// The start of `range`, if the current extent has it.
    #[inline]
    pub(crate) fn buffered(&self, range: Range<Position>) -> &[u8] {
        match self.current.as_deref() {
            Some(Lent(extent)) if extent.start() <= range.start => extent.slice(range.start..range.end.min(self.end)),
            _ => &[],
        }
    }

    /// The start of `range`, as far as one extent holds it. Empty only at the end.
    pub(crate) async fn chunk(&mut self, range: Range<Position>) -> Result<&[u8], DiskError> {
        if range.start < range.end.min(self.end) && self.buffered(range.clone()).is_empty() {
            self.load(range.clone()).await?;
        }
        Ok(self.buffered(range))
    }

    /// All of `range`, or less at the end. Copies only if it spans extents.
    pub(crate) async fn slice(&mut self, range: Range<Position>) -> Result<&[u8], DiskError> {
        if self.chunk(range.clone()).await?.len() as u64 == range.end.since(range.start) {
            return Ok(self.buffered(range));
        }
        let mut joined = std::mem::take(&mut self.joined);
        joined.clear();
        joined.reserve(range.end.min(Position(self.source.file.length())).since(range.start) as usize);
        while let chunk @ [_, ..] = self.chunk(range.start.plus(joined.len())..range.end).await? {
            joined.extend_from_slice(chunk);
            yield_if_due();
        }
        self.joined = joined;
        Ok(&self.joined)
    }

    /// `range` as part of shared memory, if the current extent has all of it.
    #[inline]
    pub(crate) fn share_buffered(&self, range: Range<Position>) -> Option<(Arc<dyn SharedBytes>, Range<usize>)> {
        let lent = self.current.as_ref()?;
        let start = lent.0.start();
        if range.start < start || range.end > lent.0.end().min(self.end) {
            return None;
        }
        Some((lent.clone(), range.start.since(start) as usize..range.end.since(start) as usize))
    }

    /// `range` as part of shared memory. `None` if it passes the end.
    pub(crate) async fn share(
        &mut self,
        range: Range<Position>,
    ) -> Result<Option<(Arc<dyn SharedBytes>, Range<usize>)>, DiskError> {
        self.chunk(range.clone()).await?;
        if let Some(shared) = self.share_buffered(range.clone()) {
            return Ok(Some(shared));
        }
        let length = self.slice(range.clone()).await?.len();
        let bytes: Arc<dyn SharedBytes> = Arc::new(ReadBytes::from(std::mem::take(&mut self.joined)));
        Ok((length as u64 == range.end.since(range.start)).then_some((bytes, 0..length)))
    }

    /// Makes the extent with `wanted.start` the current one.
    async fn load(&mut self, wanted: Range<Position>) -> Result<(), DiskError> {
        let (at, piece) = (wanted.start, self.size.bytes_on(&self.source.disk));
        self.current = None; // Before waiting for a buffer, or readers could wait for each other.
        if let Some(pacer) = &self.pacer {
            pacer.next(piece.min(self.end.since(at) as usize)).await;
        }
        while self.queue.pop_front_if(|(span, _)| span.end <= at).is_some() {}
        let (end, read) = match self.queue.pop_front_if(|(span, _)| span.start <= at) {
            Some((span, read)) => (span.end, read),
            None => {
                self.queue.clear();
                if at >= self.expected_end {
                    self.overrun_bytes = self.overrun_bytes.saturating_mul(2).min(piece);
                }
                let to = if at < self.expected_end { self.expected_end } else { at.plus(self.overrun_bytes) };
                let to = to.max(wanted.end).min(at.block_floor(BLOCK).plus(piece)).min(self.end);
                self.source.start_read(at..to, self.end)
            }
        };
        if self.read_ahead(end, piece) {
            transfer::submit().await; // So that the disk works while the caller does.
        }
        let extent = read.await?;
        yield_if_due();
        self.bytes_read = self.bytes_read.saturating_add(extent.end().since(extent.start()));
        self.unread.extend_from_slice(extent.unread());
        if extent.end() < end {
            self.end = self.end.min(extent.end());
        }
        self.current = Some(Arc::new(Lent(extent)));
        Ok(())
    }

    /// Fills the queue after the extent that ends at `from`. Returns whether it started any read.
    fn read_ahead(&mut self, from: Position, piece: usize) -> bool {
        let (mut at, queued) = (self.queue.back().map_or(from, |(span, _)| span.end), self.queue.len());
        while self.queue.len().saturating_add(1) < self.size.depth
            && at < self.expected_end.min(self.end)
            && let Some((end, read)) = self.source.start_read_ahead(at..at.plus(piece).min(self.expected_end), self.end)
        {
            self.queue.push_back((std::mem::replace(&mut at, end)..end, read));
        }
        self.queue.len() > queued
    }
}
