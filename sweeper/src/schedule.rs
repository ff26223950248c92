//! The schedule: which workers a store has, and when each makes its passes.

use crate::compaction::backoff::SharedBackoff;
use crate::compaction::pass::{CompactLimits, CompactSweep};
use crate::decide::{self, Candidate, LogExplained, Mode, SegmentExplained};
use crate::explain::Explainer;
use crate::inputs::clock::{self, SharedClock};
use crate::inputs::pins::PinBoard;
use crate::orphans::confirmed::Confirmed;
use crate::orphans::{OrphanLimits, OrphanSweep};
use crate::preview::Preview;
use crate::retention::pass::{Limits, Skip, Sweep};
use crate::runtime::supervisor::Supervisor;
use crate::runtime::wakeup::Wakeup;
use crate::runtime::worker::{Every, Supervised, Worker};
use crate::scrub::{RoundAsked, ScrubLimits, ScrubSweep};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use strandline::id::SegmentId;
use strandline::policy::PolicyName;
use strandline::{LogId, LogInfo, Restamped, Store, Topic, VerbError};

/// When passes are made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// Retention: what expires, what rolls by age. Default every 60 s.
    pub retention: Every<Limits>,
    /// Orphan directories. Default every 300 s, and only to report. In the mode `off` there is no such worker.
    pub orphans: Every<OrphanLimits>,
    /// Scrubbing: looked for every hour whether a round is due. `None` is off.
    pub scrub: Option<Every<ScrubLimits>>,
    /// Compaction of the topics whose policy says so. Default every 60 s. `None` is off: what is superseded stays.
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
    /// When passes of retention are made, as decisions know it.
    #[must_use]
    pub fn decided(&self) -> decide::Schedule {
        let sweep_interval_ms = self.retention.interval.as_millis().try_into().unwrap_or(u64::MAX);
        decide::Schedule { sweep_interval_ms, ..decide::Schedule::default() }
    }
}

/// The workers of a store. Each has a thread of its own; one that dies is started again. Dropping it stops them: a pass that is under way
/// ends first.
#[derive(Debug)]
pub struct Sweeper {
    store: Arc<Store>,
    schedule: Mutex<Schedule>,
    clock: SharedClock,
    pins: PinBoard,
    retention: Worker<Sweep>,
    orphans: Option<Worker<OrphanSweep>>,
    confirmed: Confirmed,
    scrub: Option<Worker<ScrubSweep>>,
    round_asked: RoundAsked,
    compaction: Option<Worker<CompactSweep>>,
    backoff: SharedBackoff,
    /// Stops the workers when it is dropped.
    _supervisor: Supervisor,
}

impl Sweeper {
    /// Starts the workers. Their first passes are made at once.
    ///
    /// ```
    /// use std::sync::Arc;
    /// use strandline::{Config, Store};
    /// use strandline_sweeper::schedule::{Schedule, Sweeper};
    ///
    /// # let directory = tempfile::tempdir()?;
    /// # let config = Config { segment_bytes: 4 << 20, spare_files_min: 0, ..Config::new(directory.path().join("store")) };
    /// let store = Arc::new(Store::open(config)?);
    /// let sweeper = Sweeper::start(store.clone(), Schedule::default())?;
    /// // The store is used. Its segments expire by the policies of their topics.
    /// sweeper.nudge(); // A pass at once, beside those of the schedule.
    /// drop(sweeper); // Before the store is closed: a pass that is under way ends first.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The thread that starts the others could not be started.
    pub fn start(store: Arc<Store>, schedule: Schedule) -> std::io::Result<Sweeper> {
        Sweeper::start_with_pins(store, schedule, PinBoard::default())
    }

    /// As [`Sweeper::start`], for a host that has said what it holds back before the first pass.
    ///
    /// # Errors
    /// As [`Sweeper::start`].
    pub fn start_with_pins(store: Arc<Store>, schedule: Schedule, pins: PinBoard) -> std::io::Result<Sweeper> {
        let clock = SharedClock::of(&store);
        let wakeup = Arc::<Wakeup>::default();
        let mut seen = (store.policies().changes(), store.pressure().risen);
        let sweep = Sweep::new(clock.clone()).with_pins(pins.clone());
        let retention = Worker::new(store.clone(), sweep, schedule.retention, wakeup.clone());
        let orphan_sweep = OrphanSweep::new(clock.clone());
        let confirmed = orphan_sweep.confirmed().clone();
        let orphans = (schedule.orphans.limits.review.mode != Mode::Off)
            .then(|| Worker::new(store.clone(), orphan_sweep, schedule.orphans, wakeup.clone()));
        let scrub_sweep = ScrubSweep::default();
        let round_asked = scrub_sweep.asked().clone();
        let scrub = schedule.scrub.map(|every| Worker::new(store.clone(), scrub_sweep, every, wakeup.clone()));
        let compact_sweep = CompactSweep::new(clock.clone()).with_pins(pins.clone());
        let backoff = compact_sweep.backoff().clone();
        let compaction =
            schedule.compaction.map(|every| Worker::new(store.clone(), compact_sweep, every, wakeup.clone()));
        let mut workers: Vec<Box<dyn Supervised>> = vec![Box::new(retention.clone())];
        workers.extend(scrub.iter().map(|worker| Box::new(worker.clone()) as Box<dyn Supervised>));
        workers.extend(orphans.iter().map(|worker| Box::new(worker.clone()) as Box<dyn Supervised>));
        workers.extend(compaction.iter().map(|worker| Box::new(worker.clone()) as Box<dyn Supervised>));
        let (watched, nudged, nudged_too) = (store.clone(), retention.clone(), compaction.clone());
        let look = move || {
            let now = (watched.policies().changes(), watched.pressure().risen);
            if now != seen {
                seen = now;
                nudged.nudge();
                nudged_too.iter().for_each(Worker::nudge);
            }
        };
        let supervisor = Supervisor::start(workers, wakeup, look)?;
        Ok(Sweeper {
            store,
            schedule: Mutex::new(schedule),
            clock,
            pins,
            retention,
            orphans,
            confirmed,
            scrub,
            round_asked,
            compaction,
            backoff,
            _supervisor: supervisor,
        })
    }

    /// When passes are made.
    #[must_use]
    pub fn schedule(&self) -> Schedule {
        *self.schedule.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has passes made by another schedule from now on; each worker makes one at once. Workers are neither started nor ended by it: what was off stays off, and
    /// orphans are only reported where they are to be left alone.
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
        *self.schedule.lock().unwrap_or_else(PoisonError::into_inner) = next;
        self.retention.reschedule(next.retention);
        self.orphans.iter().for_each(|worker| worker.reschedule(next.orphans));
        self.scrub.iter().zip(next.scrub).for_each(|(worker, every)| worker.reschedule(every));
        self.compaction.iter().zip(next.compaction).for_each(|(worker, every)| worker.reschedule(every));
    }

    /// The worker that makes retention passes. A change of a policy, or a disk that gets shorter of room, nudges it within about a second; a host that keeps the bindings
    /// nudges it by hand.
    #[must_use]
    pub fn retention(&self) -> &Worker<Sweep> {
        &self.retention
    }

    /// The worker that sweeps orphans; none in the mode `off`.
    #[must_use]
    pub fn orphans(&self) -> Option<&Worker<OrphanSweep>> {
        self.orphans.as_ref()
    }

    /// The worker that reads sealed segments again; none where that is off.
    #[must_use]
    pub fn scrub(&self) -> Option<&Worker<ScrubSweep>> {
        self.scrub.as_ref()
    }

    /// The worker that compacts keyed logs; none where that is off. A change of a policy nudges it, as it does retention, which never waits for it.
    #[must_use]
    pub fn compaction(&self) -> Option<&Worker<CompactSweep>> {
        self.compaction.as_ref()
    }

    /// What would go for good of a topic if it were bound to another policy: see [`Preview::of`].
    ///
    /// # Errors
    /// [`Skip`]: a pass would be skipped as well.
    pub fn preview(&self, topic: &Topic, policy: &PolicyName) -> Result<Preview, Skip> {
        let limits = self.schedule().compaction.map(|every| every.limits).unwrap_or_default();
        Preview::of((&self.store, &self.clock, &self.pins), (topic, policy), &limits)
    }

    /// Has a round of scrubbing begin now, unless one is under way.
    pub fn begin_scrub(&self) {
        self.round_asked.ask();
        self.scrub.iter().for_each(Worker::nudge);
    }

    /// Has every worker make a pass at once.
    pub fn nudge(&self) {
        self.retention.nudge();
        self.orphans.iter().for_each(Worker::nudge);
        self.scrub.iter().for_each(Worker::nudge);
        self.compaction.iter().for_each(Worker::nudge);
    }

    /// Whether every worker is well.
    #[must_use]
    pub fn is_well(&self) -> bool {
        let others = self.orphans.iter().all(|worker| worker.health().is_well())
            && self.scrub.iter().all(|worker| worker.health().is_well())
            && self.compaction.iter().all(|worker| worker.health().is_well());
        self.retention.health().is_well() && others
    }

    /// An operator says that the wall clock is right: what was held because it jumped goes on, in the engine's timers too.
    pub fn confirm_time(&self) {
        self.store.confirm_time();
        self.clock.confirm(clock::read_of(&self.store));
        self.nudge();
    }

    /// An operator has looked at orphans that the brake stopped, and says that they are orphans: these go, at the rate of a pass, and no others. They are those of
    /// the report that he read ([`braked`](crate::orphans::OrphanReport::braked)), or some of them: one that has changed since counts as new.
    pub fn confirm_orphans<'a>(&self, seen: impl IntoIterator<Item = &'a Candidate>) {
        self.confirmed.add(seen);
        self.orphans.iter().for_each(Worker::nudge);
    }

    /// Gives a sealed segment whose seal time lies over 10 minutes ahead of the clock the present time, durably, and has a pass made. `actor` is
    /// who wants it, for the audit log. Refused while the clock is held, by the rules by which passes hold it.
    ///
    /// # Errors
    /// As [`Store::restamp_seal`].
    pub fn restamp_seal(&self, segment: &SegmentId, actor: &str) -> Result<Restamped, VerbError> {
        let restamped = self.store.restamp_seal(segment, actor)?;
        self.retention.nudge();
        Ok(restamped)
    }

    /// What the host holds back.
    #[must_use]
    pub fn pins(&self) -> &PinBoard {
        &self.pins
    }

    /// Why each segment of a log is kept, and when it can go. Nothing if there is no such log.
    ///
    /// # Errors
    /// [`Skip`]: a pass would be skipped as well.
    pub fn explain_log(&self, log: &LogId) -> Result<Option<LogExplained>, Skip> {
        self.explainer().log(log, clock::read_of(&self.store))
    }

    /// The same for all logs, each beside what the store knows of it: for whoever shows a whole store. What respite compaction gives a log is left out.
    ///
    /// # Errors
    /// As [`Sweeper::explain_log`].
    pub fn explain_all(&self) -> Result<Vec<(LogInfo, LogExplained)>, Skip> {
        self.explainer().all(clock::read_of(&self.store))
    }

    /// The same for one segment.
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
    /// The workers are stopped behind this. What the clock says now is the last that this store is sure of.
    fn drop(&mut self) {
        if !self.store.is_forked() {
            self.clock.keep_last(&self.store);
        }
    }
}
