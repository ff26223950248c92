//! Records leader epochs and high watermarks in the manifest.

use super::runner::{Blocks, Outcome, Runner};
use super::{Control, Parts};
use crate::error::{AppendError, OperationError, ReplicationError};
use crate::format::manifest::Edit;
use crate::id::Offset;
use crate::pending::{Answer, pair};
use crate::shard::context::timers::Timer;
use crate::shard::core::Core;
use crate::shard::protocol::{Class, LogNumber, Operation, OperationResult, ReplicaChange};
use std::sync::atomic::Ordering;
use strandline_disk::Disk;

/// The high watermarks that rise within such an interval are saved together at its end.
const SAVE_INTERVAL_NS: u64 = 1_000_000_000;
const WATERMARKS_PER_COMMIT: usize = 256;

pub(crate) type ReplicaReply = Answer<Result<Offset, ReplicationError>>;

impl Control {
    /// Rejects an append of a stale epoch, and queues the start of a new epoch ahead of its append.
    pub(crate) fn claim_epoch<D: Disk>(
        &mut self,
        parts: Parts<'_, D>,
        number: LogNumber,
        epoch: u64,
    ) -> Result<(), AppendError> {
        let (log, queue) = (&mut parts.core.logs[number], &parts.core.cx.queue);
        let current = log.shared.replica.epoch();
        if epoch < current || (epoch < log.meta.claimed_epoch && !log.gate.is_idle()) {
            return Err(AppendError::Fenced { log: log.id.clone(), until: log.appends.end() });
        }

        if epoch > current {
            let admitted = queue.try_admit(Class::Control).map_err(|error| match error {
                OperationError::Overloaded { outstanding, limit } => AppendError::Overloaded { outstanding, limit },
                _ => AppendError::Closed,
            })?;
            self.enqueue(
                parts,
                number,
                Operation::Replica { change: ReplicaChange::Lead(epoch), reply: pair().0 },
                admitted,
            );
        }
        Ok(())
    }
}

impl<D: Disk> Runner<'_, D> {
    /// Earlier appends are durable by now and later ones wait, so an epoch never starts past the durable end.
    pub(crate) fn change_replica(&mut self, change: ReplicaChange, reply: ReplicaReply) {
        let (log, end, current) =
            (self.log().id.clone(), self.log().appends.staged_end(), self.log().shared.replica.epoch());
        let entry = match change {
            ReplicaChange::Copy(_, expected) if expected != end => {
                return self.refuse_replica(ReplicationError::StaleUpdate { end }, reply);
            }
            ReplicaChange::Lead(epoch) if epoch < current => {
                return self.refuse_replica(ReplicationError::StaleEpoch { epoch, current }, reply);
            }
            ReplicaChange::Lead(epoch) | ReplicaChange::Copy(epoch, _) if epoch == current => {
                return reply.give(Ok(end));
            }
            ReplicaChange::Lead(epoch) | ReplicaChange::Copy(epoch, _) => Edit::LeaderEpoch { log, epoch, start: end },
            ReplicaChange::Provenance(change) => {
                let old = self.log().shared.replica.with(|replica| replica.provenance());
                Edit::Provenance { log, provenance: old.changed(change, end) }
            }
            ReplicaChange::HighWatermark(offset) => {
                Edit::HighWatermark { log, offset: offset.map(|offset| offset.min(end).max(self.log().meta.start())) }
            }
        };
        let durable = self.core.cx.edits.submit(vec![entry.clone()]);
        self.spawn(Blocks::AppendsAndOperations, async move {
            Outcome::Replica(durable.await.map(|()| entry).map_err(OperationError::from), reply)
        });
    }

    pub(crate) fn complete_replica(&mut self, result: OperationResult<Edit>, reply: ReplicaReply) {
        let log = self.log_mut();
        match result {
            Ok(Edit::LeaderEpoch { epoch, start, .. }) => {
                log.shared.replica.with(|replica| replica.begin_epoch(epoch, start))
            }
            Ok(Edit::HighWatermark { offset, .. }) => {
                log.shared.replica.with(|replica| replica.high_watermark = offset);
                log.meta.saved_watermark = offset;
                log.shared.wake_tailing_readers();
            }
            Ok(Edit::Provenance { provenance, .. }) => {
                log.shared.replica.with(|replica| replica.set_provenance(provenance))
            }
            Ok(_) => {}
            Err(error) => {
                self.core.fail_on_flush_error(&error);
                self.fail_if_uncertain(&error);
                return self.refuse_replica(error.into(), reply);
            }
        }
        reply.give(Ok(log.appends.staged_end()));
    }

    /// The appends behind a failed change must not be stored under the wrong epoch.
    fn refuse_replica(&mut self, error: ReplicationError, reply: ReplicaReply) {
        let rejection = AppendError::Replication { log: self.log().id.clone(), source: Box::new(error.clone()) };
        self.core.reject_queued(self.number, &rejection);
        reply.give(Err(error));
    }
}

/// Sets the timer for a high watermark that has risen. The first rise is saved at once: until then, a crash leaves a log
/// that seems to have no acknowledged record.
pub(crate) fn schedule_watermark<D: Disk>(Core { logs, cx, .. }: &mut Core<D>, number: LogNumber) {
    let log = &logs[number];
    let now_ns = cx.now().boot_ns;
    let is_first = log.meta.saved_watermark == Some(Offset(0)) && !log.gate.is_exclusive();
    let due_ns = if is_first { now_ns } else { (now_ns + 1).next_multiple_of(SAVE_INTERVAL_NS) };
    if !log.meta.is_deleted() {
        cx.timers().set(number, Timer::Watermark, due_ns);
    }
}

pub(crate) fn checkpoint_watermarks<D: Disk>(core: &mut Core<D>, slots: std::ops::Range<usize>) {
    let numbers = slots.map(|slot| core.logs.number_in(slot));
    let replicated = numbers.filter(|number| core.logs[*number].shared.replica.high_watermark().is_some());
    save_watermarks(core, replicated.collect());
}

/// Saves those of the logs' high watermarks that have moved. Losing this only makes a log restart with a lower one.
pub(crate) fn save_watermarks<D: Disk>(core: &mut Core<D>, numbers: Vec<LogNumber>) {
    let mut entries = Vec::new();
    for number in numbers {
        let log = &mut core.logs[number];
        // A running operation may be deleting or truncating the log.
        if log.gate.is_exclusive() || log.meta.is_deleted() {
            schedule_watermark(core, number);
            continue;
        }
        // Cleared first, so that a later rise asks again.
        log.shared.replica.is_save_due.swap(false, Ordering::AcqRel);
        let offset = log.shared.replica.high_watermark();
        if offset.is_some() && log.meta.saved_watermark != offset {
            log.meta.saved_watermark = offset;
            entries.push(Edit::HighWatermark { log: log.id.clone(), offset });
        }
    }
    for some in entries.chunks(WATERMARKS_PER_COMMIT) {
        let durable = core.cx.edits.submit(some.to_vec());
        core.cx.spawn_detached(async move { drop(durable.await) });
    }
}

/// Lowers epochs and high watermarks that lie past a log's recovered end, which only damage or repair can cause.
pub(crate) fn clamp_replicas<D: Disk>(Core { logs, .. }: &mut Core<D>) -> Vec<Edit> {
    let mut entries = Vec::new();
    for number in logs.numbers() {
        let log = &mut logs[number];
        if log.health.failure().is_some() {
            continue;
        }
        let end = log.appends.end();
        log.shared.replica.with(|replica| {
            let epoch = replica.latest_epoch();
            if replica.epoch_at(end) != epoch {
                replica.begin_epoch(epoch, end);
                entries.push(Edit::LeaderEpoch { log: log.id.clone(), epoch, start: end });
            }
            if replica.high_watermark > Some(end) {
                (replica.high_watermark, log.meta.saved_watermark) = (Some(end), Some(end));
                entries.push(Edit::HighWatermark { log: log.id.clone(), offset: Some(end) });
            }
        });
    }
    entries
}
