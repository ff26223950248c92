//! The batches of a segment, one after the other, with what does not verify between them.

use super::listed::ListedSegment;
use super::view::{View, ViewError};
use crate::batch::{ReadBytes, StoredBatch};
use crate::format::batch::PAYLOAD_BYTES_MAX;
use crate::format::scan::find_batches;
use crate::id::{Offset, Uid};
use crate::segment::rewrite::NotRewritten;
use crate::segment::survey::read_window;
use crate::segment::walk::{Walk, Walked};
use std::ops::ControlFlow;
use std::sync::Arc;
use strandline_disk::{DiskError, File, Position};

/// How far is read at once in search of the next good batch behind damage, in bytes. The largest batch fits twice.
const WINDOW: usize = 2 * PAYLOAD_BYTES_MAX as usize;

/// An item yielded by [`View::batches`].
#[derive(Clone, Debug)]
pub enum Stretch {
    /// A valid batch.
    Batch(StoredBatch),
    /// The start and end of a byte range that contains no valid batch.
    Damage(Position, Position),
}

impl View {
    /// Passes a segment's batches to `each` until it breaks, starting with the one containing `from`. Skips marks.
    ///
    /// # Errors
    /// [`ViewError`].
    pub fn batches(
        &self,
        segment: &ListedSegment,
        from: Offset,
        mut each: impl FnMut(Stretch) -> ControlFlow<()>,
    ) -> Result<(), ViewError> {
        self.run(async {
            let (file, mut at, end) = self.open_batches(segment, from).await?;
            while at < end {
                let stopped_at = match self.walk(&file, segment.uid, (at, end), from, &mut each).await? {
                    ControlFlow::Break(()) => return Ok(()),
                    ControlFlow::Continue(None) => return Ok(()),
                    ControlFlow::Continue(Some(damaged)) => damaged,
                };
                at = self.next_good(&file, segment.uid, stopped_at, end).await?;
                if each(Stretch::Damage(stopped_at, at)).is_break() {
                    return Ok(());
                }
            }
            Ok(())
        })
    }

    /// Walks on until something does not verify, and says where that is.
    async fn walk(
        &self,
        file: &File,
        uid: Uid,
        (mut at, end): (Position, Position),
        from: Offset,
        each: &mut impl FnMut(Stretch) -> ControlFlow<()>,
    ) -> Result<ControlFlow<(), Option<Position>>, DiskError> {
        let mut walk = Walk::new(self.disk.clone(), file.clone(), uid, (at, end));
        loop {
            let Walked { header, payload } = match walk.next().await {
                Ok(Some(walked)) => walked,
                Ok(None) => return Ok(ControlFlow::Continue(None)),
                Err(NotRewritten::Damaged(position)) => return Ok(ControlFlow::Continue(Some(position))),
                Err(NotRewritten::Disk(error)) => return Err(error),
            };
            let position = at;
            at = at.plus(header.total_length());
            if header.is_mark() || header.end <= from {
                continue;
            }
            let bytes = Arc::new(ReadBytes::from(payload.to_vec()));
            let length = payload.len();
            let batch = StoredBatch::new(position, header, bytes, 0..length);
            if batch.is_some_and(|batch| each(Stretch::Batch(batch)).is_break()) {
                return Ok(ControlFlow::Break(()));
            }
        }
    }

    /// Where the next batch stands that verifies, behind damage at `at`; the end where there is none.
    async fn next_good(&self, file: &File, uid: Uid, at: Position, end: Position) -> Result<Position, DiskError> {
        let mut from = at.plus(1);
        while from < end {
            let to = from.plus(WINDOW).min(end);
            let window = read_window(&self.disk, file, from, to).await?;
            if let Some(found) =
                find_batches(&window, from, uid, PAYLOAD_BYTES_MAX).iter().find(|found| found.payload_ok)
            {
                return Ok(found.position);
            }
            if to == end {
                break;
            }
            // Half of it again, so that no batch is cut by both windows.
            from = from.plus(WINDOW / 2);
        }
        Ok(end)
    }
}
