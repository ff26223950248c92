//! Starts and controls a store's background workers.

use crate::passes::compaction::backoff::SharedBackoff;
use crate::passes::compaction::compact::{CompactLimits, CompactSweep};
use crate::passes::decide::{self, Candidate, LogExplained, Mode, SegmentExplained};
use crate::passes::explain::Explainer;
use crate::passes::inputs::clock::{self, SharedClock};
use crate::passes::inputs::last_run::LastRun;
use crate::passes::inputs::pins::PinBoard;
use crate::passes::orphans::confirmed::Confirmed;
use crate::passes::orphans::{OrphanLimits, OrphanSweep};
use crate::passes::preview::Preview;
use crate::passes::retention::pass::{Limits, Skip, Sweep};
use crate::passes::runtime::supervisor::Supervisor;
use crate::passes::runtime::wakeup::Wakeup;
use crate::passes::runtime::worker::{Every, Supervised, Worker};
use crate::passes::scrub::{RoundRequest, ScrubLimits, ScrubSweep};
use crate::passes::tiering::{SharedStatus, TierLimits, TierStatus, TierSweep};
use crate::passes::triggers::Triggers;
use antidote::Mutex;
use std::sync::Arc;
use std::time::Duration;
use strandline::id::SegmentId;
use strandline::policy::PolicyName;
use strandline::{LogId, LogInfo, OperationError, Restamped, Store, Topic};

/// The interval and settings of each worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// Expiry and rolling by age. Default every 60 s.
    pub retention: Every<Limits>,
    /// The orphan sweep. Default every 300 s, in report mode. Mode `off` starts no worker.
    pub orphans: Every<OrphanLimits>,
    /// How often to check whether a scrub is due. Default hourly; `None` disables it.
    pub scrub: Option<Every<ScrubLimits>>,
    /// Compaction. Default every 60 s; `None` disables it.
    pub compaction: Option<Every<CompactLimits>>,
}

impl Default for Schedule {
    fn default() -> Schedule {
        Schedule {
            retention: Every { interval: Duration::from_secs(60), limits: Limits::default() },
            orphans: Every { interval: Duration::from_secs(300), limits: OrphanLimits::default() },
            scrub: Some(Every { interval: Duration::from_secs(3_600), limits: ScrubLimits::default() }),
            compaction: Some(Every { interval: Duration::from_secs(60), limits: CompactLimits::default() }),
        }
    }
}

impl Schedule {
    /// The retention timing in the form that [`decide`] takes.
    #[must_use]
    pub fn decided(&self) -> decide::Schedule {
        let sweep_interval_ms = self.retention.interval.as_millis().try_into().unwrap_or(u64::MAX);
        decide::Schedule { sweep_interval_ms, ..decide::Schedule::default() }
    }

    /// Changes start most tiering passes. Listing a bucket is slow and billed, so it happens every twelfth orphan pass.
    fn tiering(&self) -> Every<TierLimits> {
        let (leftovers, leftover_interval) = (self.orphans.limits, self.orphans.interval.saturating_mul(12));
        let delete_delay = self.retention.interval.min(TierLimits::default().delete_delay);
        Every {
            interval: self.retention.interval,
            limits: TierLimits { leftovers, leftover_interval, delete_delay, ..TierLimits::default() },
        }
    }
}

/// A store's background workers, each on its own thread and restarted if it dies.
///
/// Dropping the sweeper stops them and waits for running passes, and for up to 5 s to publish the bucket's catalog.
#[derive(Debug)]
pub struct Sweeper {
    store: Arc<Store>,
    schedule: Mutex<Schedule>,
    clock: SharedClock,
    pins: PinBoard,
    retention: Worker<Sweep>,
    pub(crate) retention_status: Arc<Mutex<crate::passes::retention::status::Status>>,
    orphans: Option<Worker<OrphanSweep>>,
    confirmed: Confirmed,
    scrub: Option<Worker<ScrubSweep>>,
    round_request: RoundRequest,
    compaction: Option<Worker<CompactSweep>>,
    backoff: SharedBackoff,
    tiering: Option<(Worker<TierSweep>, SharedStatus)>,
    /// Stops the workers when it is dropped.
    _supervisor: Supervisor,
}

impl Sweeper {
    /// Drops what the workers remember of a deleted topic.
    pub(crate) fn forget(&self, topic: &strandline::Topic) {
        self.backoff.lock().retain(|log| log.topic != *topic);
        self.retention.edit_counts(|counts| {
            counts.expired.remove(topic);
            counts.unresolved.remove(topic);
        });
    }

    /// Starts the workers. Each runs its first pass immediately.
    ///
    /// ```
    /// use std::sync::Arc;
    /// use strandline::{Config, Store};
    /// use strandline_sweeper::schedule::{Schedule, Sweeper};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// # let config = Config { segment_bytes: 4 << 20, ..Config::new(directory.path().join("store")) };
    /// let store = Arc::new(Store::open(config)?);
    /// let sweeper = Sweeper::start(store.clone(), Schedule::default())?;
    /// // Segments now expire according to their topics' policies.
    /// sweeper.nudge(); // Run an extra pass now.
    /// drop(sweeper); // Waits for running passes. Do this before closing the store.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Fails if the supervisor thread cannot be created.
    pub fn start(store: Arc<Store>, schedule: Schedule) -> std::io::Result<Sweeper> {
        Sweeper::start_with_pins(store, schedule, PinBoard::default())
    }

    /// Like [`Sweeper::start`], with pins that already apply to the first pass.
    ///
    /// # Errors
    /// As [`Sweeper::start`].
    pub fn start_with_pins(store: Arc<Store>, schedule: Schedule, pins: PinBoard) -> std::io::Result<Sweeper> {
        store.policies().note_enforced();
        let clock = SharedClock::of(&store);
        let wakeup = Arc::<Wakeup>::default();
        let sweep = Sweep::new(clock.clone()).with_pins(pins.clone());
        let retention_status = sweep.status.clone();
        let retention = Worker::new(store.clone(), sweep, schedule.retention, wakeup.clone());
        let orphan_sweep = OrphanSweep::new(clock.clone());
        let confirmed = orphan_sweep.confirmed().clone();
        let orphans = (schedule.orphans.limits.review.mode != Mode::Off)
            .then(|| Worker::new(store.clone(), orphan_sweep, schedule.orphans, wakeup.clone()));
        let scrub_sweep = ScrubSweep::default();
        let round_request = scrub_sweep.asked().clone();
        let scrub = schedule.scrub.map(|every| Worker::new(store.clone(), scrub_sweep, every, wakeup.clone()));
        let compact_sweep = CompactSweep::new(clock.clone()).with_pins(pins.clone());
        let backoff = compact_sweep.backoff().clone();
        let compaction =
            schedule.compaction.map(|every| Worker::new(store.clone(), compact_sweep, every, wakeup.clone()));
        let tier_sweep = TierSweep::new(clock.clone());
        let (status, trigger) = (tier_sweep.status.clone(), tier_sweep.trigger.clone());
        let tiering =
            store.config().bucket().map(|_| Worker::new(store.clone(), tier_sweep, schedule.tiering(), wakeup.clone()));
        let mut workers: Vec<Box<dyn Supervised>> = vec![Box::new(retention.clone())];
        workers.extend(tiering.iter().map(|worker| Box::new(worker.clone()) as Box<dyn Supervised>));
        workers.extend(scrub.iter().map(|worker| Box::new(worker.clone()) as Box<dyn Supervised>));
        workers.extend(orphans.iter().map(|worker| Box::new(worker.clone()) as Box<dyn Supervised>));
        workers.extend(compaction.iter().map(|worker| Box::new(worker.clone()) as Box<dyn Supervised>));
        let watched = store.clone();
        let uploader = tiering.clone();
        let mut recorded = LastRun::of(&store);
        recorded.record(&store);
        let mut triggers = Triggers::new(&store, wakeup.clone(), retention.clone(), compaction.clone());
        let poll = move || {
            uploader.iter().filter(|_| trigger.is_due(&watched)).for_each(Worker::nudge);
            triggers.poll(&watched);
            // The next retention pass retries this, and logs a failure.
            if watched.is_available() {
                _ = watched.save_clock();
            }
            let running = LastRun::of(&watched);
            if watched.is_available() && std::mem::replace(&mut recorded, running) != running {
                running.record(&watched);
            }
        };
        let supervisor = Supervisor::start(workers, wakeup, poll)?;
        Ok(Sweeper {
            store,
            schedule: Mutex::new(schedule),
            clock,
            pins,
            retention,
            retention_status,
            orphans,
            confirmed,
            scrub,
            round_request,
            compaction,
            backoff,
            tiering: tiering.map(|worker| (worker, status)),
            _supervisor: supervisor,
        })
    }

    /// Adds a manual retention pass to the metrics.
    pub fn count_pass(&self, done: &crate::passes::retention::report::Report) {
        if !done.dry_run {
            self.retention.edit_counts(|counts| counts.note(done));
            self.retention_status.lock().note(done, true);
        }
    }

    /// Deletes what is due in these logs, on the caller's thread. A pass repeats what fails.
    pub(crate) fn delete_from(&self, logs: &[LogId]) {
        let limits = self.schedule().retention.limits;
        if logs.is_empty() || limits.dry_run || self.store.passes_suspended() {
            return;
        }
        let now = self.clock.look(self.store.now().into());
        if let Ok(done) = crate::passes::retention::pass::delete_from(&self.store, logs, &self.pins, now, &limits) {
            self.retention.edit_counts(|counts| counts.note(&done));
            self.retention_status.lock().note(&done, false);
        }
    }

    /// The current schedule.
    #[must_use]
    pub fn schedule(&self) -> Schedule {
        *self.schedule.lock()
    }

    /// Replaces the schedule and runs a pass on every worker.
    ///
    /// No worker is started or stopped: a disabled job stays disabled, `None` keeps a running job's schedule, and
    /// orphan mode `off` becomes `report`.
    pub fn reschedule(&self, schedule: Schedule) {
        let now = self.schedule();
        let mut next = Schedule {
            scrub: now.scrub.and(schedule.scrub.or(now.scrub)),
            compaction: now.compaction.and(schedule.compaction.or(now.compaction)),
            ..schedule
        };
        let is_off = |schedule: &Schedule| schedule.orphans.limits.review.mode == Mode::Off;
        match (is_off(&now), is_off(&schedule)) {
            (true, _) => next.orphans = now.orphans,
            (false, true) => next.orphans.limits.review.mode = Mode::Report,
            (false, false) => {}
        }
        *self.schedule.lock() = next;
        self.retention.reschedule(next.retention);
        self.tiering().iter().for_each(|worker| worker.reschedule(next.tiering()));
        self.orphans.iter().for_each(|worker| worker.reschedule(next.orphans));
        self.scrub.iter().zip(next.scrub).for_each(|(worker, every)| worker.reschedule(every));
        self.compaction.iter().zip(next.compaction).for_each(|(worker, every)| worker.reschedule(every));
    }

    /// The retention worker. A policy change, rising disk pressure or 32 MiB of newly sealed segments trigger a pass.
    /// An application that manages the bindings must call [`Worker::nudge`] when they change.
    #[must_use]
    pub fn retention(&self) -> &Worker<Sweep> {
        &self.retention
    }

    /// The orphan worker, unless its mode is `off`.
    #[must_use]
    pub fn orphans(&self) -> Option<&Worker<OrphanSweep>> {
        self.orphans.as_ref()
    }

    /// The scrub worker, if enabled.
    #[must_use]
    pub fn scrub(&self) -> Option<&Worker<ScrubSweep>> {
        self.scrub.as_ref()
    }

    /// The compaction worker, if enabled. It has the same triggers as retention and never blocks it.
    #[must_use]
    pub fn compaction(&self) -> Option<&Worker<CompactSweep>> {
        self.compaction.as_ref()
    }

    /// The tiering worker, if the store has a bucket. It starts a pass within about a second of a seal or a removal.
    #[must_use]
    pub fn tiering(&self) -> Option<&Worker<TierSweep>> {
        self.tiering.as_ref().map(|(worker, _)| worker)
    }

    /// The state of tiered storage, if the store has a bucket. An outage shows here, not in [`Sweeper::is_well`].
    #[must_use]
    pub fn tier_status(&self) -> Option<TierStatus> {
        self.tiering.as_ref().map(|(_, status)| status.lock().clone())
    }

    /// Previews what binding `topic` to `policy` would delete. See [`Preview::in_detail`].
    ///
    /// # Errors
    /// [`Skip`] if the policies or logs cannot be read.
    pub fn preview(&self, topic: &Topic, policy: &PolicyName) -> Result<Preview, Skip> {
        let limits = self.schedule().compaction.map(|every| every.limits).unwrap_or_default();
        let limits = CompactLimits { pin_bytes_max: self.schedule().retention.limits.pin_bytes_max, ..limits };
        Preview::in_detail((&self.store, &self.clock, &self.pins), (topic, policy), &limits)
    }

    /// Starts a scrub now, unless one is running.
    pub fn begin_scrub(&self) {
        self.round_request.ask();
        self.scrub.iter().for_each(Worker::nudge);
    }

    /// Requests an immediate pass from every worker. The orphan limits still apply per interval.
    pub fn nudge(&self) {
        self.retention.nudge();
        self.orphans.iter().for_each(Worker::nudge);
        self.scrub.iter().for_each(Worker::nudge);
        self.compaction.iter().for_each(Worker::nudge);
        self.tiering().into_iter().for_each(Worker::nudge);
    }

    /// Whether every worker is healthy.
    #[must_use]
    pub fn is_well(&self) -> bool {
        self.retention.is_well()
            && self.orphans.iter().all(Worker::is_well)
            && self.scrub.iter().all(Worker::is_well)
            && self.tiering().is_none_or(Worker::is_well)
            && self.compaction.iter().all(Worker::is_well)
    }

    /// Accepts the wall clock as correct, which resumes age-based rules and the engine's roll timers.
    pub fn confirm_time(&self) {
        self.store.confirm_time();
        self.clock.confirm(clock::read_of(&self.store));
        clock::save(&self.store);
        self.nudge();
    }

    /// Exempts directories from the orphan circuit breaker. Pass some or all of a report's
    /// [`braked`](crate::orphans::OrphanReport::braked). The removal limit still applies, and a directory that has
    /// changed since the report is not confirmed.
    pub fn confirm_orphans<'a>(&self, seen: impl IntoIterator<Item = &'a Candidate>) {
        self.confirmed.add(seen);
        self.orphans.iter().for_each(Worker::nudge);
    }

    /// Durably resets a seal time more than 10 minutes in the future to now, and triggers retention. `actor` is
    /// recorded in the audit log. Refused while the clock is untrusted.
    ///
    /// # Errors
    /// As [`Store::restamp_seal`].
    pub fn restamp_seal(&self, segment: &SegmentId, actor: &str) -> Result<Restamped, OperationError> {
        let restamped = self.store.restamp_seal(segment, actor)?;
        self.retention.nudge();
        Ok(restamped)
    }

    /// The named pins that the workers respect.
    #[must_use]
    pub fn pins(&self) -> &PinBoard {
        &self.pins
    }

    /// Explains why each segment of a log is kept and when it can expire. Returns `None` if the log does not exist.
    ///
    /// # Errors
    /// [`Skip`] if the policies or logs cannot be read.
    pub fn explain_log(&self, log: &LogId) -> Result<Option<LogExplained>, Skip> {
        self.explainer().log(log, clock::read_of(&self.store))
    }

    /// Explains every log, ignoring compaction backoff.
    ///
    /// # Errors
    /// As [`Sweeper::explain_log`].
    pub fn explain_all(&self) -> Result<Vec<(LogInfo, LogExplained)>, Skip> {
        self.explainer().all(clock::read_of(&self.store))
    }

    /// Explains one segment.
    ///
    /// # Errors
    /// As [`Sweeper::explain_log`].
    pub fn explain_segment(&self, segment: &SegmentId) -> Result<Option<SegmentExplained>, Skip> {
        self.explainer().segment(segment, clock::read_of(&self.store))
    }

    fn explainer(&self) -> Explainer<'_> {
        let schedule = self.schedule();
        Explainer {
            store: &self.store,
            clock: &self.clock,
            pins: &self.pins,
            limits: schedule.retention.limits,
            schedule: schedule.decided(),
            backoff: self.backoff.clone(),
        }
    }
}

impl Drop for Sweeper {
    /// Persists the last trusted time, then stops the workers.
    fn drop(&mut self) {
        if !self.store.is_forked() {
            self.clock.keep_last(&self.store);
            LastRun::of(&self.store).record(&self.store);
        }
    }
}
