//! Decides when a log's next write starts.

use super::coalesce::Wait;
use super::encode::PIPELINE_BYTES;
use super::route::Route;
use super::{Writer, coalesce, throttle};
use crate::config::SmallCommits;
use crate::error::AppendError;
use crate::format::batch::total_length;
use crate::log::Log;
use crate::route::Load;
use crate::segment::active::Active;
use crate::shard::context::timers::Timer;
use crate::shard::core::Core;
use crate::shard::protocol::{Admitted, LogNumber};
use crate::shard::segments::Segments;
use crate::shard::segments::roll::NoSpace;
use strandline_disk::{BLOCK, Disk};

/// When a log's queued batches are staged.
enum Timing {
    Now {
        may_divert: bool,
    },
    /// Once a write slot is free, and after a wait for more batches if it gains by that.
    InTurn(Wait),
}

impl Writer {
    /// Stages a log's next write if it can. If not, a completion, a timer or this call schedules the log again.
    #[inline]
    pub(crate) fn stage<D: Disk>(&mut self, core: &mut Core<D>, segments: &mut Segments, number: LogNumber) {
        match self.timing(&mut core.logs[number], number, core.cx.now().boot_ns) {
            Timing::Now { may_divert } => self.stage_now(core, segments, number, may_divert),
            Timing::InTurn(wait) => self.coalescer.enqueue(&core.cx.config, &core.logs[number], number, wait),
        }
    }

    #[inline]
    fn timing(&mut self, log: &mut Log<Admitted>, number: LogNumber, now_ns: u64) -> Timing {
        let plan = &self.router.plan;
        let is_waiting = self.coalescer.contains(number);
        let may_divert = is_waiting || self.router.may_divert(self.coalescer.waiting_bytes());
        let is_crowded = (plan.load != Load::Light || !self.coalescer.is_empty()) && !self.direct.has_free_slot();
        if !may_divert && !is_crowded {
            return Timing::Now { may_divert };
        }
        // Back-pressure has its own timer, and a shard's only log coalesces while its last write is in flight.
        let is_ready = log.appends.queued().front().is_some_and(|first| first.start_ns <= now_ns);
        if !is_ready || (self.router.is_sole(number) && self.coalescer.is_empty()) {
            return Timing::Now { may_divert };
        }
        let write = self.router.candidate(log);
        let break_even = plan.break_even(write);
        let is_full = write.bytes >= PIPELINE_BYTES.max(2 * break_even);
        if is_full || !may_divert {
            // The queue is kept here, where neither the journal nor a roll has to wait for it.
            let queues = (is_full || plan.prefers_direct(write)) && (is_crowded || !self.coalescer.is_empty());
            return if queues { Timing::InTurn(Wait::Slot) } else { Timing::Now { may_divert } };
        }
        // The cost of a request is an estimate. Only a drive that has really fallen behind justifies the long wait.
        let wait = if plan.must_grow(write) && plan.load >= Load::Behind { Wait::BreakEven } else { Wait::Batches };
        let gains = self.coalescer.gains(log, number, wait, (write.bytes, break_even), now_ns);
        if !is_waiting && !gains && write.bytes < break_even {
            return Timing::Now { may_divert };
        }
        if !is_waiting && (!self.router.may_carry(log) || self.write_back.is_writing_active(log, number)) {
            // It keeps to the journal until paced write-back has made way.
            self.write_back.make_due(log, number);
            return Timing::Now { may_divert };
        }
        Timing::InTurn(if gains { wait } else { Wait::Slot })
    }

    /// Takes the next log whose batches have coalesced for long enough.
    #[inline]
    pub(crate) fn next_coalesced<D: Disk>(&mut self, Core { cx, logs, .. }: &mut Core<D>) -> Option<LogNumber> {
        if self.coalescer.is_empty() || !self.direct.has_free_slot() {
            return None;
        }
        let now_ns = cx.now().boot_ns;
        let may_wait = self.router.plan.direct_share > 0.0 && coalesce::may_wait(cx) && now_ns < self.stalled_at_ns();
        let slots = cx.config.outstanding_max + cx.ledger().freed_early();
        let (number, due_ns) = self.coalescer.pop(now_ns, may_wait, slots)?;
        // A deliberate wait is no part of the latency that background work is held to.
        logs[number].appends.postpone_arrivals(cx.common.services.scheduler.arrival(due_ns.min(now_ns)));
        Some(number)
    }

    /// As [`Writer::stage`], without waiting for the log's turn.
    pub(crate) fn stage_now<D: Disk>(
        &mut self,
        core: &mut Core<D>,
        segments: &mut Segments,
        number: LogNumber,
        may_divert: bool,
    ) {
        let log = &core.logs[number];
        if !log.appends.has_queued() {
            return;
        }
        if let Some(error) = log.failure_error() {
            return core.reject_queued(number, &error);
        }
        if log.segments.needs_reopen() {
            return segments.reopen(core, number);
        }
        if throttle::must_wait(core, &mut self.throttle.space_queue, number) || lingers(core, number) {
            return;
        }
        let Some(route) = self.take_slot(core, number, may_divert) else { return };
        if route != Route::Journal && core.logs[number].segments.active().is_some_and(|active| active.file.is_none()) {
            core.logs[number].close_active_file();
            return segments.reopen(core, number);
        }
        let may_keep_backlog = self.write_back.may_roll(&core.logs[number], number);
        match segments.reserve(core, number, may_keep_backlog) {
            Ok(()) => {
                let log = &mut core.logs[number];
                self.write_back.follow_roll(log, number);
                let queued_bytes = log.appends.queued_bytes();
                let is_left_over = if route == Route::Journal {
                    self.encode_entry(&core.cx, log, number);
                    log.appends.has_queued()
                } else {
                    self.encode_direct(&core.cx, log, number, route).is_none()
                };
                self.note_staged(route, queued_bytes - log.appends.queued_bytes());
                // The frame is full, no buffer was free, or the next batch gets a write of its own.
                if is_left_over {
                    core.logs.schedule(number);
                }
                self.router.note_write(number);
                segments.prepare_ahead(core, number);
            }
            Err(NoSpace::NeedsWriteBack) => {
                self.request_write_back(&core.logs[number], number);
                yield_descriptors(core, number);
            }
            Err(NoSpace::NeedsFlush) => self.request_flush(&mut core.logs, number),
            Err(NoSpace::Rejected(error @ AppendError::DiskFull { .. })) => {
                throttle::wait_for_space(core, number, &error)
            }
            Err(NoSpace::Rejected(error)) => core.reject_queued(number, &error),
            Err(NoSpace::Preparing) => {}
        }
    }

    #[inline]
    pub(super) fn note_staged(&mut self, route: Route, bytes: usize) {
        self.router.charge(route, bytes, self.coalescer.waiting_bytes());
        let traffic = &mut self.meter.traffic;
        if route == Route::Journal {
            traffic.journalled_bytes += bytes as u64;
        } else {
            traffic.direct_bytes += bytes as u64;
        }
        if route == Route::Diverted {
            traffic.diverted_bytes += bytes as u64;
        }
    }

    /// The route for a log's next write, if that may start beside what is in flight.
    fn take_slot<D: Disk>(&mut self, core: &mut Core<D>, number: LogNumber, may_divert: bool) -> Option<Route> {
        let (config, log) = (&core.cx.config, &core.logs[number]);
        let (in_flight, is_direct) = (log.appends.flights().len(), log.has_direct_writes());
        let is_worthwhile = log.appends.queued_bytes() >= PIPELINE_BYTES || config.small_commits == SmallCommits::Pad;
        if (in_flight > 0 && !is_worthwhile && (is_direct || self.router.is_sole(number)))
            || self.write_back.is_awaited(number)
        {
            return None;
        }
        let carry_max = || {
            if self.write_back.is_writing_active(log, number) || log.backlog.spilled().is_some() {
                0
            } else {
                config.commit_bytes_max as usize - 2 * BLOCK
            }
        };
        match self.router.choose(log, number, may_divert, self.entry_bytes_max(), carry_max) {
            route @ (Route::Direct | Route::Diverted) => {
                let may_overlap = is_direct
                    && in_flight < config.commit_depth
                    && log.segments.active().is_some_and(Active::ends_on_a_block);
                return (in_flight == 0 || may_overlap).then_some(route);
            }
            Route::AfterWriteBack => {
                self.request_write_back(log, number);
            }
            // Replay must find everything before an entry in the segment or in an earlier frame.
            Route::Journal if is_direct => self.request_flush(&mut core.logs, number),
            Route::Journal => {
                let length = total_length(log.appends.queued().front()?.batch.payload().len());
                if self.reserve_entry(core, length) {
                    return Some(Route::Journal);
                }
                core.logs.schedule(number);
            }
        }
        yield_descriptors(core, number);
        None
    }

    /// The largest batch that may go to the journal; 0 while it cannot be used.
    pub(super) fn entry_bytes_max(&self) -> usize {
        if self.write_back.is_stalled() { 0 } else { self.journal.entry_bytes_max() }
    }

    /// Whether the open frame and the write-back buffer have space for an entry.
    pub(super) fn reserve_entry<D: Disk>(&mut self, core: &Core<D>, length: usize) -> bool {
        !self.write_back.is_full(&core.cx.config) && self.journal.reserve(core, &self.mailbox, length)
    }
}

/// A log that waits for write-back must not hold the descriptors that write-back needs.
fn yield_descriptors<D>(core: &mut Core<D>, number: LogNumber) {
    if core.cx.descriptors.are_scarce() {
        core.logs[number].drop_active_file();
        core.logs[number].next.park();
    }
}

/// Whether the log waits for more appends. Sets its timer if so.
fn lingers<D: Disk>(core: &mut Core<D>, number: LogNumber) -> bool {
    let (cx, appends) = (&mut core.cx, &core.logs[number].appends);
    let Some(first) = appends.queued().front().filter(|_| !cx.config.linger.is_zero() && !cx.is_closing()) else {
        return false;
    };
    let due_ns = first.start_ns.saturating_add(cx.config.linger.as_nanos() as u64);
    let lingers = due_ns > cx.now().boot_ns && appends.queued_bytes() < cx.config.commit_bytes_max as usize / 2;
    if lingers {
        cx.timers().set(number, Timer::Linger, due_ns);
    }
    lingers
}
