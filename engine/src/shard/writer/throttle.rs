//! Back-pressure: delays appends in their log's queue while space reclamation lags, or is about to free space for them.

use crate::claimant::Claimant;
use crate::error::AppendError;
use crate::log::Log;
use crate::log::access::Reservation;
use crate::log::preallocation::BYTES_MIN;
use crate::removal::space::pressure::{Pressure, Stage};
use crate::scheduler::backlog::Work;
use crate::shard::context::Context;
use crate::shard::context::timers::Timer;
use crate::shard::core::Core;
use crate::shard::protocol::{Admitted, LogNumber};
use std::collections::BTreeSet;

use std::time::Duration;
use strandline_disk::Disk;

/// Without a limit, appends are reported to the scheduler in steps of this size.
const REPORT_BYTES: usize = 256 << 10;
/// How often a throttled log checks whether it still has to wait.
const POLL: Duration = Duration::from_millis(20);

/// How long bookkeeping waits for compaction or the emergency reserve.
const BOOKKEEPING_WAIT_NS: u64 = 500_000_000;

#[derive(Default)]
pub(crate) struct Throttle {
    unreported: usize,
    is_limited: bool,
    pub space_queue: SpaceQueue,
}

/// The logs that wait for the disk to fall below its hard threshold. Only the first checks that, on a timer.
#[derive(Default)]
pub(crate) struct SpaceQueue {
    first: Option<LogNumber>,
    others: BTreeSet<LogNumber>,
}

impl SpaceQueue {
    /// Returns whether this log has to do the checking.
    fn join(&mut self, number: LogNumber) -> bool {
        let is_first = *self.first.get_or_insert(number) == number;
        if !is_first {
            self.others.insert(number);
        }
        is_first
    }

    /// Removes a log that is deleted or about to be staged. It joins again if it still has to wait.
    pub(crate) fn leave(&mut self, number: LogNumber) {
        self.first.take_if(|first| *first == number);
        self.others.remove(&number);
    }

    /// The next log to wake, once the first no longer waits.
    #[inline]
    pub(crate) fn pop_released(&mut self) -> Option<LogNumber> {
        if self.first.is_some() { None } else { self.others.pop_first() }
    }
}

impl Throttle {
    pub(crate) fn is_limited(&self) -> bool {
        self.is_limited
    }

    /// Counts an append, and returns when it may be written.
    #[inline]
    pub(crate) fn admit<D>(&mut self, cx: &Context<D>, bytes: usize, now_ns: u64) -> u64 {
        self.unreported += bytes;
        if self.unreported < REPORT_BYTES && !self.is_limited {
            return now_ns;
        }
        let start_ns = cx.common.services.scheduler.admit_appends(std::mem::take(&mut self.unreported) as u64, now_ns);
        self.is_limited = start_ns.is_some();
        start_ns.unwrap_or(now_ns)
    }
}

/// Whether the disk is too full for a log's appends.
#[inline]
pub(crate) fn lacks_space<D>(cx: &Context<D>, log: &Log<Admitted>) -> bool {
    cx.common.services.gauge.stage() == Stage::Hard && log.claimant() == Claimant::Producer
}

/// Has the consumer offsets compacted before they take much of what is left.
#[cold]
pub(crate) fn note_bookkeeping<D>(cx: &Context<D>, bytes: usize) {
    let services = &cx.common.services;
    services.scheduler.sweeps.note_bookkeeping(bytes as u64, services.gauge.read().free);
}

/// A pass could not get to the logs of an atomic write, so neither that nor the appends before it wait for one.
fn may_await_space<D: Disk>(cx: &Context<D>, log: &Log<Admitted>) -> bool {
    let is_in_round = log.shared.access.reservation() == Reservation::Active
        || log.appends.queued().front().is_some_and(|first| first.is_reserved);
    expects_space(cx) && !is_in_round
}

/// Whether the log's next append cannot be staged now. It is then either rejected or scheduled again later.
#[inline]
pub(crate) fn must_wait<D: Disk>(core: &mut Core<D>, queue: &mut SpaceQueue, number: LogNumber) -> bool {
    let log = &core.logs[number];
    let Some(first) = log.appends.queued().front() else { return false };
    let now_ns = core.cx.now().boot_ns;
    if first.awaits_space && lacks_space(&core.cx, log) {
        if !may_await_space(&core.cx, log) {
            let error = almost_full(&core.cx, log);
            core.reject_queued(number, &error);
        } else if queue.join(number) {
            core.cx.set_timer(number, Timer::Throttle, POLL);
        }
        return true;
    }
    if first.start_ns <= now_ns || core.cx.is_closing() {
        return false;
    }
    let Some(limit) = core.cx.common.services.scheduler.append_limit(now_ns) else { return false };
    let delay = Duration::from_nanos(first.start_ns - now_ns);
    // An operation behind it may be the very work that has to catch up. Such appends run ahead, by a full queue at most.
    if log.gate.has_waiting() && delay.as_secs_f64() * (limit as f64) < core.cx.config.outstanding_bytes_max as f64 {
        return false;
    }
    core.cx.set_timer(number, Timer::Throttle, delay.min(POLL));
    true
}

/// Retries the log's queued appends later if space is being freed, and rejects them otherwise.
pub(crate) fn wait_for_space<D: Disk>(core: &mut Core<D>, number: LogNumber, error: &AppendError) {
    let log = &core.logs[number];
    let mut waits = may_await_space(&core.cx, log);
    if log.claimant() == Claimant::Bookkeeping && !core.cx.is_closing() {
        let common = &core.cx.common;
        if common.services.gauge.free_now(&core.cx.env().disk) < 2 * BYTES_MIN
            && common.policies.as_ref().is_some_and(|all| all.read().has_queues())
        {
            common.services.request_reserve();
        }
        waits |= log
            .appends
            .queued()
            .front()
            .is_some_and(|first| core.cx.now().boot_ns < first.start_ns + BOOKKEEPING_WAIT_NS);
    }
    if !waits {
        return core.reject_queued(number, error);
    }
    core.logs[number].appends.await_space();
    core.cx.set_timer(number, Timer::Throttle, POLL);
}

/// Whether space is about to be freed. Asks for a retention pass if one could free some.
pub(crate) fn expects_space<D: Disk>(cx: &Context<D>) -> bool {
    let services = &cx.common.services;
    let now_ns = cx.now().boot_ns;
    if cx.is_closing() || services.inbox.is_closed() {
        return false;
    }
    services.scheduler.sweeps.request_space(now_ns)
        || services.is_freeing_space(Work::Expiry, now_ns)
        || services.is_freeing_space(Work::Upload, now_ns)
        || services.spares.count_to_remove() > 0
        || services.is_freeing_space(Work::Removal, now_ns)
        || services.release_spares()
}

pub(crate) fn almost_full<D>(cx: &Context<D>, log: &Log<Admitted>) -> AppendError {
    let Pressure { free, marks, .. } = cx.common.services.gauge.read();
    AppendError::DiskAlmostFull { log: log.id.clone(), free, mark: marks.hard }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_log_checks_for_space_however_many_wait() {
        for logs in [100, 1_000] {
            let mut queue = SpaceQueue::default();
            assert_eq!((0..logs).filter(|log| queue.join(LogNumber(*log))).count(), 1);
            queue.leave(LogNumber(0));
            assert!(queue.join(LogNumber(0)));
            queue.leave(LogNumber(1));
            assert_eq!(queue.pop_released(), None);
            queue.leave(LogNumber(0));
            assert!(std::iter::from_fn(|| queue.pop_released()).eq((2..logs).map(LogNumber)));
        }
    }
}
