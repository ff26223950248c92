//! Accepts or rejects an append, and assigns its offsets.

use super::{Writer, throttle};
use crate::batch::Batch;
use crate::claimant::Claimant;
use crate::config::OFFSET_MAX;
use crate::error::AppendError;
use crate::format::batch::HEADER_BYTES;
use crate::log::acks::Ticket;
use crate::log::payloads::PREFETCH_BYTES;
use crate::log::{AppendPosition, Level, Log, Queued, STAMP_AHEAD_MAX_MS, Waiting};
use crate::removal::space::pressure::Stage;
use crate::scheduler::observer::Arrival;
use crate::shard::context::Context;
use crate::shard::core::Core;
use crate::shard::log_table::LogTable;
use crate::shard::protocol::Room;
use crate::shard::protocol::{Admitted, LogNumber};
use strandline_disk::Disk;
use strandline_disk::prefetch::prefetch_bytes;

impl Writer {
    pub(crate) fn append<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        number: LogNumber,
        batch: Batch,
        (level, place): (Level, AppendPosition),
        ticket: Ticket,
    ) {
        if core.logs[number].health.is_resumable() {
            self.try_resume(core, number);
        }
        let (log, now) = (&mut core.logs[number], core.cx.now());
        let mut is_reserved = matches!(place, AppendPosition::Reserved(..));
        let mut awaits_space = false;
        if core.cx.common.services.gauge.stage() == Stage::Hard {
            if Claimant::of(&log.id.topic) == Claimant::Bookkeeping {
                throttle::note_bookkeeping(&core.cx, HEADER_BYTES + batch.payload().len());
            } else {
                is_reserved |= admits_worker(&core.cx, log, place, &batch);
                awaits_space = !is_reserved;
            }
        }
        if let Some(error) = rejection(log, place, batch.span).or_else(|| shortage(&core.cx, log, place, awaits_space))
        {
            note_refusal(&core.cx, log, &error);
            return core.cx.ledger().refuse(ticket, batch.payload().len(), &error);
        }
        let receipt = log.appends.next_receipt(batch.span, level, append_time_ms(log, place, now.wall_ms));
        core.cx.ledger().prepare(ticket, &receipt);
        let ticket = match level {
            // One that may yet be rejected is acknowledged with its write.
            Level::Accepted if !awaits_space => {
                self.demand.immediate = true;
                self.coalescer.note_accepted();
                self.acceptor.accept(&core.cx, (number, receipt.first), &batch, ticket)
            }
            _ => Some(ticket),
        };
        let (previous_store_time_ms, repairs) = (log.appends.last_store_time_ms(), place.offset().is_some());
        #[cfg(feature = "simulation")]
        {
            self.admitted += 1;
        }
        self.admitted_bytes += HEADER_BYTES + batch.payload().len();
        // Only the node knows whether a part of an atomic write is a consumer's output.
        if !self.is_producing && !matches!(place, AppendPosition::Reserved(..)) {
            self.is_producing = Claimant::of(&log.id.topic) != Claimant::Bookkeeping;
        }
        core.cx.ledger().note_queued(batch.payload().len());
        prefetch_for_staging(log, batch.payload());
        let start_ns = self.throttle.admit(&core.cx, HEADER_BYTES + batch.payload().len(), now.boot_ns);
        // A delay from back-pressure must not be blamed on background I/O.
        let arrival = if start_ns > now.boot_ns { Arrival::new(start_ns, false) } else { self.arrival };
        log.appends.borrow_queues(&mut self.spare_queues);
        log.appends.enqueue(
            Queued {
                batch,
                receipt,
                arrival,
                start_ns,
                awaits_space,
                previous_store_time_ms,
                repairs,
                is_reserved,
                ticket,
            },
            now.boot_ns,
        );
        core.logs.schedule(number);
    }

    /// Responds when an earlier append is durable. With `flush_now` that does not wait for the flush interval.
    pub(crate) fn wait_until_durable(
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
            logs.schedule(number); // Its batches may be waiting for their turn.
        }
    }
}

#[cold]
fn note_refusal<D>(cx: &Context<D>, log: &Log<Admitted>, error: &AppendError) {
    if !matches!(error, AppendError::Overtaking { .. }) {
        log.shared.note_refusal();
        if !error.is_backlog_full() {
            cx.queue.faults.note_append(&log.shared, error);
        }
    }
}

/// Whether a full disk takes the copy of a worker's output. Like the original, it is then exempt from the limits.
#[cold]
fn admits_worker<D: Disk>(cx: &Context<D>, log: &Log<Admitted>, place: AppendPosition, batch: &Batch) -> bool {
    let AppendPosition::Copy { is_for_worker: true, .. } = place else { return false };
    let gauge = &cx.common.services.gauge;
    let bytes = log.appends.queued_bytes() + batch.payload().len();
    Claimant::Worker.admits(bytes as u64, gauge.free_now(&cx.env().disk), gauge.read().marks.hard)
}

/// A copy keeps its leader's time, unless that is far ahead. A gap without a time takes that of the batch before it.
#[inline]
fn append_time_ms(log: &Log<Admitted>, place: AppendPosition, wall_ms: u64) -> u64 {
    match place {
        AppendPosition::Copy { store_time_ms: 0, .. } => log.appends.last_store_time_ms().max(1),
        AppendPosition::Copy { store_time_ms, .. } if store_time_ms <= wall_ms + STAMP_AHEAD_MAX_MS => store_time_ms,
        _ => wall_ms,
    }
}

/// Prefetches the payload, which another core wrote, and its destination in the backlog, which has left the CPU cache.
#[inline]
fn prefetch_for_staging(log: &Log<Admitted>, payload: &[u8]) {
    let (bytes, queued) = (payload.len().min(PREFETCH_BYTES), log.appends.queued().len());
    if queued == 0 {
        log.prefetch_for_append();
    }
    prefetch_bytes(payload.as_ptr(), bytes);
    log.backlog.prefetch(log.appends.queued_bytes() + queued * HEADER_BYTES, HEADER_BYTES + bytes);
}

/// What the log can take with `free` bytes on its disk, unless it would reject an append for another reason.
pub(crate) fn room<D: Disk>(cx: &Context<D>, log: &Log<Admitted>, free: u64) -> Result<Room, AppendError> {
    if let Some(error) = rejection(log, AppendPosition::Next, 1) {
        return Err(error);
    }
    let services = &cx.common.services;
    let pressure = services.gauge.read();
    let is_full = pressure.stage == Stage::Hard;
    if is_full || free < pressure.marks.hard {
        services.note_space_use(!is_full);
        throttle::expects_space(cx);
    }
    Ok(Room { free, hard: pressure.marks.hard, is_full, backlog: super::backlog_limit::measure(cx, log) })
}

#[inline]
fn shortage<D: Disk>(
    cx: &Context<D>,
    log: &Log<Admitted>,
    place: AppendPosition,
    lacks_space: bool,
) -> Option<AppendError> {
    if lacks_space && !throttle::expects_space(cx) {
        return Some(throttle::almost_full(cx, log));
    }
    // A copy or a part of an atomic write is committed already.
    if place.offset().is_some() { None } else { super::backlog_limit::check(cx, log) }
}

#[inline]
fn rejection(log: &Log<Admitted>, place: AppendPosition, records: u32) -> Option<AppendError> {
    let id = || log.id.clone();
    let end = log.appends.end();
    let passes_fence = |until| {
        (place.offset().is_some() && end.plus(u64::from(records)) <= until) || log.shared.access.is_exempt_from(until)
    };
    Some(match (place, log.meta.fence()) {
        _ if log.meta.is_deleted() => AppendError::Deleted { log: id() },
        _ if end > OFFSET_MAX => AppendError::Exhausted { log: id(), what: "offsets" },
        _ if log.health.is_failed() => return log.failure_error(),
        _ if log.gate.has_truncation() => AppendError::Truncating { log: id() },
        (_, Some(until)) if !passes_fence(until) => AppendError::Fenced { log: id(), until },
        (
            AppendPosition::At(expected)
            | AppendPosition::Reserved(expected, _)
            | AppendPosition::Expected(expected)
            | AppendPosition::Copy { offset: expected, .. }
            | AppendPosition::ExpectedBehind(expected, _),
            _,
        ) if expected != end => AppendError::OutOfSync { log: id(), expected, end },
        (AppendPosition::Behind(refusals) | AppendPosition::ExpectedBehind(_, refusals), _)
            if refusals != log.shared.refusals() =>
        {
            AppendError::Overtaking { log: id() }
        }
        (AppendPosition::Copy { refusals, .. }, _) if refusals != log.shared.refusals() as u32 => {
            AppendError::Overtaking { log: id() }
        }
        _ => return None,
    })
}
