//! The idle policy: when the loop gathers callers, spins or sleeps, and whether callers may wake it.

use super::Shard;
use crate::shard::catalog::Catalog;
use crate::shard::context::Context;
use crate::shard::core::Core;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_disk::{Disk, DiskError, Wait};

/// The longest sleep while a commit is in flight, in ns. Under load, appends that arrive meanwhile join the next commit
/// anyway, and waking for each would cost more than it saves.
const BUSY_SLEEP_NS: u64 = 5_000_000;

/// Gathering lasts at most this many times the `gather` setting.
const GATHER_PAUSES_MAX: u64 = 10;

#[derive(Default)]
pub struct IdlePolicy {
    /// Callers do not wake the shard until no commit is in flight.
    doorbell_muted: bool,
    /// A recent append needed a prompt turn, and the next probably will too.
    stay_responsive: bool,
    background_deferred: bool,
    gather_ns: u64,
    spin_ns: u64,
}

impl<D: Disk> Shard<D> {
    /// Makes the shard poll for this long before it sleeps. Use it only with a spare core.
    pub fn spin(&mut self, duration: Duration) {
        self.idle.spin_ns = duration.as_nanos() as u64;
    }

    /// Makes the shard wait this long for acknowledged callers to append again. Needs a real clock.
    pub fn gather_for(&mut self, duration: Duration) {
        self.idle.gather_ns = duration.as_nanos() as u64;
    }

    /// Callers that were acknowledged together tend to come back together: yields briefly so that they share a commit.
    pub(super) fn gather(&mut self) {
        let (acknowledged, is_bulk) = self.writer.take_acknowledged();
        if acknowledged < 2 || self.idle.gather_ns == 0 || self.core.cx.is_closing() {
            return;
        }
        let (started_ns, mut received) = (self.core.cx.disk.now().boot_ns, 0);
        // Bulk data is pipelined, so waiting for all of it would only leave the disk idle.
        let limit_ns = started_ns + self.idle.gather_ns * if is_bulk { 1 } else { GATHER_PAUSES_MAX };
        // The first caller has to wake up; after that, only a pause ends the wait.
        let mut until_ns = limit_ns.min(started_ns + 3 * self.idle.gather_ns);
        loop {
            let count = self.receive();
            received += count;
            if received >= acknowledged {
                return;
            }
            if count > 0 && self.writer.stages_early() {
                self.stage();
            }
            let now_ns = self.core.cx.disk.now().boot_ns;
            if count > 0 {
                until_ns = limit_ns.min(now_ns + self.idle.gather_ns);
            }
            if now_ns >= until_ns {
                return;
            }
            if count == 0 {
                std::thread::yield_now();
            }
        }
    }

    /// Runs work that no caller waits for. If it could delay a new commit, that is submitted first.
    pub(super) fn run_background(&mut self, has_new_commit: bool) {
        let has_work = self.writer.has_background_work() || self.reader.has_evictions();
        self.idle.background_deferred = has_new_commit && has_work && !self.idle.background_deferred;
        if self.idle.background_deferred {
            return self.core.cx.woken().set();
        }
        self.writer.run_background(&mut self.core);
        self.reader.evict(&self.core.logs);
    }

    /// Submits I/O and waits for a completion, a caller or a timer.
    pub(super) fn wait(&mut self) -> Result<(), DiskError> {
        let (Core { cx, logs, files, .. }, idle) = (&mut self.core, &mut self.idle);
        if cx.woken().is_set() {
            return cx.disk.turn(Wait::No);
        }
        cx.queue.counters.descriptors.store(cx.descriptors.open() as u64, Ordering::Relaxed);
        // A log that is still scheduled waits for a buffer or a write slot.
        let is_busy = self.writer.is_committing() || logs.scheduled() > 0 || cx.is_closing();
        let longest = if is_busy { cx.now().boot_ns.saturating_add(BUSY_SLEEP_NS) } else { u64::MAX };
        let deadline =
            cx.timers().next_ns().min(files.deadline_ns(&cx.descriptors)).min(self.writer.deadline_ns()).min(longest);
        let demand = self.writer.take_demand();
        idle.stay_responsive |= demand.pipelining || demand.immediate;
        idle.doorbell_muted &= is_busy && !demand.pipelining && !cx.flushes.awaits_others();
        if idle.doorbell_muted {
            return cx.disk.turn(Wait::Until(deadline));
        }
        if idle.spin_ns > 0 && is_busy && spin_for_work(cx, idle.spin_ns)? {
            return Ok(());
        }
        let doorbell = cx.disk.doorbell();
        doorbell.about_to_sleep();
        // Checked again now that callers and other shards ring the doorbell.
        let has_edits = self
            .catalog
            .as_ref()
            .map(Catalog::manifest)
            .is_some_and(|manifest| manifest.is_busy() && !manifest.is_committing());
        let result = cx.disk.turn(match deadline {
            _ if has_edits || has_work(cx) => Wait::No,
            u64::MAX => Wait::Event,
            deadline => Wait::Until(deadline),
        });
        doorbell.awake();
        // Callers arrive faster than commits complete.
        idle.doorbell_muted = is_busy && !cx.queue.is_empty() && !std::mem::take(&mut idle.stay_responsive);
        result
    }
}

fn has_work<D: Disk>(cx: &Context<D>) -> bool {
    !cx.queue.is_empty() || cx.woken().is_set()
}

fn spin_for_work<D: Disk>(cx: &Context<D>, spin_ns: u64) -> Result<bool, DiskError> {
    let until_ns = cx.disk.now().boot_ns.saturating_add(spin_ns);
    while cx.disk.now().boot_ns < until_ns {
        cx.disk.turn(Wait::No)?;
        if has_work(cx) {
            return Ok(true);
        }
        std::hint::spin_loop();
    }
    Ok(false)
}
