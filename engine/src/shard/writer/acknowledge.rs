//! Handles completed writes and flushes: advances the log's ends, publishes to readers, and responds in offset order.

use super::Writer;
use super::direct::{FlushDone, WriteDone};
use super::encode::PIPELINE_BYTES;
use crate::error::LogFailure;
use crate::log::{Level, Receipt, Staged};
use crate::scheduler::observer::Observer;
use crate::shard::context::Context;
use crate::shard::context::timers::Timer;
use crate::shard::core::Core;
use crate::shard::failures;
use crate::shard::protocol::LogNumber;
use crate::shard::segments::Segments;
use crate::shard::segments::idle::schedule_mark;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use strandline_disk::{BLOCK, Disk};

/// This many logs of a large frame are acknowledged first, so that their callers wake up while the others are handled.
const FIRST_ACKNOWLEDGED: usize = 24;

/// Adds to a counter that only this thread writes.
#[inline]
fn count(counter: &AtomicU64, more: u64) {
    counter.store(counter.load(Ordering::Relaxed) + more, Ordering::Relaxed);
}

/// Appends that were acknowledged, and their payload bytes.
#[derive(Default)]
pub(crate) struct Acknowledged {
    pub appends: usize,
    pub bytes: usize,
}

impl Acknowledged {
    /// Whether they would fill more than one write.
    pub(crate) fn is_bulk(&self) -> bool {
        self.bytes >= PIPELINE_BYTES
    }

    #[inline]
    fn respond<D: Disk>(&mut self, cx: &Context<D>, observer: &mut Observer, staged: &Staged, level: Level) {
        let &Staged { receipt, arrival, payload_bytes, ticket } = staged;
        observer.note(arrival, cx.now().boot_ns);
        let mut ledger = cx.ledger();
        ledger.release(ticket, payload_bytes as usize);
        if let Some(ticket) = ticket {
            if level != receipt.level {
                ledger.prepare(ticket, &Receipt { level, ..receipt });
            }
            ledger.acknowledge(ticket);
        }
        count(&cx.queue.counters.records, receipt.end.since(receipt.first));
        count(&cx.queue.counters.bytes, payload_bytes.into());
        (self.appends, self.bytes) = (self.appends + 1, self.bytes + payload_bytes as usize);
    }
}

impl Writer {
    /// A commit `is_whole` if both its write and its flush have succeeded. Background writes wait only for
    /// commits that may flush the cache.
    fn note_commit<D: Disk>(&mut self, core: &Core<D>, started_ns: u64, is_whole: bool, flushes: bool) {
        let scheduler = &core.cx.common.services.scheduler;
        scheduler.note_commit(&mut self.observer, started_ns, core.cx.now().boot_ns);
        if std::mem::take(&mut self.is_producing) {
            scheduler.note_production(started_ns, core.cx.now().boot_ns);
        }
        if let Some(ns) = core.cx.now().boot_ns.checked_sub(started_ns) {
            self.meter.note_commit(started_ns, core.cx.now().boot_ns, is_whole);
            self.coalescer.note_commit(ns);
            if flushes {
                core.cx.shared_flush.note_commit(core.cx.now().boot_ns, self.meter.commit_limit_ns());
            }
        }
        self.io_unblocked |= core.cx.cache.gaps.begin(core.cx.now().boot_ns);
    }

    pub(super) fn complete_write<D: Disk>(&mut self, core: &mut Core<D>, segments: &Segments, done: WriteDone) {
        self.direct.note_written(done.end.block_ceiling(BLOCK).since(done.at) as usize);
        let flights = core.logs[done.number].appends.flights();
        let is_durable = flights.iter().any(|flight| flight.end == done.end && flight.durable);
        self.note_commit(core, done.started_ns, is_durable && done.result.is_ok(), true);
        let log = &mut core.logs[done.number];
        let carried_backlog = log.appends.flights().front().is_some_and(|first| first.end == done.end);
        if carried_backlog && done.result.is_ok() && !log.health.is_failed() {
            self.write_back.discard(log, done.number);
        }
        self.complete_flight(core, segments, done);
    }

    /// Acknowledges the journal frames that have completed, in order.
    pub(super) fn complete_frames<D: Disk>(&mut self, core: &mut Core<D>, segments: &Segments) {
        while let Some((frame, result)) = self.journal.pop_completed() {
            let started_ns = frame.started_ns;
            core.fail_on_flush_error(&result);
            if let Err(error) = &result {
                for number in &frame.followers {
                    self.write_back.withhold(core, *number, error);
                }
            }
            if !frame.members.is_empty() {
                self.note_commit(core, started_ns, result.is_ok(), !self.journal.uses_fua());
            }
            for (index, &(number, Range { start: at, end })) in frame.members.iter().enumerate() {
                if index == FIRST_ACKNOWLEDGED && frame.members.len() >= 4 * FIRST_ACKNOWLEDGED {
                    core.cx.publish();
                }
                // The log's own state is still cached from staging.
                if let Some((ahead, _)) = frame.members.get(index + 4) {
                    core.logs[*ahead].shared.prefetch_for_commit();
                }
                self.complete_flight(core, segments, WriteDone { number, at, end, result: result.clone(), started_ns });
            }
        }
        while let Some(frame) = self.journal.next_written() {
            for (number, Range { end, .. }) in &frame.members {
                let log = &mut core.logs[*number];
                if !log.health.is_failed() {
                    log.appends.take_written(*end).for_each(|staged| {
                        self.acknowledged.respond(&core.cx, &mut self.observer, &staged, Level::Written)
                    });
                    self.tailing_readers.publish(log);
                }
            }
        }
    }

    fn complete_flight<D: Disk>(&mut self, core: &mut Core<D>, segments: &Segments, done: WriteDone) {
        self.last_commit_ns = core.cx.now().boot_ns;
        count(&core.cx.queue.counters.commits, 1);
        let WriteDone { number, at, end, result, .. } = done;
        let log = &mut core.logs[number];
        log.appends.complete_write(end);
        log.appends.touch(core.cx.now().boot_ns);
        if let (Err(source), Some(active)) = (result, log.segments.active()) {
            tracing::error!(segment = %active.id, position = %at, error = %source, "write failed; the log rejects appends");
            if source.is_full() {
                core.cx.common.services.note_space_use(true);
            }
            log.health.fail(
                LogFailure { segment: active.id.clone(), position: at, source: source.clone() },
                source.is_without_room(),
            );
            // The device may have dropped other unflushed writes with this one.
            core.flush_failed(&source);
        }
        if core.logs[number].health.is_failed() {
            failures::fail_appends(&core.cx, &mut core.logs, number);
        } else {
            self.advance_written(core, number);
            self.resume_waiters(core, segments, number);
        }
    }

    /// Takes a log's completed writes in offset order, and arranges the flush that they need.
    fn advance_written<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber) {
        let mut needs_flush = false;
        while let Some((mut flight, durable)) = core.logs[number].pop_completed_write() {
            needs_flush |= flight.durable && !durable;
            for staged in flight.staged.drain(..) {
                if staged.receipt.level == Level::Durable && !durable {
                    needs_flush = true;
                    core.logs[number].appends.hold_until_flushed(staged);
                } else {
                    self.acknowledged.respond(
                        &core.cx,
                        &mut self.observer,
                        &staged,
                        if durable { Level::Durable } else { Level::Written },
                    );
                }
            }
            self.spare_lists.put(flight.staged);
        }
        let logs = core.logs.len();
        let log = &mut core.logs[number];
        log.appends.return_queues(&mut self.spare_queues, logs);
        needs_flush |= log.has_unflushed() && log.appends.is_flush_urgent();
        if needs_flush {
            self.request_flush(&mut core.logs, number);
        } else if log.has_unflushed() {
            self.schedule_flush(core, number);
        }
    }

    pub(super) fn complete_flush<D: Disk>(&mut self, core: &mut Core<D>, segments: &Segments, done: FlushDone) {
        let logs = core.logs.len();
        let FlushDone { number, covered: (end, position), result, started_ns } = done;
        self.note_commit(core, started_ns, false, true);
        core.logs[number].appends.end_flush();
        if let Err(source) = &result {
            failures::fail_unflushed(&core.cx, &mut core.logs, number, source);
            core.flush_failed(source);
        }
        let log = &mut core.logs[number];
        if log.health.is_failed() {
            return failures::fail_appends(&core.cx, &mut core.logs, number);
        }
        log.advance_durable(end, position);
        log.appends.touch(core.cx.now().boot_ns);
        while let Some(staged) = log.appends.pop_flushed(logs) {
            self.acknowledged.respond(&core.cx, &mut self.observer, &staged, Level::Durable);
        }
        self.resume_waiters(core, segments, number);
    }

    /// Publishes a log's new ends, and resumes whatever waited for it to advance.
    fn resume_waiters<D: Disk>(&mut self, core: &mut Core<D>, segments: &Segments, number: LogNumber) {
        let log = &mut core.logs[number];
        self.tailing_readers.publish(log); // Before the ledger, so that a producer can read what was acknowledged.
        self.journal.note_durable(number, core.cx.now().boot_ns);
        log.notify_waiters();
        if !log.has_unflushed() {
            log.appends.stop_flush_interval();
        } else if !log.appends.expects_flush() {
            self.schedule_flush(core, number);
        }
        segments.announce(core, number);
        core.logs.wake_operations(number);
        if core.logs[number].appends.has_queued() {
            core.logs.schedule(number)
        } else if core.logs[number].backlog.is_empty() {
            schedule_mark(core, number)
        }
    }

    /// Flushes after `flush_interval`, or now if `flush_bytes` are unflushed.
    fn schedule_flush<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber) {
        let (cx, log) = (&mut core.cx, &mut core.logs[number]);
        let since_ns = log.appends.start_flush_interval(cx.now().boot_ns);
        if cx.is_closing()
            || log.segments.active().is_some_and(|active| active.unflushed_bytes() >= u64::from(cx.config.flush_bytes))
        {
            return self.request_flush(&mut core.logs, number);
        }
        let due_ns = since_ns.saturating_add(cx.config.flush_interval.as_nanos() as u64);
        cx.timers().set(number, Timer::Flush, due_ns);
    }
}
