//! Schedules a store's background I/O around its commits, which never wait for the scheduler.
//!
//! While commits are running, all classes share one `timeline` of small pieces, with time for a commit between any
//! two. Write-back has to keep up with appends, so each commit earns it a piece instead. Without commits, only the
//! configured caps apply.

pub mod latencies;
mod timeline;
pub mod write_back;

use crate::config::{CheckedConfig, Removal};
use latencies::Latencies;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use strandline_disk::{Disk, transfer};
use timeline::{Commits, Lane, Timeline};

/// Background I/O runs at full speed from this long after the last commit.
const IDLE_NS: u64 = 250_000_000;
/// How often a waiting piece checks whether it has become urgent.
const POLL_NS: u64 = 20_000_000;
const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// A kind of background I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Removal,
    /// Counted in the bytes of the files, although little of them is written.
    Recycling,
    Compaction,
    Scrub,
    ColdRead,
    /// Manifest checkpoints and quarantining.
    Metadata,
}

/// Shared by all threads of a store.
#[derive(Debug, Default)]
pub struct Scheduler {
    pub latencies: Latencies,
    busy_until_ns: AtomicU64,
    /// Moving averages of all commits, of those that met no piece, and of the others.
    recent_ns: AtomicU64,
    undisturbed_ns: AtomicU64,
    disturbed_ns: AtomicU64,
    /// The pieces that are running, and when the last one ended.
    running: AtomicU64,
    quiet_since_ns: AtomicU64,
    timeline: Mutex<Timeline>,
}

impl Scheduler {
    #[must_use]
    pub fn new(config: &CheckedConfig) -> Scheduler {
        let (governed, compaction) = (config.removal == Removal::Governed, config.compaction_bytes_per_second);
        // Much of a discard's time is fixed, so smaller pieces cost rate and gain little.
        let removal_bytes_min =
            (config.removal_budget.as_micros() as u64 * 512 * KIB / 1_000).clamp(128 * KIB, 512 * KIB);
        let lanes = [
            Lane::new(removal_bytes_min..=4 * MIB, governed.then_some(config.removal_bytes_per_second_min), None),
            Lane::new(0..=0, governed.then_some(256 * MIB), None).at_minimum(),
            Lane::new(0..=0, compaction.map(|_| 16 * MIB), compaction),
            Lane::new(256 * KIB..=MIB, governed.then_some(MIB), Some(config.scrub_bytes_per_second)),
            Lane::new(256 * KIB..=MIB, Some(128 * MIB), None).with_long_gaps(),
            Lane::new(0..=0, Some(16 * MIB), None),
        ];
        let timeline = Mutex::new(Timeline::new(config.removal_budget.as_nanos() as u64, lanes));
        Scheduler { timeline, ..Scheduler::default() }
    }

    /// Records a commit. Shards may overwrite each other's samples, which does no harm.
    pub fn note_commit(&self, started_ns: u64, now_ns: u64) {
        let took_ns = now_ns.saturating_sub(started_ns);
        let add = |average: &AtomicU64| average.store(timeline::average(average.load(Relaxed), took_ns), Relaxed);
        self.latencies.note(took_ns);
        self.busy_until_ns.store(now_ns + IDLE_NS, Relaxed);
        add(&self.recent_ns);
        let is_undisturbed = self.running.load(Relaxed) == 0 && started_ns >= self.quiet_since_ns.load(Relaxed);
        add(if is_undisturbed { &self.undisturbed_ns } else { &self.disturbed_ns });
    }

    /// Whether there was a commit recently.
    #[must_use]
    pub fn is_busy(&self, now_ns: u64) -> bool {
        now_ns < self.busy_until_ns.load(Relaxed)
    }

    /// Whether the last commit was less than `within_ns` ago, which is at most the time that [`Scheduler::is_busy`] uses.
    #[must_use]
    pub fn had_commit_within(&self, within_ns: u64, now_ns: u64) -> bool {
        self.is_busy(now_ns + (IDLE_NS - within_ns))
    }

    /// Whether a class has to take turns with commits now.
    #[must_use]
    pub fn is_paced(&self, class: Class, now_ns: u64) -> bool {
        self.is_busy(now_ns) && self.timeline().lane(class).rate_min.is_some()
    }

    /// The size for the next piece of a class that can choose it.
    #[must_use]
    pub fn piece_bytes(&self, class: Class, now_ns: u64) -> u64 {
        self.timeline().lane(class).piece_bytes(self.is_busy(now_ns))
    }

    /// Changes a class's guaranteed rate. `None` stops pacing it.
    pub fn set_rate_min(&self, class: Class, rate: Option<u64>) {
        self.timeline().lane(class).rate_min = rate;
    }

    /// A class's latest rate, and the number of 50 ms windows in which it waited for commits.
    #[must_use]
    pub fn progress(&self, class: Class) -> (u64, u64) {
        self.timeline().lane(class).progress()
    }

    /// Waits until a piece of `bytes` may start or `is_urgent`. The piece ends when the permit is dropped.
    pub async fn admit<D: Disk>(
        self: &Arc<Self>,
        disk: &D,
        class: Class,
        bytes: u64,
        is_urgent: impl Fn() -> bool,
    ) -> Permit<D> {
        let capped_ns = self.timeline().lane(class).charge_cap(bytes, disk.now().boot_ns);
        let now_ns = sleep_until(disk, capped_ns, |_| is_urgent()).await;
        let is_paced = self.is_paced(class, now_ns) && !is_urgent();
        let slot = if is_paced { self.timeline().reserve(class, bytes, now_ns, self.commits()) } else { 0..0 };
        let started_ns = sleep_until(disk, slot.start, |now_ns| is_urgent() || !self.is_busy(now_ns)).await;
        self.running.fetch_add(1, Relaxed);
        Permit { scheduler: self.clone(), disk: disk.clone(), class, bytes, started_ns, slot_end_ns: slot.end }
    }

    fn commits(&self) -> Commits {
        Commits {
            recent_ns: self.recent_ns.load(Relaxed),
            undisturbed_ns: self.undisturbed_ns.load(Relaxed),
            disturbed_ns: self.disturbed_ns.load(Relaxed),
        }
    }

    fn timeline(&self) -> MutexGuard<'_, Timeline> {
        self.timeline.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the time afterwards.
async fn sleep_until(disk: &impl Disk, due_ns: u64, ends_early: impl Fn(u64) -> bool) -> u64 {
    loop {
        let now_ns = disk.now().boot_ns;
        let pause = Duration::from_nanos(due_ns.saturating_sub(now_ns).min(POLL_NS));
        if pause.is_zero() || ends_early(now_ns) || transfer::sleep(disk, pause).await.is_err() {
            return now_ns;
        }
    }
}

/// A running piece.
#[must_use]
pub struct Permit<D: Disk> {
    scheduler: Arc<Scheduler>,
    disk: D,
    class: Class,
    bytes: u64,
    started_ns: u64,
    slot_end_ns: u64,
}

impl<D: Disk> Drop for Permit<D> {
    fn drop(&mut self) {
        let (scheduler, now_ns) = (&self.scheduler, self.disk.now().boot_ns);
        scheduler.quiet_since_ns.store(now_ns, Relaxed);
        scheduler.running.fetch_sub(1, Relaxed);
        scheduler.timeline().finish(
            self.class,
            self.bytes,
            self.started_ns..now_ns,
            self.slot_end_ns,
            scheduler.commits(),
        );
    }
}
