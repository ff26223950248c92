//! Handles completed writes and flushes: advances the log's ends, publishes to readers, and responds in offset order.

use super::Writer;
use super::direct::{FlushDone, WriteDone};
use crate::error::Latch;
use crate::log::{Level, Staged};
use crate::shard::context::timers::Timer;
use crate::shard::core::Core;
use crate::shard::failures;
use crate::shard::protocol::LogNumber;
use crate::shard::reader::Reader;
use crate::shard::segments::Segments;
use crate::shard::segments::idle::schedule_mark;
use std::ops::Range;
use std::sync::atomic::Ordering;
use strandline_disk::Disk;

fn note_latency<D: Disk>(core: &Core<D>, started_ns: u64) {
    core.cx.siblings.removal.scheduler.note_commit(started_ns, core.cx.now().boot_ns);
}

impl Writer {
    pub(super) fn complete_write<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        segments: &Segments,
        reader: &mut Reader,
        done: WriteDone,
    ) {
        self.direct.note_written();
        note_latency(core, done.started_ns);
        let log = &mut core.logs[done.number];
        let carried_backlog = log.appends.flights().front().is_some_and(|first| first.end == done.end);
        if carried_backlog && done.result.is_ok() && !log.health.is_failed() {
            self.write_back.discard(log, done.number);
        }
        self.complete_flight(core, segments, reader, done);
    }

    /// Acknowledges the journal frames that have completed, in order.
    pub(super) fn complete_frames<D: Disk>(&mut self, core: &mut Core<D>, segments: &Segments, reader: &mut Reader) {
        while let Some((mut frame, result)) = self.journal.pop_completed() {
            let started_ns = frame.started_ns;
            core.observe(&result);
            if !frame.members.is_empty() {
                note_latency(core, started_ns);
            }
            for (number, Range { start: at, end }) in frame.members.drain(..) {
                self.complete_flight(
                    core,
                    segments,
                    reader,
                    WriteDone { number, at, end, result: result.clone(), started_ns },
                );
            }
        }
    }

    fn complete_flight<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        segments: &Segments,
        reader: &mut Reader,
        done: WriteDone,
    ) {
        self.last_commit_ns = core.cx.now().boot_ns;
        core.cx.queue.counters.commits.fetch_add(1, Ordering::Relaxed);
        let WriteDone { number, at, end, result, .. } = done;
        let log = &mut core.logs[number];
        log.appends.complete_write(end);
        log.appends.touch(core.cx.now().boot_ns);
        if let (Err(source), Some(active)) = (result, log.segments.active()) {
            tracing::error!(segment = %active.id, position = %at, error = %source, "write failed; the log rejects appends");
            if source.is_full() {
                core.cx.siblings.removal.note_use(true);
            }
            log.health.fail(
                Latch { segment: active.id.clone(), position: at, source: source.clone() },
                source.is_without_room(),
            );
            // The device may have dropped other unflushed writes with this one.
            core.flush_failed(&source);
        }
        if core.logs[number].health.is_failed() {
            failures::fail_appends(&core.cx, &mut core.logs, number);
        } else {
            self.advance_written(core, reader, number);
            self.acknowledge(core, segments, number);
        }
    }

    /// Takes a log's completed writes in offset order, and arranges the flush that they need.
    fn advance_written<D: Disk>(&mut self, core: &mut Core<D>, reader: &mut Reader, number: LogNumber) {
        let mut needs_flush = false;
        while let Some((mut flight, durable)) = core.logs[number].pop_completed_write() {
            needs_flush |= flight.durable && !durable;
            if let Some(chunk) = flight.chunk {
                reader.cache(&core.logs, number, chunk, flight.journalled);
            }
            for mut staged in flight.staged.drain(..) {
                if staged.receipt.level == Level::Durable && !durable {
                    needs_flush = true;
                    core.logs[number].appends.hold_until_flushed(staged);
                } else {
                    staged.receipt.level = if durable { Level::Durable } else { Level::Written };
                    self.responses.push(staged);
                }
            }
            self.spare_lists.push(flight.staged);
        }
        let log = &core.logs[number];
        needs_flush |= log.has_unflushed() && log.appends.is_flush_urgent();
        if needs_flush {
            self.request_flush(&mut core.logs, number);
        } else if log.has_unflushed() {
            self.schedule_flush(core, number);
        }
    }

    pub(super) fn complete_flush<D: Disk>(&mut self, core: &mut Core<D>, segments: &Segments, done: FlushDone) {
        let FlushDone { number, covered: (end, position), result, started_ns } = done;
        note_latency(core, started_ns);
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
        self.responses.extend(std::iter::from_fn(|| log.appends.pop_flushed()));
        self.acknowledge(core, segments, number);
    }

    /// Sends the collected responses, and resumes whatever waited for this log to advance.
    fn acknowledge<D: Disk>(&mut self, core: &mut Core<D>, segments: &Segments, number: LogNumber) {
        let (log, counters) = (&mut core.logs[number], &core.cx.queue.counters);
        log.publish_bounds(); // First, so that a producer can read what was acknowledged.
        self.journal.note_durable(number, core.cx.now().boot_ns);
        self.acknowledged += self.responses.len();
        for Staged { receipt, payload_bytes, answer, admitted, .. } in self.responses.drain(..) {
            counters.records.fetch_add(receipt.end.since(receipt.first), Ordering::Relaxed);
            self.acknowledged_bytes += payload_bytes as usize;
            counters.bytes.fetch_add(u64::from(payload_bytes), Ordering::Relaxed);
            if let (Some(answer), Some(admitted)) = (answer, admitted) {
                self.wakes.add(admitted.leave(answer, Ok(receipt)));
            }
        }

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
