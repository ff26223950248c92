//! Shares the disk between a store's commits and its background I/O.
//!
//! While commits are running, background I/O is split into small requests, called pieces, under one rule: each class
//! gets the rate that it `need`s to keep up, and beyond that only the surplus that the latency `budget` allows. If a
//! `backlog` grows even so, `appends` are delayed. Write-back is paced separately, at one piece per commit. Without
//! commits, only the configured rate limits apply.

mod appends;
pub(crate) mod backlog;
mod budget;
mod checkpoints;
pub(crate) mod gap;
mod lane;
pub(crate) mod latencies;
pub(crate) mod need;
pub(crate) mod observer;
pub(crate) mod sweeps;
mod timeline;
pub(crate) mod window;
pub(crate) mod write_back;

use crate::config::{COMPACTION_RATE_DEFAULT, CheckedConfig, Removal};
use antidote::{Mutex, MutexGuard};
use appends::Appends;
use backlog::{Backlog, Backlogs, Work};
use budget::Budget;
use checkpoints::Checkpoints;
use gap::Gaps;
use lane::Lane;
use latencies::Latencies;
use need::{CATCH_UP_FACTOR, Deadline, Need};
use observer::{Arrival, Observer};
use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use strandline_disk::{Disk, transfer};
use timeline::Timeline;

/// Background I/O runs at full speed from this long after the last commit.
const IDLE_NS: u64 = 250_000_000;
/// The same delay for reads, from the last commit of a producer. It is shorter because a caller waits, and does not apply
/// within a second of bursty commits.
const READS_IDLE_NS: u64 = 30_000_000;
const BURST_MEMORY_NS: u64 = 1_000_000_000;
/// How often a waiting piece checks whether it has become urgent.
const POLL_NS: u64 = 20_000_000;
const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
/// The rate in bytes per second that reads and uploads get even if their logs are not growing.
pub(crate) const READ_RATE_MIN: u64 = 32 * MIB;
/// A smaller read delays a commit no more than a piece would.
pub(crate) const LARGE_READ_BYTES: usize = 128 << 10;
/// A scan with reads of this size still raises the median latency of appends tenfold, unless it is paced.
pub(crate) const PACED_READ_BYTES: usize = 32 << 10;

/// About half of what one connection to S3 carries.
const UPLOAD_RATE_PER_PART: u64 = 40 * MIB;

/// A kind of background I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Includes recycling and erasure.
    Removal,
    Orphans,
    Compaction,
    Scrub,
    ColdRead,
    Upload,
    /// Checkpoints of the manifest and of indexes.
    Metadata,
}

const CLASSES: usize = Class::ALL.len();

impl Class {
    pub const ALL: [Class; 7] = [
        Class::Removal,
        Class::Orphans,
        Class::Compaction,
        Class::Scrub,
        Class::ColdRead,
        Class::Upload,
        Class::Metadata,
    ];

    /// The name in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        ["removal", "orphans", "compaction", "scrub", "reads", "uploads", "checkpoints"][self as usize]
    }
}

/// What the scheduler needs to know about a reader.
#[derive(Clone, Copy)]
pub struct Reader<'a> {
    pub need: &'a Cell<Need>,
    /// The idle windows between the commits of its shard.
    pub gaps: &'a Gaps,
}

/// Shared by all threads of a store.
#[derive(Debug, Default)]
pub struct Scheduler {
    pub latencies: Latencies,
    pub sweeps: sweeps::Sweeps,
    /// The idle windows between commits, for all pieces except a shard's reads.
    pub gaps: Gaps,
    checkpoints: Checkpoints,
    busy_until_ns: AtomicU64,
    /// The same for the commits of producers alone.
    producing_until_ns: AtomicU64,
    bursty_until_ns: AtomicU64,
    /// A copy of [`Timeline::quiet_from_ns`] that needs no lock.
    quiet_from_ns: AtomicU64,
    /// The bytes of paced reads that the routing has not counted yet.
    read_bytes: AtomicU64,
    upload_parts_max: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    timeline: Timeline,
    backlogs: Backlogs,
    appends: Appends,
    /// For `erase_within`.
    erasure: Deadline,
    free_bytes: Option<u64>,
    /// Whether something uploads segments, and the bucket takes them.
    is_uploading: bool,
}

impl State {
    fn append_limit(&self, now_ns: u64) -> Option<u64> {
        self.backlogs.append_limit(self.free_bytes.unwrap_or(u64::MAX), self.appends.sustained_rate, now_ns)
    }

    /// A class's lane, updated with the demand on it.
    fn lane(&mut self, class: Class, now_ns: u64) -> &mut Lane {
        let (deficit, rate) = match class {
            Class::Removal => (self.backlogs.of(Work::Removal).deficit(), self.erasure.rate(now_ns)),
            Class::Orphans => (self.backlogs.of(Work::Removal).deficit(), 0),
            Class::Compaction => (self.backlogs.of(Work::Compaction).deficit(), 0),
            Class::Upload => (self.backlogs.of(Work::Upload).deficit(), CATCH_UP_FACTOR * self.appends.rate(now_ns)),
            // Each reader brings its own need.
            Class::ColdRead | Class::Scrub | Class::Metadata => (0, 0),
        };
        let lane = self.timeline.lane(class);
        lane.set_demand(deficit, rate);
        lane
    }
}

fn lane_for(class: Class, config: &CheckedConfig) -> Lane {
    let (governed, compaction) = (config.removal == Removal::Governed, config.compaction_bytes_per_second);
    // Much of a piece's time is fixed, so smaller ones cost rate and gain little. Only a tighter budget shrinks them.
    let smallest =
        |least: u64, default: u64| (config.removal_budget.as_micros() as u64 * default / 1_000).clamp(least, default);
    match class {
        Class::Removal | Class::Orphans => {
            let rate_min = governed.then_some(config.removal_bytes_per_second_min);
            Lane::new(smallest(128 * KIB, 512 * KIB)..=4 * MIB, rate_min, None)
        }
        Class::Compaction => Lane::new(0..=0, compaction.map(|_| 16 * MIB), compaction)
            .with_soft_cap(compaction == Some(COMPACTION_RATE_DEFAULT)),
        Class::Scrub => Lane::new(128 * KIB..=MIB, governed.then_some(MIB), Some(config.scrub_bytes_per_second)),
        Class::ColdRead | Class::Upload => Lane::new(smallest(64 * KIB, 128 * KIB)..=MIB, Some(READ_RATE_MIN), None),
        Class::Metadata => Lane::new(0..=0, Some(16 * MIB), None),
    }
}

impl Scheduler {
    #[must_use]
    pub fn new(config: &CheckedConfig) -> Scheduler {
        let lanes = Class::ALL.map(|class| lane_for(class, config));
        let timeline = Timeline::new(config.removal_budget.as_nanos() as u64, lanes);
        // A rewrite and the removal of its old file share one step.
        let erasure =
            Deadline::new(config.erase_step().map(|step| (step / 2).as_nanos().try_into().unwrap_or(u64::MAX)));
        Scheduler {
            state: Mutex::new(State { timeline, erasure, ..State::default() }),
            upload_parts_max: config.upload_parts_max(),
            checkpoints: Checkpoints::new(config),
            ..Scheduler::default()
        }
    }

    /// How many parts have to be uploaded at once to keep up with the appends.
    #[must_use]
    pub fn upload_parts(&self) -> usize {
        let needed = self.state().appends.sustained_rate / UPLOAD_RATE_PER_PART;
        (needed as usize).min(self.upload_parts_max).max(crate::config::UPLOAD_PARTS_MIN)
    }

    /// How far a reader has to read ahead to outrun the appends: 8 ms of them.
    #[must_use]
    pub fn read_ahead_bytes(&self) -> u64 {
        self.state().appends.sustained_rate / 128 / MIB * MIB
    }

    /// Reads or changes a backlog.
    pub fn backlog<T>(&self, work: Work, access: impl FnOnce(&mut Backlog) -> T) -> T {
        access(self.state().backlogs.of(work))
    }

    /// Counts I/O that has to be done in time for `erase_within`, if that is set.
    pub fn note_erasure(&self, bytes: u64, now_ns: u64) {
        self.state().erasure.add(bytes, now_ns);
    }

    /// Whether meeting `erase_within` needs more than removal's guaranteed rate.
    pub(crate) fn is_erasure_urgent(&self, now_ns: u64) -> bool {
        let mut state = self.state();
        Some(state.erasure.rate(now_ns)) > state.timeline.lane(Class::Removal).rate_min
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
        self.checkpoints.follow(state.appends.rate(now_ns).max(state.appends.sustained_rate));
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

    /// Takes a new measurement of the bytes that wait for their upload. `None` while none can be uploaded, since an outage
    /// must not slow producers.
    pub fn set_upload_backlog(&self, bytes: Option<u64>, now_ns: u64) {
        let mut state = self.state();
        state.is_uploading = bytes.is_some();
        state.backlogs.of(Work::Upload).set(bytes.unwrap_or(0), now_ns);
    }

    /// Counts a sealed segment that stays on the disk until it is uploaded.
    pub fn note_awaited_upload(&self, bytes: u64, now_ns: u64) {
        let mut state = self.state();
        if state.is_uploading {
            state.backlogs.of(Work::Upload).add(bytes, now_ns);
        }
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

    /// Records a commit, and takes the latencies that its shard has observed.
    #[inline]
    pub fn note_commit(&self, observer: &mut Observer, started_ns: u64, now_ns: u64) {
        self.latencies.note(now_ns.saturating_sub(started_ns));
        self.busy_until_ns.store(now_ns + IDLE_NS, Relaxed);
        observer.report(now_ns, |latency| self.state().timeline.budget.observe(latency, now_ns));
    }

    /// Records that a commit had more than the offsets and outputs of consumers. Only such commits pace reads, or the
    /// consumers of a backlog would hold up their own.
    #[inline]
    pub fn note_production(&self, started_ns: u64, now_ns: u64) {
        if self.has_produced_within(IDLE_NS, started_ns) && !self.has_produced_within(READS_IDLE_NS, started_ns) {
            self.bursty_until_ns.store(now_ns + BURST_MEMORY_NS, Relaxed);
        }
        self.producing_until_ns.store(now_ns + IDLE_NS, Relaxed);
    }

    /// Stamps appends that were submitted at `at_ns`.
    #[must_use]
    pub fn arrival(&self, at_ns: u64) -> Arrival {
        Arrival::new(at_ns, at_ns >= self.quiet_from_ns.load(Relaxed))
    }

    pub(crate) fn budget<T>(&self, read: impl FnOnce(&Budget) -> T) -> T {
        read(&self.state().timeline.budget)
    }

    /// Whether there was a commit recently.
    #[must_use]
    pub fn is_busy(&self, now_ns: u64) -> bool {
        now_ns < self.busy_until_ns.load(Relaxed)
    }

    /// Whether the last commit was less than `within_ns` ago, which is at most the time that [`Scheduler::is_busy`] uses.
    fn had_commit_within(&self, within_ns: u64, now_ns: u64) -> bool {
        self.is_busy(now_ns + (IDLE_NS - within_ns))
    }

    /// The same for the commits of producers.
    fn has_produced_within(&self, within_ns: u64, now_ns: u64) -> bool {
        now_ns + (IDLE_NS - within_ns) < self.producing_until_ns.load(Relaxed)
    }

    /// Whether large reads have to take turns with commits now.
    pub(crate) fn paces_reads(&self, now_ns: u64) -> bool {
        let is_bursty = now_ns < self.bursty_until_ns.load(Relaxed);
        self.has_produced_within(if is_bursty { IDLE_NS } else { READS_IDLE_NS }, now_ns)
    }

    /// Whether a read of this size has to take turns with commits now.
    pub(crate) fn paces_read_of(&self, bytes: usize, now_ns: u64) -> bool {
        bytes >= PACED_READ_BYTES && self.paces_reads(now_ns)
    }

    /// Records a large unpaced read, so that the appends that it delayed do not count towards the usual latency.
    pub(crate) fn note_unpaced_read(&self, time: Range<u64>) {
        let timeline = &mut self.state().timeline;
        timeline.note_unpaced(Class::ColdRead, time);
        self.quiet_from_ns.store(timeline.quiet_from_ns(), Relaxed);
    }

    /// Whether a class has to take turns with commits now.
    #[must_use]
    pub fn is_paced(&self, class: Class, now_ns: u64) -> bool {
        self.is_busy(now_ns) && self.state().timeline.lane(class).rate_min.is_some()
    }

    /// The size for the next piece of a class that can choose it.
    #[must_use]
    pub fn piece_bytes(&self, class: Class, now_ns: u64) -> u64 {
        let mut state = self.state();
        let lane = state.lane(class, now_ns);
        // Only uploads follow a rate without a backlog that would enlarge their pieces.
        lane.piece_bytes(self.is_busy(now_ns), if class == Class::Upload { lane.need.owed_bytes(now_ns) } else { 0 })
    }

    /// The size for the next piece of a reader with this need.
    #[must_use]
    pub fn read_bytes(&self, need: Need, now_ns: u64) -> u64 {
        self.state().timeline.lane(Class::ColdRead).read_bytes(self.is_busy(now_ns), need, now_ns)
    }

    /// The bytes of paced reads since the last call.
    pub(crate) fn take_read_bytes(&self) -> u64 {
        self.read_bytes.swap(0, Relaxed)
    }

    /// Changes a class's guaranteed rate. `None` stops pacing it.
    pub fn set_rate_min(&self, class: Class, rate: Option<u64>) {
        self.state().timeline.lane(class).rate_min = rate;
    }

    /// The latest rate of removing segments or orphans, and the number of 50 ms windows in which either had to wait.
    #[must_use]
    pub fn removal_progress(&self) -> (u64, u64) {
        let timeline = &mut self.state().timeline;
        let [segments, orphans] = [Class::Removal, Class::Orphans].map(|class| {
            let lane = timeline.lane(class);
            (lane.next_start_ns, lane.rate, lane.delayed_windows)
        });
        (segments.max(orphans).1, segments.2 + orphans.2)
    }

    /// Waits until a piece of `bytes` may start or `is_urgent`. The piece ends when the permit is dropped.
    pub async fn admit<D: Disk>(
        self: &Arc<Self>,
        disk: &D,
        class: Class,
        bytes: u64,
        is_urgent: impl Fn() -> bool,
    ) -> Permit<D> {
        self.wait(disk, class, bytes, None, is_urgent).await
    }

    /// Waits for `wait_ns`, or until the work `is_needed` or its class is not paced.
    pub(crate) async fn defer(&self, disk: &impl Disk, class: Class, wait_ns: u64, is_needed: impl Fn() -> bool) {
        let now_ns = disk.now().boot_ns;
        sleep_until(disk, now_ns, now_ns + wait_ns, |now_ns| is_needed() || !self.is_paced(class, now_ns)).await;
    }

    /// Waits until a piece of a shard's read may start.
    pub async fn admit_read<D: Disk>(self: &Arc<Self>, disk: &D, bytes: u64, reader: Reader<'_>) -> Permit<D> {
        self.wait(disk, Class::ColdRead, bytes, Some(reader), || false).await
    }

    async fn wait<D: Disk>(
        self: &Arc<Self>,
        disk: &D,
        class: Class,
        bytes: u64,
        reader: Option<Reader<'_>>,
        is_urgent: impl Fn() -> bool,
    ) -> Permit<D> {
        let now_ns = disk.now().boot_ns;
        let capped_ns = match self.state().lane(class, now_ns) {
            lane if lane.has_soft_cap() && !self.is_busy(now_ns) => now_ns,
            lane => lane.charge_cap(bytes, now_ns),
        };
        // The rest of the wait for the cap is part of the wait for a gap, which saves a wakeup.
        let near_ns = capped_ns.saturating_sub(gap::WAIT_NS_MAX);
        let mut now_ns = sleep_until(disk, now_ns, near_ns, |_| is_urgent()).await;
        let is_paced = self.is_paced(class, now_ns) && !is_urgent();
        if is_paced {
            let gaps = reader.map_or(&self.gaps, |reader| reader.gaps);
            let mut own = reader.map(|reader| reader.need.get()).unwrap_or_default();
            let mut ticket = self.state().timeline.request(class, bytes, &mut own, now_ns.max(capped_ns));
            reader.inspect(|reader| reader.need.set(own));
            loop {
                let time = self.state().timeline.start_time(&ticket, now_ns);
                now_ns = self.sleep_into(disk, gaps, now_ns, time, &is_urgent).await;
                if now_ns < ticket.wake_ns() || self.state().timeline.may_start(&mut ticket, now_ns) {
                    break;
                }
            }
        }
        let now_ns = sleep_until(disk, now_ns, capped_ns, |_| is_urgent()).await;
        let mut state = self.state();
        state.timeline.start(class, now_ns);
        self.quiet_from_ns.store(u64::MAX, Relaxed);
        Permit { scheduler: self.clone(), disk: disk.clone(), class, bytes, started_ns: now_ns, is_paced }
    }

    /// Sleeps until a gap between commits in `time` if one is likely, and otherwise until its start. Returns the time
    /// afterwards.
    async fn sleep_into(
        &self,
        disk: &impl Disk,
        gaps: &Gaps,
        mut now_ns: u64,
        time: Range<u64>,
        is_urgent: impl Fn() -> bool,
    ) -> u64 {
        let expects_gap = |now_ns: u64| {
            now_ns.max(time.start) < time.end
                && gaps.is_expected(now_ns, self.had_commit_within(gap::WAIT_NS_MAX, now_ns))
        };
        if time.start > now_ns + gap::WAIT_NS_MAX || !expects_gap(now_ns) {
            now_ns = sleep_until(disk, now_ns, time.start, |now_ns| is_urgent() || !self.is_busy(now_ns)).await;
            if now_ns < time.start || !expects_gap(now_ns) {
                return now_ns;
            }
        }
        loop {
            let until_ns = time.end.min(now_ns.max(time.start) + gap::WAIT_NS_MAX);
            let is_gap = gaps.first_in(disk, time.start..until_ns).await;
            now_ns = disk.now().boot_ns;
            // A sleep that failed ends early too.
            if is_gap || now_ns < until_ns || !expects_gap(now_ns) {
                return now_ns;
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Sleeps until `due_ns` or until `ends_early`. Returns the time afterwards.
async fn sleep_until(disk: &impl Disk, mut now_ns: u64, due_ns: u64, ends_early: impl Fn(u64) -> bool) -> u64 {
    loop {
        let pause = Duration::from_nanos(due_ns.saturating_sub(now_ns).min(POLL_NS));
        if pause.is_zero() || ends_early(now_ns) || transfer::sleep(disk, pause).await.is_err() {
            return now_ns;
        }
        now_ns = disk.now().boot_ns;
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
    is_paced: bool,
}

impl<D: Disk> Drop for Permit<D> {
    fn drop(&mut self) {
        let now_ns = self.disk.now().boot_ns;
        if self.is_paced && matches!(self.class, Class::ColdRead | Class::Scrub | Class::Upload) {
            self.scheduler.read_bytes.fetch_add(self.bytes, Relaxed);
        }
        let timeline = &mut self.scheduler.state().timeline;
        timeline.finish(self.class, self.bytes, self.started_ns..now_ns, self.is_paced);
        self.scheduler.quiet_from_ns.store(timeline.quiet_from_ns(), Relaxed);
    }
}

#[cfg(test)]
mod tests;
