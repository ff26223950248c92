//! Starts one operation on one log, and dispatches its completion.

use super::compact::{Swap, clamp_progress};
use super::edit::Change;
use super::inspect::{log_info, scrub_target, segment_bytes};
use super::quarantine::Quarantine;
use super::repair::RepairDone;
use super::truncate::{AfterTruncation, TruncationDone};
use super::{Control, Parts};
use crate::error::OperationError;
use crate::format::manifest::Edit;
use crate::id::{Offset, Seq};
use crate::log::Log;
use crate::manifest::ManifestError;
use crate::outlined::boxed;
use crate::pending::Answer;
use crate::shard::core::Core;
use crate::shard::protocol::{Admitted, Linked, LogNumber, Operation, OperationResult, Uploaded, Verified};
use crate::shard::reader::ShardReader;
use crate::shard::segments::Segments;
use std::future::Future;
use strandline_disk::Disk;

pub(crate) type Reply<T> = Answer<OperationResult<T>>;

/// What an operation's task holds up.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Blocks {
    AppendsAndOperations,
    Operations,
    Nothing,
}

pub(crate) enum Outcome {
    Edited(Change, OperationResult<()>),
    Truncated(TruncationDone),
    Replica(OperationResult<Edit>, super::replica::ReplicaReply),
    Verified(OperationResult<Verified>, Reply<Verified>),
    Reindexed(Seq, OperationResult<()>, Reply<()>),
    Swapped(Swap, Result<(), ManifestError>),
    Repaired(RepairDone),
    Linked(OperationResult<Linked>, Reply<Linked>),
    Quarantined(Quarantine, OperationResult<()>),
    Evicted(OperationResult<Vec<Uploaded>>, Reply<usize>),
}

pub(crate) struct ControlCompletion {
    pub(super) number: LogNumber,
    blocked: Blocks,
    outcome: Box<Outcome>,
}

/// An operation's access to its log and to the other components.
pub(crate) struct Runner<'a, D> {
    pub control: &'a mut Control,
    pub core: &'a mut Core<D>,
    pub segments: &'a mut Segments,
    pub reader: &'a mut ShardReader,
    pub number: LogNumber,
}

impl<'a, D: Disk> Runner<'a, D> {
    pub(crate) fn new(
        control: &'a mut Control,
        Parts { core, segments, reader, .. }: &'a mut Parts<'_, D>,
        number: LogNumber,
    ) -> Self {
        Runner { control, core, segments, reader, number }
    }

    pub(crate) fn log(&self) -> &Log<Admitted> {
        &self.core.logs[self.number]
    }

    pub(crate) fn log_mut(&mut self) -> &mut Log<Admitted> {
        &mut self.core.logs[self.number]
    }

    pub(crate) fn invalidate_caches(&mut self, end: Option<Offset>) {
        self.log().shared.invalidate(end);
    }

    pub(crate) fn spawn(&mut self, blocked: Blocks, task: impl Future<Output = Outcome> + 'static) {
        let number = self.number;
        let task = futures_util::FutureExt::map(boxed(task), move |outcome| ControlCompletion {
            number,
            blocked,
            outcome: Box::new(outcome),
        });
        match blocked {
            Blocks::Operations => {
                self.log_mut().gate.set_background_operation(true);
                return self.core.spawn_background(number, &self.control.mailbox, task);
            }
            Blocks::AppendsAndOperations => self.log_mut().gate.set_exclusive(true),
            Blocks::Nothing => {}
        }
        self.core.cx.spawn(&self.control.mailbox, task);
    }

    pub(crate) fn start(&mut self, operation: Operation) {
        let log = self.log();
        if log.meta.is_deleted() {
            return match operation {
                Operation::Delete { reply } => reply.give(Ok(())),
                operation => operation.refuse(OperationError::NoSuchLog { log: log.id.clone() }),
            };
        }
        let is_allowed = operation.runs_on_failed_log() || (log.health.is_resumable() && operation.frees_space());
        if let Some(failure) = log.health.failure().filter(|_| !is_allowed) {
            return operation
                .refuse(OperationError::LogFailed { log: log.id.clone(), failure: Box::new(failure.clone()) });
        }
        if operation.truncates() && log.shared.access.is_leading.load(std::sync::atomic::Ordering::SeqCst) {
            let newest = log.segments.active().map(|active| &active.id).or(log
                .segments
                .closed()
                .back()
                .map(|closed| &closed.id));
            let segment =
                newest.cloned().unwrap_or_else(|| log.segment_id(crate::id::Seq::new(0).expect("a valid number")));
            let reason = "a leader cannot be truncated, since its replicas would keep the records".into();
            return operation.refuse(OperationError::Host { segment, reason });
        }
        match operation {
            // Batches accepted after the fence are not staged, and do not count.
            Operation::Fence { until, reply } => {
                self.edit(Change::Fence(until.unwrap_or_default().max(log.appends.staged_end()), reply))
            }
            Operation::Unfence { reply } => self.edit(Change::Unfence(reply)),
            Operation::Seal { at: None, reply } => self.segments.seal_newest(self.core, self.number, 0, reply),
            Operation::Seal { at: Some(end), reply } => self.truncate(end, AfterTruncation::Seal(reply)),
            Operation::Truncate { end, reply } => self.truncate(end, AfterTruncation::Respond(reply)),
            Operation::Reset { start, epoch, reply } => self.reset(start, epoch, reply),
            Operation::Replica { change, reply } => self.change_replica(change, reply),
            Operation::Trim { start, reply } => self.trim(start, reply),
            Operation::Shorten { start, reply } => self.shorten(start, reply),
            Operation::ExpireRecords { start, epoch, reply } => self.expire_records(start, epoch, reply),
            Operation::DeleteSegment { seq, end, reply } => self.delete_segment(seq, end, reply),
            Operation::Quarantine { seq, uid, hold_until_ms, reply } => {
                self.quarantine(seq, uid, hold_until_ms.max(1), reply)
            }
            Operation::RestampSeal { seq, reply } => self.restamp(seq, reply),
            Operation::Backdate { ages, reply } => self.backdate(&ages, reply),
            Operation::KeepCleaned { cleaned, reply } => {
                self.edit(Change::Cleaned(clamp_progress(log, cleaned), reply))
            }
            Operation::Delete { reply } => {
                self.log_mut().meta.is_being_deleted = true;
                self.edit(Change::Delete(reply));
            }
            Operation::Stats { reply } => reply.give(Ok(log_info(log, &self.core.cx.config))),
            Operation::SegmentBytes { reply } => reply.give(Ok(segment_bytes(log, &self.core.cx.config))),
            Operation::Group { seqs, basis, reply } => reply.give(Ok(self.group(&seqs, basis))),
            Operation::Swap { group, written, reply } => self.swap(&group, *written, reply),
            Operation::Target { seq, reply } => reply.give(scrub_target(log, seq)),
            Operation::Verify { seq, reply } => self.verify(seq, reply),
            Operation::RebuildIndex { seq, reply } => self.rebuild_index(seq, reply),
            Operation::Repair { seq, loss, predecessors, reply } => self.repair(seq, loss, *predecessors, reply),
            Operation::Link { snapshot, earlier, reply } => self.link(snapshot, earlier, reply),
            Operation::Evict { segments, reply } => self.evict(segments, reply),
        }
    }

    pub(crate) fn complete(&mut self, ControlCompletion { blocked, outcome, .. }: ControlCompletion) {
        match blocked {
            Blocks::AppendsAndOperations => self.log_mut().gate.set_exclusive(false),
            Blocks::Operations => self.log_mut().gate.set_background_operation(false),
            Blocks::Nothing => {}
        }
        match *outcome {
            Outcome::Edited(change, Ok(())) => self.apply(change),
            Outcome::Edited(change, Err(error)) => self.abort(change, error),
            Outcome::Replica(result, reply) => self.complete_replica(result, reply),
            Outcome::Truncated(done) => self.complete_truncation(done),
            Outcome::Verified(result, reply) => reply.give(result),
            Outcome::Reindexed(seq, result, reply) => {
                self.core.fail_on_flush_error(&result);
                if let (Ok(()), Some(closed)) = (&result, self.log_mut().segments.get_mut(seq)) {
                    closed.loaded = None;
                }
                reply.give(result);
            }
            Outcome::Swapped(swap, result) => self.complete_swap(swap, result),
            Outcome::Evicted(result, reply) => self.complete_eviction(result, reply),
            Outcome::Repaired(done) => self.complete_repair(done),
            Outcome::Linked(result, reply) => {
                self.log_mut().gate.set_linking(false);
                self.core.fail_on_flush_error(&result);
                reply.give(result);
            }
            Outcome::Quarantined(quarantine, result) => self.complete_quarantine(quarantine, result),
        }
        if blocked == Blocks::AppendsAndOperations {
            self.segments.after_exclusive(self.core, self.number);
        }
    }
}
