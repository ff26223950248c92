//! The idle policy: when the loop spins or sleeps, and whether callers may wake it.

use super::Shard;
use crate::shard::catalog::Catalog;
use crate::shard::context::woken::Woken;
use crate::shard::core::Core;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_disk::{Disk, DiskError, Wait};

/// The longest sleep while a commit is in flight, in ns. Under load, appends that arrive meanwhile join the next commit
/// anyway, and waking for each would cost more than it saves.
const BUSY_SLEEP_NS: u64 = 5_000_000;

#[derive(Default)]
pub(crate) struct IdlePolicy {
    /// Callers do not wake the shard until no commit is in flight.
    doorbell_muted: bool,
    /// A recent append needed a prompt turn, and the next probably will too.
    stay_responsive: bool,
    background_deferred: bool,
    readers_deferred: bool,
    spin_ns: u64,
    /// The last turn ended early to submit background I/O, before it waited for the acknowledged callers.
    pub(super) turn_ended_early: bool,
    /// Set when an application that shares this thread has work.
    host: Option<Arc<Woken>>,
}

impl<D: Disk> Shard<D> {
    /// Makes the shard poll for this long before it sleeps. Use it only with a spare core.
    pub fn spin(&mut self, duration: Duration) {
        self.idle.spin_ns = duration.as_nanos() as u64;
    }

    /// Ends the shard's waits whenever `host` is woken.
    pub(crate) fn share_thread(&mut self, host: Arc<Woken>) {
        self.idle.host = Some(host);
    }

    /// Runs work that no caller waits for. If it could delay a new commit, that is submitted first.
    pub(super) fn run_background(&mut self, has_new_commit: bool) {
        let has_work = self.writer.has_background_work() || !self.inventories.is_empty();
        let follows_commit = self.idle.background_deferred;
        self.idle.background_deferred = has_new_commit && has_work && !self.idle.background_deferred;
        if self.idle.background_deferred {
            return self.core.cx.woken().set();
        }
        self.writer.run_background(&mut self.core);
        self.segments.upkeep.advance(&mut self.core);
        self.continue_watermark_round();
        self.segments.continue_release(&mut self.core);
        self.inventories.step(&self.core, follows_commit);
        self.segments.checkpoint(&self.core, self.writer.appended_bytes());
    }

    /// A log that is still scheduled waits for a buffer or a write slot.
    fn is_busy(&self) -> bool {
        self.writer.is_committing() || self.core.logs.scheduled() > 0 || self.core.cx.is_closing()
    }

    fn deadline_ns(&mut self, is_busy: bool) -> u64 {
        let Core { cx, files, .. } = &mut self.core;
        cx.queue.counters.descriptors.store(cx.descriptors.open() as u64, Ordering::Relaxed);
        let longest = if is_busy { cx.now().boot_ns.saturating_add(BUSY_SLEEP_NS) } else { u64::MAX };
        let background = self.writer.deadline_ns(cx).min(self.inventories.deadline_ns()).min(cx.checkpoint_due_ns());
        cx.timers().next_ns().min(files.deadline_ns(&cx.descriptors)).min(background).min(longest)
    }

    /// Whether a task, or an application that shares this thread, can run.
    fn is_woken(&self) -> bool {
        self.core.cx.woken().is_set() || self.idle.host.as_ref().is_some_and(|host| host.is_set())
    }

    fn has_work(&self) -> bool {
        let has_edits = |catalog: &Catalog<D>| catalog.manifest().is_busy() && !catalog.manifest().is_committing();
        self.has_commands() || self.is_woken() || self.catalog.as_ref().is_some_and(has_edits)
    }

    /// Wakes background work if a commit has ended and none follows. The callers were woken first, and have their cores.
    /// After a slow commit the next one is due soon, and background I/O would slow that too.
    fn announce_gap(&mut self, is_busy: bool) {
        if self.writer.take_acks_were_prompt() && !is_busy && !self.has_commands() {
            self.core.cx.common.services.scheduler.gaps.begin(self.core.cx.now().boot_ns);
        }
    }

    /// Submits I/O and waits for a completion, a caller or a timer.
    pub(super) fn wait(&mut self) -> Result<(), DiskError> {
        if self.is_woken() || !self.commands.is_empty() || !self.writer.tailing_readers.is_empty() {
            let submitted = self.core.cx.disk.turn(Wait::No);
            // Tailing readers are woken after the next commit is submitted, but wait for one turn at most.
            self.idle.readers_deferred = self.idle.turn_ended_early && !self.idle.readers_deferred;
            if !self.idle.readers_deferred {
                self.writer.tailing_readers.wake();
            }
            return submitted;
        }
        let is_busy = self.is_busy();
        self.announce_gap(is_busy);
        let (deadline, demand, cx) = (self.deadline_ns(is_busy), self.writer.take_demand(), &self.core.cx);
        self.idle.stay_responsive |= demand.pipelining || demand.immediate || self.idle.host.is_some();
        self.idle.doorbell_muted &= is_busy && !demand.pipelining && !cx.flushes.awaits_others();
        // Polling counts as sleep, since the thread has nothing to do.
        self.writer.note_sleep(cx);
        if self.idle.doorbell_muted {
            return cx.disk.turn(Wait::Until(deadline));
        }
        if self.idle.spin_ns > 0 && is_busy && self.spin_for_work()? {
            return Ok(());
        }
        let doorbell = cx.disk.doorbell();
        doorbell.about_to_sleep();
        let result = cx.disk.turn(match deadline {
            // Checked again now that callers and other shards ring the doorbell.
            _ if self.has_work() => Wait::No,
            u64::MAX => Wait::Event,
            deadline => Wait::Until(deadline),
        });
        doorbell.awake();
        // Callers arrive faster than commits complete.
        self.idle.doorbell_muted = is_busy && !cx.queue.is_empty() && !std::mem::take(&mut self.idle.stay_responsive);
        result
    }

    /// Submits I/O and leaves the doorbell armed. Returns how long another event loop may wait for the disk.
    pub(crate) fn submit(&mut self) -> Result<Duration, DiskError> {
        let (deadline, disk) = (self.deadline_ns(self.is_busy()), &self.core.cx.disk);
        let in_flight = disk.in_flight();
        disk.turn(Wait::No)?;
        self.writer.tailing_readers.wake();
        self.announce_gap(self.is_busy());
        self.writer.note_sleep(&self.core.cx);
        let disk = &self.core.cx.disk;
        disk.doorbell().about_to_sleep();
        let is_due = self.has_work() || disk.in_flight() != in_flight;
        Ok(Duration::from_nanos(if is_due { 0 } else { deadline.saturating_sub(disk.now().boot_ns) }))
    }

    fn spin_for_work(&self) -> Result<bool, DiskError> {
        let disk = &self.core.cx.disk;
        let until_ns = disk.now().boot_ns.saturating_add(self.idle.spin_ns);
        while disk.now().boot_ns < until_ns {
            disk.turn(Wait::No)?;
            if self.has_work() {
                return Ok(true);
            }
            std::hint::spin_loop();
        }
        Ok(false)
    }
}
