//! Writes a checkpoint into the manifest's unused region, in the background. It takes effect only later, when the
//! region's header is written.

use super::copies::Copies;
use super::flush_watch::FlushWatch;
use super::page::Page;
use super::state::State;
use crate::id::StoreId;
use crate::scheduler::{Class, Scheduler};
use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use strandline_disk::files;
use strandline_disk::{BLOCK, Disk, DiskError, File, Position, transfer};

const PIECE_BYTES: usize = 128 << 10;
const PACED_PIECE_BYTES: usize = 16 << 10;
/// With buffered I/O, a sync after this many bytes bounds how long a concurrent commit can be delayed.
const SYNC_BYTES: u64 = 4 << 20;
const ATTEMPTS_MAX: usize = 16;

pub(super) struct CheckpointWriter<D> {
    pub disk: D,
    pub scheduler: Arc<Scheduler>,
    /// Set while edits wait for the checkpoint.
    pub is_urgent: Rc<Cell<bool>>,
    /// The free space that a growth must leave.
    pub free_min: u64,
    /// Whether to zero the rest of the region, which has unwritten blocks.
    pub fills_region: bool,
}

impl<D: Disk> CheckpointWriter<D> {
    /// Doubles both files, so that the new space becomes the second region, which odd sequences use. `None` if they
    /// cannot be extended.
    pub(crate) async fn double(&self, watch: &impl FlushWatch, copies: &Copies) -> Result<Option<Copies>, DiskError> {
        let bytes = 2 * copies.region_bytes();
        let needed = self.free_min.saturating_add(2 * bytes);
        if self.free_min > 0 && self.disk.space().is_ok_and(|space| space.free < needed) {
            tracing::warn!("cannot grow the manifest: the disk is almost full");
            return Ok(None);
        }
        match repeat_after_failed_flush(watch, async || self.extend(copies, bytes).await).await {
            Ok(()) => Ok(Some(Copies::new(copies.files().clone(), bytes))),
            Err(error) if error.is_failed_flush() => Err(error),
            Err(error) => {
                tracing::warn!(%error, "cannot grow the manifest");
                for file in copies.files().iter().filter(|_| error.is_without_room()) {
                    let _ = transfer::truncate(&self.disk, file, bytes).await;
                }
                Ok(None)
            }
        }
    }

    /// The new space is zeroed, so that edits need no new blocks and find no frames of an earlier attempt.
    async fn extend(&self, copies: &Copies, bytes: u64) -> Result<(), DiskError> {
        for file in copies.files() {
            // One copy at a time, so that a power cut cannot empty both.
            files::grow_durably(&self.disk, &file.allocated_up_to(bytes), 2 * bytes).await?;
        }
        self.write_zeros(copies, Position(bytes)..Position(2 * bytes)).await
    }

    /// Zeroes what `page` leaves of its region, unless the disk is almost full. In a sparse copy, the zeros would take the
    /// space that later edits need.
    async fn fill_region(&self, copies: &Copies, page: &Page) -> Result<(), DiskError> {
        let needed = self.free_min.saturating_add(4 * copies.region_bytes());
        if self.disk.space().is_ok_and(|space| space.free < needed) {
            return Ok(());
        }
        let start = copies.region(page.sequence);
        let rest = start.plus(page.end().block_ceiling(BLOCK).0 as usize)..start.plus(copies.region_bytes() as usize);
        match self.write_zeros(copies, rest).await {
            Err(error) if error.is_without_room() && !error.is_failed_flush() => Ok(()),
            result => result,
        }
    }

    async fn write_zeros(&self, copies: &Copies, range: Range<Position>) -> Result<(), DiskError> {
        let mut at = range.start;
        while at < range.end {
            let zeros = vec![0; self.piece_bytes().min(range.end.since(at) as usize)];
            self.write_piece(copies.files(), at, &zeros, at.plus(zeros.len()) == range.end).await?;
            at = at.plus(zeros.len());
        }
        Ok(())
    }

    /// Makes the frames of `state` durable in the region of `sequence`, and returns the page to continue with.
    pub(crate) async fn write(
        &self,
        watch: &impl FlushWatch,
        copies: &Copies,
        (store, sequence): (StoreId, u64),
        state: &State,
    ) -> Result<Page, DiskError> {
        repeat_after_failed_flush(watch, async || {
            let (mut page, mut edits) = (Page::new(store, sequence), state.edits().peekable());
            // Durable before the rest: the next open recognizes an abandoned checkpoint by its first frame.
            page.fill(&mut edits, 1);
            copies.write_frames(&self.disk, watch, sequence, &page.take()).await?;
            while edits.peek().is_some() {
                page.fill(&mut edits, self.piece_bytes());
                let (at, bytes) = page.take();
                self.write_piece(
                    copies.files(),
                    copies.region(sequence).plus(at.0 as usize),
                    &bytes,
                    edits.peek().is_none(),
                )
                .await?;
            }
            if self.fills_region {
                self.fill_region(copies, &page).await?;
            }
            Ok(page)
        })
        .await
    }

    fn piece_bytes(&self) -> usize {
        if self.scheduler.is_busy(self.disk.now().boot_ns) && !self.is_urgent.get() {
            PACED_PIECE_BYTES
        } else {
            PIECE_BYTES
        }
    }

    async fn write_piece(&self, files: &[File], at: Position, bytes: &[u8], is_last: bool) -> Result<(), DiskError> {
        for file in files {
            let _permit =
                self.scheduler.admit(&self.disk, Class::Metadata, bytes.len() as u64, || self.is_urgent.get()).await;
            let buffer = transfer::buffer_of(&self.disk, bytes).await;
            transfer::write(&self.disk, file, buffer, at, false).await.1?;
            if is_last || at.0 / SYNC_BYTES != at.plus(bytes.len()).0 / SYNC_BYTES {
                // The region header implies that all these frames are durable.
                transfer::sync(&self.disk, file).await?;
            }
        }
        Ok(())
    }
}

/// Another file's failed flush may have dropped what `write` wrote.
async fn repeat_after_failed_flush<T>(
    watch: &impl FlushWatch,
    write: impl AsyncFn() -> Result<T, DiskError>,
) -> Result<T, DiskError> {
    let mut attempts = 1..ATTEMPTS_MAX;
    loop {
        let (seen, written) = (watch.failures(), write().await?);
        match watch.failure_since(seen).await {
            None => return Ok(written),
            Some(error) if attempts.next().is_none() => return Err(error),
            Some(_) => {}
        }
    }
}
