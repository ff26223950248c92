//! Output: the file of a sealed segment that is written anew. Batches go in as they were, bound to the new file; index, footer and header come
//! last, when it is known how large it became.
#![cfg_attr(not(test), deny(clippy::arithmetic_side_effects))]

use super::seal;
use super::stride::Stride;
use crate::format::batch::{ALIGN, BatchHeader};
use crate::format::index::{INDEX_ENTRY_BYTES, Index};
use crate::format::segment::{DATA_START, SegmentFooter, SegmentHeader};
use crate::id::{Offset, Uid};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesOrdered, StreamExt};
use strandline_disk::{BLOCK, Disk, DiskError, File, Position, transfer};

/// A file in the making. Nothing of it is durable before it is finished.
pub struct Output<D: Disk> {
    disk: D,
    file: File,
    uid: Uid,
    base: Offset,
    index: Index,
    store_times_ms: (u64, u64),
    /// What is not written yet, and where it goes.
    laid: Vec<u8>,
    written: Position,
    stride: Stride,
    writes: FuturesOrdered<LocalBoxFuture<'static, Result<(), DiskError>>>,
    /// The last batch that was taken or left out.
    newest: BatchHeader,
    /// One past the last offset that was taken.
    last: Offset,
}

impl<D: Disk> std::fmt::Debug for Output<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Output({} to {})", self.uid, self.end())
    }
}

impl<D: Disk> Output<D> {
    /// An empty one, of a segment that begins at `base`. It is written as fast as the disk goes.
    #[must_use]
    pub fn new(disk: D, file: File, uid: Uid, base: Offset) -> Output<D> {
        Output {
            disk,
            file,
            uid,
            base,
            index: Index::new(),
            store_times_ms: (0, 0),
            laid: Vec::new(),
            written: DATA_START,
            stride: Stride::LONG,
            writes: FuturesOrdered::new(),
            newest: BatchHeader::default(),
            last: base,
        }
    }

    /// Changes the size and depth of further I/O.
    pub fn set_stride(&mut self, stride: Stride) {
        self.stride = stride;
    }

    /// Where the next batch goes.
    #[must_use]
    pub fn end(&self) -> Position {
        self.written.plus(self.laid.len())
    }

    /// Whether a segment whose first batch has this store time (wall ms, 0 without one) may follow: times do not go backwards within a file.
    #[must_use]
    pub fn may_be_followed_by(&self, first_store_time_ms: u64) -> bool {
        first_store_time_ms == 0 || first_store_time_ms >= self.store_times_ms.1
    }

    /// This batch is left out: a gap stands for its offsets.
    pub fn leave_out(&mut self, batch: &BatchHeader) {
        self.newest = *batch;
    }

    /// Takes a batch, behind those before it.
    ///
    /// # Errors
    /// What the disk answered to what was laid before.
    pub async fn take(&mut self, batch: &BatchHeader, payload: &[u8]) -> Result<(), DiskError> {
        self.go_on_to(batch.first);
        self.index.note(self.end(), batch);
        if self.store_times_ms.0 == 0 {
            self.store_times_ms.0 = batch.store_time_ms;
        }
        (self.store_times_ms.1, self.last, self.newest) = (batch.store_time_ms, batch.end, *batch);
        self.lay(batch, payload);
        self.write(self.stride.piece_on(&self.disk)).await
    }

    /// Has the chain of batches reach `offset`, so that it says that nothing else is missing.
    fn go_on_to(&mut self, offset: Offset) {
        if self.last < offset {
            self.lay(&BatchHeader::gap(self.last, offset, &self.newest), &[]);
            self.last = offset;
        }
    }

    fn lay(&mut self, batch: &BatchHeader, payload: &[u8]) {
        let header = batch.encode(self.uid, self.end());
        self.laid.extend_from_slice(&header);
        self.laid.extend_from_slice(payload);
        self.laid.resize(self.laid.len().next_multiple_of(ALIGN), 0);
    }

    /// Ends the segment at `end` and seals it: all of it is durable then, but for its name. `header` gives the header block of a file of so
    /// many bytes: those asked for, or as many as it takes.
    ///
    /// # Errors
    /// What the disk answered.
    pub async fn finish(
        mut self,
        (end, sealed_at_ms): (Offset, u64),
        size: Option<u64>,
        header: impl FnOnce(u64) -> SegmentHeader,
    ) -> Result<(SegmentFooter, u64), DiskError> {
        self.go_on_to(end);
        let data_end = self.end();
        self.laid.resize(self.laid.len().next_multiple_of(BLOCK), 0);
        self.write(BLOCK).await?;
        while let Some(written) = self.writes.next().await {
            written?;
        }
        let index_bytes = self.index.entries().len().saturating_mul(INDEX_ENTRY_BYTES).next_multiple_of(BLOCK);
        let fitting = data_end.block_ceiling(BLOCK).plus(index_bytes).plus(BLOCK).0;
        let size = size.unwrap_or(fitting);
        let footer = SegmentFooter {
            uid: self.uid,
            base: self.base,
            end,
            data_end,
            first_store_time_ms: self.store_times_ms.0,
            last_store_time_ms: self.store_times_ms.1,
            client_time_max_ms: self.index.client_time_max_ms(),
            sealed_at_ms,
            index_at: Position(0),
            index_entries: 0,
            index_crc: 0,
        };
        seal::write(&self.disk, (&self.file, size), &self.index, footer, false).await?;
        let buffer = transfer::buffer_of(&self.disk, &header(size).encode()).await;
        transfer::write(&self.disk, &self.file, buffer, Position(0), false).await.1?;
        // More may have been allocated. All that was written, the length and the extents have to be durable when the manifest knows it. Until then
        // nobody reads the file, so that one sync does for all.
        transfer::truncate(&self.disk, &self.file, size).await?;
        transfer::sync(&self.disk, &self.file).await?;
        Ok((footer, size))
    }

    /// Has what is laid written, piece by piece, for as long as so much of it is left; at least a block.
    async fn write(&mut self, least: usize) -> Result<(), DiskError> {
        let (piece, mut done) = (self.stride.piece_on(&self.disk), 0_usize);
        while let Some(bytes) = self.laid.get(done..).filter(|rest| rest.len() >= least) {
            let whole = bytes.len().saturating_sub(bytes.len() % BLOCK).min(piece);
            while self.writes.len() >= self.stride.ahead {
                self.writes.next().await.transpose()?;
            }
            let buffer = transfer::buffer_of(&self.disk, bytes.get(..whole).unwrap_or_default()).await;
            let (disk, file, at) = (self.disk.clone(), self.file.clone(), self.written.plus(done));
            let write = transfer::begin(async move { transfer::write(&disk, &file, buffer, at, false).await.1 });
            self.writes.push_back(Box::pin(write));
            done = done.saturating_add(whole);
        }
        if done > 0 {
            self.laid.drain(..done.min(self.laid.len()));
        }
        self.written = self.written.plus(done);
        Ok(())
    }
}
