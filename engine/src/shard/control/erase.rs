//! For `erase_within` or a lowered size limit, rewrites the segment that contains a log's start without its trimmed
//! batches. It goes through the same operations as a compaction.

use super::Control;
use super::runner::Reply;
use crate::batch::StoredRecord;
use crate::error::OperationError;
use crate::format::batch::BatchHeader;
use crate::id::{Offset, SegmentId};
use crate::pending::pair;
use crate::removal::workers::compactor::{CompactRequest, Compacted, CompactionTask};
use crate::segment::filter::CompactionFilter;
use crate::segment::group::Basis;
use crate::shard::context::Env;
use crate::shard::core::Core;
use crate::shard::protocol::{Class, Command, LogNumber, Operation, OperationResult};
use crate::shard::segments::Segments;
use crate::shard::segments::release::schedule_erasure;
use antidote::Mutex;
use std::sync::Arc;
use strandline_disk::Disk;

/// A log, and the offset below which it is now erased.
pub(crate) type Erased = (LogNumber, OperationResult<Offset>);

struct KeepAll;

impl CompactionFilter for KeepAll {
    fn begin(&mut self, _: &BatchHeader, _: bool) {}

    fn keeps(&mut self, _: &StoredRecord<'_>) -> bool {
        true
    }
}

impl Control {
    pub(crate) fn erase_trimmed<D: Disk>(&mut self, core: &mut Core<D>, segments: &Segments, number: LogNumber) {
        let log = &core.logs[number];
        if log.segments.closed().front().is_some_and(|oldest| oldest.end <= log.meta.start()) && !core.cx.is_closing() {
            // A pin or an error has kept a whole segment.
            segments.release_trimmed(core, number);
            schedule_erasure(core, number);
        }
        let (log, env) = (&core.logs[number], core.cx.env());
        let (start, closed) = (log.meta.start(), log.segments.closed());
        let sealed =
            closed.iter().find(|closed| closed.end > start || !closed.sealed).map(|closed| (&closed.id, closed.base));
        let oldest = sealed.or(log.segments.active().map(|active| (&active.id, active.base)));
        let Some((segment, _)) = oldest.filter(|(_, base)| *base < start) else { return };
        if core.cx.is_closing() || !self.erasing.insert(number) {
            return;
        }
        let is_active = log.segments.is_active(segment.seq) || log.segments.is_idle(segment.seq);
        let (segment, basis) = (segment.clone(), Basis { epoch: log.meta.epoch(), to: start });
        core.cx.spawn(&self.erased, async move { (number, rewrite(&env, number, (segment, is_active), basis).await) });
    }

    /// Such a log keeps its number, since the rewrite sends operations without holding a handle.
    pub(crate) fn is_erasing(&self, number: LogNumber) -> bool {
        self.erasing.contains(&number)
    }

    pub(crate) fn erasure_completion(&self) -> Option<Erased> {
        self.erased.take()
    }

    pub(crate) fn complete_erasure<D: Disk>(&mut self, core: &mut Core<D>, (number, result): Erased) {
        self.erasing.remove(&number);
        match result {
            _ if core.cx.is_closing() || core.logs[number].meta.is_deleted() => return,
            Ok(below) if below >= core.logs[number].meta.start() => return,
            Ok(_) => {}
            Err(error) => {
                if let OperationError::Damaged { segment, .. } = &error {
                    core.cx.common.damaged_files.add(segment);
                }
                tracing::warn!(log = %core.logs[number].id, %error, "cannot erase trimmed records")
            }
        }
        schedule_erasure(core, number);
    }
}

async fn request<D, T>(
    env: &Env<D>,
    log: LogNumber,
    operation: impl FnOnce(Reply<T>) -> Operation,
) -> OperationResult<T> {
    let (reply, response) = pair();
    env.queue.push(Command::Operation {
        log,
        admitted: env.queue.try_admit(Class::Maintenance)?,
        operation: operation(reply),
    });
    response.await
}

/// Returns offset 0 if the segment is pinned or has changed.
async fn rewrite<D: Disk>(
    env: &Env<D>,
    log: LogNumber,
    (segment, is_active): (SegmentId, bool),
    basis: Basis,
) -> OperationResult<Offset> {
    if is_active {
        request(env, log, |reply| Operation::Seal { at: None, reply }).await?;
    }
    let Some(group) = request(env, log, |reply| Operation::Group { seqs: vec![segment.seq], basis, reply }).await?
    else {
        return Ok(Offset(0));
    };
    let ((reply, response), filter) = (pair(), Arc::new(Mutex::new(KeepAll)));
    // It is read and written.
    env.common.services.scheduler.note_erasure(2 * group.bytes, env.disk.now().boot_ns);
    let wanted = CompactionTask::Erase(group.clone(), basis.to);
    env.common.services.erasures.put([CompactRequest { wanted, filter, layout: None, stops: Arc::default(), reply }]);
    let written = match response.await? {
        Compacted::Written(written) => written,
        Compacted::FilterCounts(_) => return Ok(basis.to),
        Compacted::Stopped => return Err(OperationError::Closed),
    };
    // The swap rejects the file if a flush failed while it was written, so all of those must be known.
    env.flushes.wait().await;
    let swapped = request(env, log, |reply| Operation::Swap { group, written, reply }).await?;
    Ok(swapped.map_or(Offset(0), |_| basis.to))
}
