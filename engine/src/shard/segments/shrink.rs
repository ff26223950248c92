//! Frees the unused space of segments that were sealed far from full: one at a time, unless a snapshot waits for them.

use super::{BACKGROUND_RETRY, SegmentCompletion, Segments};
use crate::error::OperationError;
use crate::format::manifest::Edit;
use crate::id::Seq;
use crate::segment::closed::Closed;
use crate::segment::source::{SegmentSource, open_to_truncate};
use crate::segment::{index, seal};
use crate::shard::context::Env;
use crate::shard::context::timers::Timer;
use crate::shard::core::Core;
use crate::shard::protocol::{LogNumber, OperationResult};
use strandline_disk::{Disk, File, files};

#[derive(Clone, Copy)]
pub(crate) struct Shrink {
    pub number: LogNumber,
    pub seq: Seq,
    pub size: u64,
}

impl Segments {
    /// The segment of this log that is being shrunk. Its file must not be released, replaced or linked meanwhile.
    pub(crate) fn shrinking(&self, number: LogNumber) -> Option<Seq> {
        self.shrinking.iter().find(|shrink| shrink.number == number).map(|shrink| shrink.seq)
    }

    pub(crate) fn cancel_shrinks(&mut self, number: LogNumber, is_cancelled: impl Fn(Seq) -> bool) {
        self.shrink_queue.retain(|shrink| shrink.number != number || !is_cancelled(shrink.seq));
    }

    /// Starts a log's next shrink beside those of other logs, with which it shares flushes. Returns whether one runs.
    pub(crate) fn drain_shrinks<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber) -> bool {
        while self.shrinking(number).is_none() {
            if !self.start_shrink(core, |_, shrink| shrink.number == number) {
                return false;
            }
        }
        true
    }

    pub(super) fn shrink_next<D: Disk>(&mut self, core: &mut Core<D>) {
        while self.shrinking.is_empty() {
            if !self.start_shrink(core, |core, shrink| !core.logs[shrink.number].gate.is_exclusive()) {
                return;
            }
        }
    }

    /// Takes the first queued shrink that `is_due`, and starts it unless it is obsolete. Returns whether there was one.
    fn start_shrink<D: Disk>(&mut self, core: &mut Core<D>, is_due: impl Fn(&Core<D>, &Shrink) -> bool) -> bool {
        let index = self.shrink_queue.iter().position(|shrink| is_due(core, shrink)).filter(|_| !core.cx.is_closing());
        let Some(shrink) = index.and_then(|index| self.shrink_queue.remove(index)) else { return false };
        let log = &core.logs[shrink.number];
        if let Some(closed) = log.segments.get(shrink.seq).filter(|closed| closed.sealed && !log.health.is_failed()) {
            let env = core.cx.env();
            let closed = closed.unopened();
            self.shrinking.push(shrink);
            self.spawn(core, shrink.number, async move {
                SegmentCompletion::Shrunk(shrink, move_footer(&env, &closed, shrink.size).await)
            });
        }
        true
    }

    pub(super) fn complete_shrink<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        shrink: Shrink,
        result: OperationResult<(File, u64)>,
    ) {
        let Shrink { number, seq, size } = shrink;
        match result {
            Ok((file, old_size)) => {
                if let Some(closed) = core.logs[number].segments.get_mut(seq) {
                    (closed.size, closed.loaded) = (size, None);
                }
                let disk = core.cx.disk.clone();
                core.cx.spawn(&self.mailbox, async move {
                    (number, SegmentCompletion::Truncated(files::shrink(&disk, &file, old_size, size).await))
                });
            }
            // Not retried if an operation would have to wait for it.
            Err(error @ OperationError::TooManyOpen { .. }) if !core.logs[number].gate.has_waiting() => {
                tracing::warn!(%error, "cannot shrink segment; will retry");
                self.shrink_queue.push_back(shrink);
                self.stop_shrinking(core, number);
                core.cx.set_timer(number, Timer::Retry, BACKGROUND_RETRY);
            }
            Err(error) => self.finish_shrink(core, number, Err(error)),
        }
    }

    pub(super) fn finish_shrink<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        number: LogNumber,
        result: OperationResult<()>,
    ) {
        core.fail_on_flush_error(&result.inspect_err(|error| tracing::warn!(%error, "cannot shrink segment")));
        self.stop_shrinking(core, number);
        self.shrink_next(core);
    }

    fn stop_shrinking<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber) {
        self.shrinking.retain(|shrink| shrink.number != number);
        core.logs.wake_operations(number);
        self.release_trimmed(core, number);
    }
}

/// Makes the segment valid at `size`. Returns its file and its allocated size.
async fn move_footer<D: Disk>(env: &Env<D>, closed: &Closed, size: u64) -> OperationResult<(File, u64)> {
    let permit = env.descriptors.reserve(2).await?;
    let file = open_to_truncate(&env.disk, &closed.id, closed.generation, closed.uid).await?;
    drop(permit);
    // The old index and footer stay, so the file is valid at both sizes.
    let loaded = closed.load_from(SegmentSource::new(&env.disk, &file), index::entries_max(0)).await?;
    seal::write(&env.disk, (&file, size), &loaded.index, closed.footer(&loaded, closed.sealed_at_ms), true).await?;
    // Durable before the file is truncated: the manifest says where the footer is.
    env.edits.submit(vec![Edit::Shrunk { segment: closed.id.clone(), size }]).await?;
    // The rest is a hole, which the first step cuts off.
    Ok((file, closed.allocated.max(size + 1)))
}
