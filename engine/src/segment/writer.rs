//! Writes a new sealed segment from existing batches. The index, footer and header come last, once the size is known.
#![cfg_attr(not(test), deny(clippy::arithmetic_side_effects))]

use super::index::SegmentIndex;
use super::pacer::Pace;
use super::seal;
use super::stream::IoSize;
use crate::format::batch::{ALIGN, BatchHeader};
use crate::format::segment::{DATA_START, SegmentFooter, SegmentHeader};
use crate::id::{Offset, Uid};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesOrdered, StreamExt};
use std::rc::Rc;
use strandline_disk::{BLOCK, Disk, DiskError, File, Position, files, transfer};

/// Nothing is durable before [`SegmentWriter::finish`].
pub(crate) struct SegmentWriter<D: Disk> {
    disk: D,
    file: File,
    uid: Uid,
    base: Offset,
    index: SegmentIndex,
    /// The bytes that belong at `written`.
    pending: Vec<u8>,
    written: Position,
    size: IoSize,
    writes: FuturesOrdered<LocalBoxFuture<'static, Result<(), DiskError>>>,
    /// The last batch that was added or skipped.
    newest: BatchHeader,
    end_offset: Offset,
    pub pacer: Option<Rc<dyn Pace>>,
    /// The file is allocated up to `allocated`, and grows by `growth_bytes` at a time unless that is 0.
    allocated: Position,
    growth_bytes: usize,
}

impl<D: Disk> SegmentWriter<D> {
    #[must_use]
    pub(crate) fn new(disk: D, file: File, uid: Uid, base: Offset) -> SegmentWriter<D> {
        let (index, pending, writes, newest) = Default::default();
        let (written, size, end_offset) = (DATA_START, IoSize::FAST, base);
        SegmentWriter {
            disk,
            file,
            uid,
            base,
            index,
            pending,
            written,
            size,
            writes,
            newest,
            end_offset,
            pacer: None,
            allocated: Position(0),
            growth_bytes: 0,
        }
    }

    /// Allocates the file in steps of `bytes`, of which the caller has made the first.
    pub(crate) fn grow_in_steps(&mut self, bytes: usize) {
        self.allocated = Position(bytes as u64);
        self.growth_bytes = bytes;
    }

    pub(crate) fn set_io_size(&mut self, size: IoSize) {
        self.size = size;
    }

    /// Where the next batch goes.
    #[must_use]
    pub(crate) fn end(&self) -> Position {
        self.written.plus(self.pending.len())
    }

    /// Whether a segment with this first store time (0 if empty) may follow. Times never go backwards within a file.
    #[must_use]
    pub(crate) fn may_be_followed_by(&self, first_store_time_ms: u64) -> bool {
        first_store_time_ms == 0 || first_store_time_ms >= self.index.store_times_ms().1
    }

    /// Leaves a batch out. An offset gap will cover its offsets.
    pub(crate) fn skip(&mut self, batch: &BatchHeader) {
        self.newest = *batch;
    }

    /// Adds a batch. Errors are those of earlier writes.
    pub(crate) async fn push(&mut self, batch: &BatchHeader, payload: &[u8]) -> Result<(), DiskError> {
        self.fill_gap(batch.first);
        self.index.note(self.end(), batch);
        (self.end_offset, self.newest) = (batch.end, *batch);
        self.encode(batch, payload);
        self.flush(self.size.bytes_on(&self.disk)).await
    }

    fn fill_gap(&mut self, until: Offset) {
        if self.end_offset < until {
            self.encode(&BatchHeader::gap(self.end_offset, until, &self.newest), &[]);
            self.end_offset = until;
        }
    }

    fn encode(&mut self, batch: &BatchHeader, payload: &[u8]) {
        let header = batch.encode(self.uid, self.end());
        self.pending.extend_from_slice(&header);
        self.pending.extend_from_slice(payload);
        self.pending.resize(self.pending.len().next_multiple_of(ALIGN), 0);
    }

    /// Ends the segment at `end`, seals it and syncs the file, but not its directory. Without `size` it is as small as
    /// possible. `header` makes the header block for a size.
    pub(crate) async fn finish(
        mut self,
        (end, sealed_at_ms): (Offset, u64),
        size: Option<u64>,
        header: impl FnOnce(u64) -> SegmentHeader,
    ) -> Result<(SegmentFooter, u64), DiskError> {
        self.fill_gap(end);
        let data_end = self.end();
        self.pending.resize(self.pending.len().next_multiple_of(BLOCK), 0);
        self.flush(BLOCK).await?;
        while self.writes.next().await.transpose()?.is_some() {}
        let size = size.unwrap_or(seal::fitting_size(data_end, self.index.rebuilt_entries_max()));
        let footer = seal::footer(self.uid, self.base..end, (&self.index, data_end), sealed_at_ms);
        seal::write(&self.disk, (&self.file, size), &self.index, footer, false).await?;
        let buffer = transfer::buffer_of(&self.disk, &header(size).encode()).await;
        transfer::write(&self.disk, &self.file, buffer, Position(0), false).await.1?;
        transfer::truncate(&self.disk, &self.file, size).await?;
        // Durable before the manifest refers to the file. Nothing reads it until then, so one sync is enough.
        transfer::sync(&self.disk, &self.file).await?;
        Ok((footer, size))
    }

    /// Starts writes while at least `least` bytes are pending.
    async fn flush(&mut self, least: usize) -> Result<(), DiskError> {
        let (piece, mut done) = (self.size.bytes_on(&self.disk), 0_usize);
        while let Some(bytes) = self.pending.get(done..).filter(|rest| rest.len() >= least) {
            let whole = bytes.len().saturating_sub(bytes.len() % BLOCK).min(piece);
            if let Some(pacer) = &self.pacer {
                pacer.next(whole).await;
            }
            if self.growth_bytes > 0 && self.written.plus(done).plus(whole) > self.allocated {
                self.allocated = self.allocated.plus(self.growth_bytes);
                match files::allocate(&self.disk, &self.file, self.allocated.0).await {
                    // What is left to write may still fit.
                    Err(error) if error.is_full() => self.growth_bytes = 0,
                    result => result?,
                }
            }
            let buffer = transfer::buffer_of(&self.disk, bytes.get(..whole).unwrap_or_default()).await;
            let (disk, file, at) = (self.disk.clone(), self.file.clone(), self.written.plus(done));
            let write = transfer::begin(async move { transfer::write(&disk, &file, buffer, at, false).await.1 });
            self.writes.push_back(Box::pin(write));
            while self.writes.len() >= self.size.depth {
                self.writes.next().await.transpose()?;
            }
            done = done.saturating_add(whole);
        }
        self.pending.drain(..done.min(self.pending.len()));
        self.written = self.written.plus(done);
        Ok(())
    }
}
