//! Control operations on a log. Each waits for the appends and operations before it and for the log's background
//! tasks, and then runs alone.

mod compact;
mod delete;
mod edit;
mod erase;
pub(crate) mod evict;
pub(crate) mod inspect;
pub(crate) mod inventory;
mod quarantine;
mod repair;
pub(crate) mod replica;
mod runner;
mod snapshot;
mod truncate;

use crate::log::Log;
use crate::shard::context::Mailbox;
use crate::shard::core::Core;
use crate::shard::log_table::LogTable;
use crate::shard::protocol::ReplicaChange;
use crate::shard::protocol::{Admitted, LogNumber, Operation};
use crate::shard::reader::ShardReader;
use crate::shard::segments::Segments;
use crate::shard::writer::Writer;
pub(super) use replica::clamp_replicas;
use runner::Runner;
use std::collections::{HashMap, VecDeque};
use std::rc::Rc;
use strandline_disk::{Disk, DiskError};

pub(crate) use runner::ControlCompletion;

/// The components that operations work through.
pub(crate) struct Parts<'a, D> {
    pub core: &'a mut Core<D>,
    pub segments: &'a mut Segments,
    pub writer: &'a mut Writer,
    pub reader: &'a mut ShardReader,
}

#[derive(Default)]
pub(crate) struct Control {
    /// In the same order as the entries of each log's gate.
    waiting: HashMap<LogNumber, VecDeque<(Operation, Admitted)>>,
    /// Held by the one truncation that copies a sealed segment. Several could deadlock on the buffer pool.
    copy_lock: Rc<futures_util::lock::Mutex<()>>,
    mailbox: Mailbox<ControlCompletion>,
    /// Logs whose trimmed batches are being erased.
    erasing: std::collections::BTreeSet<LogNumber>,
    erased: Mailbox<erase::Erased>,
}

impl Control {
    pub(crate) fn enqueue<D: Disk>(
        &mut self,
        Parts { core, segments, writer, .. }: Parts<'_, D>,
        number: LogNumber,
        operation: Operation,
        admitted: Admitted,
    ) {
        let needs_write_back = operation.needs_active_segment() && core.logs[number].has_backlog();
        let changes_role = matches!(operation, Operation::Replica { .. } | Operation::Fence { .. });
        if (operation.truncates() || needs_write_back || changes_role) && core.logs[number].health.is_resumable() {
            writer.try_resume(core, number);
        }
        if operation.truncates() || matches!(operation, Operation::Trim { .. }) {
            segments.retry_seals(core, number, false);
        }
        let log = &mut core.logs[number];
        if log.gate.is_idle() {
            log.meta.claimed_epoch = 0;
        }
        if let Operation::Replica { change: ReplicaChange::Lead(epoch) | ReplicaChange::Copy(epoch, _), .. } = operation
        {
            log.meta.claimed_epoch = log.meta.claimed_epoch.max(epoch);
        }
        log.gate.enqueue(log.appends.accepted_batches(), operation.truncates());
        self.waiting.entry(number).or_default().push_back((operation, admitted));
        core.logs.schedule(number);
    }

    /// Takes a log's next operation. Its permit is released here, so a caller with the response finds it free.
    fn dequeue(&mut self, logs: &mut LogTable, number: LogNumber) -> Option<Operation> {
        let queue = self.waiting.get_mut(&number)?;
        let (operation, _) = queue.pop_front()?;
        if queue.is_empty() {
            self.waiting.remove(&number);
        }
        logs[number].gate.dequeue();
        Some(operation)
    }

    fn peek(&self, number: LogNumber) -> Option<&Operation> {
        self.waiting.get(&number)?.front().map(|(operation, _)| operation)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Runs a log's operations that are due. Returns whether its appends may be staged.
    pub(crate) fn run_due<D: Disk>(&mut self, mut parts: Parts<'_, D>, number: LogNumber) -> bool {
        while !parts.core.logs[number].gate.is_exclusive() {
            let log = &mut parts.core.logs[number];
            if log.gate.has_waiting() && self.peek(number).is_some_and(|next| overtakes_appends(log, next)) {
                log.gate.overtake();
            }
            if log.batches_before_operation() > 0 {
                return true;
            }
            if !self.peek(number).is_some_and(|next| make_ready(&mut parts, number, next)) {
                return false;
            }
            if let Some(operation) = self.dequeue(&mut parts.core.logs, number) {
                Runner::new(self, &mut parts, number).start(operation);
                parts.core.logs[number].shared.access.note_revision();
            }
        }
        let log = &parts.core.logs[number];
        log.gate.admits_appends() && log.batches_before_operation() > 0 && log.active_in_manifest().is_some()
    }

    /// Fails the operation for which an idle log could not be reopened, so that it does not retry forever.
    pub(crate) fn reopen_failed(&mut self, logs: &mut LogTable, number: LogNumber, source: DiskError) {
        if self.peek(number).is_some_and(Operation::needs_active_segment)
            && let Some(operation) = self.dequeue(logs, number)
        {
            operation.refuse(source.into());
        }
    }

    pub(crate) fn completion(&self) -> Option<ControlCompletion> {
        self.mailbox.take()
    }

    pub(crate) fn complete<D: Disk>(&mut self, mut parts: Parts<'_, D>, completion: ControlCompletion) {
        let number = completion.number;
        Runner::new(self, &mut parts, number).complete(completion);
        parts.core.logs[number].shared.access.note_revision();
        if parts.core.logs[number].meta.is_deleted() {
            parts.writer.discard_backlog(&mut parts.core.logs[number], number);
        }
    }
}

/// Whether an operation runs ahead of the queued appends, which may be waiting for the space that it frees.
fn overtakes_appends(log: &Log<Admitted>, operation: &Operation) -> bool {
    let awaits_space = log.appends.queued().front().is_some_and(|first| first.awaits_space);
    match operation {
        Operation::DeleteSegment { end: Some(_), .. } | Operation::ExpireRecords { .. } | Operation::Evict { .. } => {
            true
        }
        Operation::Trim { start, .. } => awaits_space && *start <= log.appends.durable_end(),
        Operation::Seal { at: None, .. } => awaits_space,
        _ => false,
    }
}

/// Whether `next` can start. If not, starts what it waits for, whose completion schedules the log again.
fn make_ready<D: Disk>(
    Parts { core, segments, writer, .. }: &mut Parts<'_, D>,
    number: LogNumber,
    next: &Operation,
) -> bool {
    let log = &core.logs[number];
    // An expiry touches only a sealed segment, so it waits neither for appends nor for the rolls behind it.
    let may_conflict = log.gate.has_background_operation()
        || log.segments.is_reopening()
        || log.health.is_failed()
        || segments.shrinking(number).is_some();
    if matches!(next, Operation::DeleteSegment { end: Some(_), .. })
        && !(may_conflict && log.gate.has_background_tasks())
    {
        return true;
    }
    let takes_files = matches!(next, Operation::Swap { .. } | Operation::Repair { .. } | Operation::Link { .. });
    if log.gate.has_background_tasks() || log.appends.has_io() || (takes_files && segments.shrinking(number).is_some())
    {
        core.hurry_background(number);
        return false;
    }
    let needs_write_back = match next {
        // A deletion drops the backlog unwritten, and waits only for a write-back that has begun.
        Operation::Delete { .. } => writer.is_writing_back(number),
        // Operations find rolled segments sealed.
        _ => next.needs_active_segment() || log.rolled.is_some(),
    };
    if needs_write_back && writer.request_write_back(log, number) {
        return false;
    }
    if log.health.is_failed() || log.meta.is_deleted() {
        return true;
    }
    if !log.is_settled() {
        writer.request_flush(&mut core.logs, number);
        return false;
    }
    if next.truncates() && log.active_file().is_none() {
        core.logs[number].close_active_file();
    }
    if next.needs_active_segment() && core.logs[number].segments.needs_reopen() {
        segments.reopen(core, number);
        return false;
    }
    // A hard-linked file cannot be shrunk later.
    !(matches!(next, Operation::Link { .. }) && segments.drain_shrinks(core, number))
}
