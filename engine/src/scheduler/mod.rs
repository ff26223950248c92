//! Shares the disk between a store's commits and its background I/O.
//!
//! While commits are running, all classes share one `timeline` of small pieces, with time for a commit between any
//! two. A class whose `backlog` grows gets larger pieces sooner, and if that is not enough, `appends` are delayed.
//! Each commit earns write-back a piece instead. Without commits, only the configured caps apply.

mod appends;
pub mod backlog;
pub mod latencies;
pub mod sweeps;
mod timeline;
pub mod write_back;

use crate::config::{COMPACTION_RATE_DEFAULT, CheckedConfig, Removal};
use appends::Appends;
use backlog::{Backlog, Backlogs, Work};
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
    /// Recycling too.
    Removal,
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
    pub sweeps: sweeps::Sweeps,
    busy_until_ns: AtomicU64,
    /// Moving averages of all commits, of those that met no piece, and of the others.
    recent_ns: AtomicU64,
    undisturbed_ns: AtomicU64,
    disturbed_ns: AtomicU64,
    /// The pieces that are running, and when the last one ended.
    running: AtomicU64,
    quiet_since_ns: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    timeline: Timeline,
    backlogs: Backlogs,
    appends: Appends,
    free_bytes: Option<u64>,
}

impl State {
    fn append_limit(&self, now_ns: u64) -> Option<u64> {
        self.backlogs.append_limit(self.free_bytes.unwrap_or(u64::MAX), now_ns)
    }

    /// A class's lane, updated with the demand on it.
    fn lane(&mut self, class: Class, now_ns: u64) -> &mut Lane {
        let lane = self.timeline.lane(class);
        match class {
            Class::Removal => lane.deficit = self.backlogs.of(Work::Removal).deficit(),
            Class::Compaction => lane.deficit = self.backlogs.of(Work::Compaction).deficit(),
            Class::ColdRead => lane.chased_rate = self.appends.rate(now_ns),
            Class::Scrub | Class::Metadata => {}
        }
        lane
    }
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
            Lane::new(0..=0, compaction.map(|_| 16 * MIB), compaction)
                .with_soft_cap(compaction == Some(COMPACTION_RATE_DEFAULT)),
            Lane::new(256 * KIB..=MIB, governed.then_some(MIB), Some(config.scrub_bytes_per_second)),
            Lane::new(256 * KIB..=MIB, Some(128 * MIB), None).with_long_gaps(),
            Lane::new(0..=0, Some(16 * MIB), None),
        ];
        let timeline = Timeline::new(config.removal_budget.as_nanos() as u64, lanes);
        Scheduler { state: Mutex::new(State { timeline, ..State::default() }), ..Scheduler::default() }
    }

    /// Reads or changes a backlog.
    pub fn backlog<T>(&self, work: Work, access: impl FnOnce(&mut Backlog) -> T) -> T {
        access(self.state().backlogs.of(work))
    }

    pub fn set_free_bytes(&self, bytes: u64) {
        self.state().free_bytes = Some(bytes);
    }

    /// Counts appended bytes. While appends are limited, returns when these may be written.
    pub fn admit_appends(&self, bytes: u64, now_ns: u64) -> Option<u64> {
        let mut state = self.state();
        state.backlogs.note_appends(bytes);
        let limit = state.append_limit(now_ns);
        let start_ns = state.appends.admit(bytes, limit, now_ns);
        limit.map(|_| start_ns)
    }

    /// Counts the work that a sealed segment makes. A tiny one makes as much as one of `bytes_min`.
    pub fn note_seal(&self, bytes: u64, bytes_min: u64, is_compacted: bool, now_ns: u64) {
        self.admit_appends(bytes_min.saturating_sub(bytes), now_ns);
        // A pass can take long, and measures its backlog only when it starts.
        self.backlog(Work::Compaction, |backlog| {
            if is_compacted && backlog.is_active(now_ns) {
                backlog.add(bytes, now_ns);
            }
        });
        self.sweeps.note_seal(bytes.max(bytes_min), now_ns);
    }

    /// Counts file space that appends take beyond their own bytes. Its removal would otherwise pass for a one-off
    /// deletion, and could fall behind without bound.
    pub fn note_overhead(&self, bytes: u64) {
        for work in [Work::Expiry, Work::Removal] {
            self.backlog(work, |backlog| backlog.note_appends(bytes));
        }
    }

    /// The limit on appends in bytes per second, if there is one.
    #[must_use]
    pub fn append_limit(&self, now_ns: u64) -> Option<u64> {
        self.state().append_limit(now_ns)
    }

    /// For how long in all that limit has kept appends waiting.
    #[must_use]
    pub fn append_delay(&self) -> Duration {
        Duration::from_nanos(self.state().appends.delayed_ns())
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
        self.is_busy(now_ns) && self.state().timeline.lane(class).rate_min.is_some()
    }

    /// The size for the next piece of a class that can choose it.
    #[must_use]
    pub fn piece_bytes(&self, class: Class, now_ns: u64) -> u64 {
        self.state().lane(class, now_ns).piece_bytes(self.is_busy(now_ns))
    }

    /// Changes a class's guaranteed rate. `None` stops pacing it.
    pub fn set_rate_min(&self, class: Class, rate: Option<u64>) {
        self.state().timeline.lane(class).rate_min = rate;
    }

    /// A class's latest rate, and the number of 50 ms windows in which it waited for commits.
    #[must_use]
    pub fn progress(&self, class: Class) -> (u64, u64) {
        self.state().timeline.lane(class).progress()
    }

    /// Waits until a piece of `bytes` may start or `is_urgent`. The piece ends when the permit is dropped.
    pub async fn admit<D: Disk>(
        self: &Arc<Self>,
        disk: &D,
        class: Class,
        bytes: u64,
        is_urgent: impl Fn() -> bool,
    ) -> Permit<D> {
        let now_ns = disk.now().boot_ns;
        let capped_ns = self.state().lane(class, now_ns).charge_cap(bytes, now_ns);
        let now_ns = sleep_until(disk, capped_ns, |_| is_urgent()).await;
        let is_paced = self.is_paced(class, now_ns) && !is_urgent();
        let slot = if is_paced { self.state().timeline.reserve(class, bytes, now_ns, self.commits()) } else { 0..0 };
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

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
        scheduler.state().timeline.finish(
            self.class,
            self.bytes,
            self.started_ns..now_ns,
            self.slot_end_ns,
            scheduler.commits(),
        );
    }
}
