//! Accepts or rejects an append, and assigns its offsets.

use super::Writer;
use crate::batch::Batch;
use crate::config::OFFSET_MAX;
use crate::error::AppendError;
use crate::log::{Level, Log, Place, Queued, Waiting};
use crate::pending::Answer;
use crate::removal::space::pressure::{Pressure, Stage};
use crate::shard::context::Context;
use crate::shard::core::Core;
use crate::shard::log_table::LogTable;
use crate::shard::protocol::{Admitted, AppendAnswer, LogNumber};
use strandline_disk::Disk;

impl Writer {
    pub fn append<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        number: LogNumber,
        batch: Batch,
        (level, place): (Level, Place),
        answer: Answer<AppendAnswer>,
        admitted: Admitted,
    ) {
        if core.logs[number].health.is_resumable() {
            self.try_resume(core, number);
        }
        let (log, now) = (&mut core.logs[number], core.cx.now());
        if let Some(error) = rejection(&core.cx, log, place, batch.span) {
            if !matches!(error, AppendError::Overtaking { .. }) {
                log.shared.note_refusal();
            }
            return admitted.answer(answer, Err(error));
        }
        let receipt = log.appends.next_receipt(batch.span, level, now.wall_ms);
        let answer = match level {
            Level::Accepted => {
                self.demand.immediate = true;
                answer.give(Ok(receipt));
                None
            }
            Level::Written | Level::Durable => Some(answer),
        };
        let (after_ms, repairs) = (log.appends.last_store_time_ms(), place.offset().is_some());
        log.appends.enqueue(Queued { batch, receipt, taken_ns: now.boot_ns, after_ms, repairs, answer, admitted });
        core.logs.schedule(number);
    }

    /// Responds when an earlier append is durable. With `flush_now` that does not wait for the flush interval.
    pub fn wait_until_durable(
        &mut self,
        logs: &mut LogTable,
        number: LogNumber,
        waiter: Waiting<Admitted>,
        flush_now: bool,
    ) {
        let (log, end) = (&mut logs[number], waiter.receipt.end);
        log.appends.add_waiter(waiter);
        log.notify_waiters();
        if flush_now && log.appends.has_waiters() {
            log.appends.flush_through(end);
            self.request_flush(logs, number);
        }
    }
}

fn rejection<D>(cx: &Context<D>, log: &Log<Admitted>, place: Place, records: u32) -> Option<AppendError> {
    let (id, end, gauge) = (|| log.id.clone(), log.appends.end(), &cx.siblings.removal.gauge);
    let passes_fence = |until| place.offset().is_some() && end.plus(u64::from(records)) <= until;
    Some(match (place, log.meta.fence()) {
        _ if log.meta.is_deleted() => AppendError::Deleted { log: id() },
        _ if end > OFFSET_MAX => AppendError::Exhausted { log: id(), what: "offsets" },
        _ if log.health.is_failed() => return log.failure_error(),
        _ if log.gate.has_truncation() => AppendError::Truncating { log: id() },
        (_, Some(until)) if !passes_fence(until) => AppendError::Fenced { log: id(), until },
        (Place::At(expected) | Place::AtBehind(expected, _), _) if expected != end => {
            AppendError::OutOfSync { log: id(), expected, end }
        }
        (Place::Behind(refusals) | Place::AtBehind(_, refusals), _) if refusals != log.shared.refusals() => {
            AppendError::Overtaking { log: id() }
        }
        _ if gauge.stage() == Stage::Hard => {
            let Pressure { free, marks, .. } = gauge.read();
            AppendError::DiskAlmostFull { log: id(), free, mark: marks.hard }
        }
        _ => return None,
    })
}
