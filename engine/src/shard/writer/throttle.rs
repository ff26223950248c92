//! Back-pressure: holds appends in their log's queue while reclaiming is behind, or is about to make space for them.

use crate::error::AppendError;
use crate::log::Log;
use crate::removal::space::pressure::{Pressure, Stage};
use crate::scheduler::backlog::Work;
use crate::shard::context::Context;
use crate::shard::context::timers::Timer;
use crate::shard::core::Core;
use crate::shard::protocol::{Admitted, LogNumber};
use std::time::Duration;
use strandline_disk::Disk;

/// Without a limit, appends are reported to the scheduler in steps of this size.
const REPORT_BYTES: usize = 256 << 10;
/// How often a held log checks whether it still has to wait.
const POLL: Duration = Duration::from_millis(20);

#[derive(Default)]
pub struct Throttle {
    unreported: usize,
    is_limited: bool,
}

impl Throttle {
    /// Counts an append, and returns when it may be written.
    #[inline]
    pub fn admit<D>(&mut self, cx: &Context<D>, bytes: usize, now_ns: u64) -> u64 {
        self.unreported += bytes;
        if self.unreported < REPORT_BYTES && !self.is_limited {
            return now_ns;
        }
        let start_ns = cx.siblings.removal.scheduler.admit_appends(std::mem::take(&mut self.unreported) as u64, now_ns);
        self.is_limited = start_ns.is_some();
        start_ns.unwrap_or(now_ns)
    }
}

/// Whether the log's next append cannot be staged now. It is then either rejected or tried again by a timer.
#[inline]
pub fn holds<D: Disk>(core: &mut Core<D>, number: LogNumber) -> bool {
    let log = &core.logs[number];
    let Some(first) = log.appends.queued().front() else { return false };
    let now_ns = core.cx.now().boot_ns;
    if first.awaits_space && core.cx.siblings.removal.gauge.stage() == Stage::Hard {
        let error = almost_full(&core.cx, log);
        wait_for_space(core, number, &error);
        return true;
    }
    // An operation behind it may be the very work that has to catch up.
    let is_held = first.start_ns > now_ns
        && !log.gate.has_waiting()
        && !core.cx.is_closing()
        && core.cx.siblings.removal.scheduler.append_limit(now_ns).is_some();
    if is_held {
        core.cx.set_timer(number, Timer::Throttle, Duration::from_nanos(first.start_ns - now_ns).min(POLL));
    }
    is_held
}

/// Has the log's queued appends tried again if space is being freed, and rejects them otherwise.
pub fn wait_for_space<D: Disk>(core: &mut Core<D>, number: LogNumber, error: &AppendError) {
    match expects_space(&core.cx, &core.logs[number]) {
        true => core.cx.set_timer(number, Timer::Throttle, POLL),
        false => core.reject_queued(number, error),
    }
}

/// Whether space is about to be freed. Asks for a retention pass if one could free some.
pub fn expects_space<D: Disk>(cx: &Context<D>, log: &Log<Admitted>) -> bool {
    let removal = &cx.siblings.removal;
    let now_ns = cx.now().boot_ns;
    if cx.is_closing() || removal.inbox.is_closed() {
        return false;
    }
    // The next sample closes the pool.
    let releases_pool =
        removal.gauge.has_refusal() && removal.gauge.read().marks.soft > 0 && removal.spares.count().0 > 0;
    // A pass cannot end while one of its operations waits behind these appends.
    let is_in_the_way = log.gate.has_waiting() && log.batches_before_operation() > 0;
    let expects_expiry = !is_in_the_way
        && (removal.scheduler.sweeps.request_space(now_ns) || removal.is_freeing_space(Work::Expiry, now_ns));
    expects_expiry
        || releases_pool
        || removal.spares.count_to_remove() > 0
        || removal.is_freeing_space(Work::Removal, now_ns)
}

pub fn almost_full<D>(cx: &Context<D>, log: &Log<Admitted>) -> AppendError {
    let Pressure { free, marks, .. } = cx.siblings.removal.gauge.read();
    AppendError::DiskAlmostFull { log: log.id.clone(), free, mark: marks.hard }
}
