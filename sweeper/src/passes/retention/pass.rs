//! The retention pass, which executes its share of the [plan](crate::decide).

use super::execute::{Executor, logs_at_once};
use super::report::{Report, RetentionCounts, RollTimer};
use super::round::Round;
use super::status::Status;
use crate::passes::decide::Now;
use crate::passes::decide::{Caps, ClockReading, HeldBy, LogPlan};
use crate::passes::inputs::clock::SharedClock;
pub use crate::passes::inputs::logs::Skip;
use crate::passes::inputs::logs::Source;
use crate::passes::inputs::node_link::Purpose;
use crate::passes::inputs::pins::{PIN_BYTES_MAX, PinBoard};
use crate::passes::runtime::stopping::Stopping;
use crate::passes::runtime::worker::Pass;
use antidote::Mutex;
use futures_util::{StreamExt, stream};
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::pending::block_on;
use strandline::{LogId, OperationError, Stage, Store, Work};

/// Growing logs trigger the next listing only after this multiple of the last one's duration.
const GROWTH_PAUSE_FACTOR: u32 = 32;
/// The same for commits that appends wait for, and the longest such pause.
const COMMIT_PAUSE_FACTOR: u32 = 8;
const COMMIT_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Settings of a retention pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Limits on the segments that a pass expires, and on the logs that it trims, rolls or rewrites.
    pub caps: Caps,
    /// Age limit for topics bound to an undefined policy. The default, `None`, keeps their data.
    pub backstop_max_age_ms: Option<u64>,
    /// Maximum bytes of due segments that a [`PinBoard`] pin retains per log. Default 16 GiB. [`strandline::Log::pin`]
    /// has the store's own limit.
    pub pin_bytes_max: u64,
    /// Total timeout for a pass's requests to the application's segment registry. Default 15 s.
    pub deadline: Duration,
    /// Report what would happen, without doing it.
    pub dry_run: bool,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            caps: Caps::default(),
            backstop_max_age_ms: None,
            pin_bytes_max: PIN_BYTES_MAX,
            deadline: Duration::from_secs(15),
            dry_run: false,
        }
    }
}

impl Limits {
    pub(crate) fn source<'a>(&self, store: &'a Store, pins: &'a PinBoard) -> Result<Source<'a>, Skip> {
        Source::new(store, pins, self.pin_bytes_max, self.backstop_max_age_ms)
    }
}

/// Runs retention passes over one store.
///
/// ```
/// use strandline_sweeper::clock::{SharedClock, read_of};
/// use strandline_sweeper::pass::{Limits, Sweep};
///
/// # let directory = tempfile::tempdir()?;
/// # let config = strandline::Config { segment_bytes: 4 << 20, ..strandline::Config::new(directory.path().join("store")) };
/// # let store = strandline::Store::open(config)?;
/// let mut sweep = Sweep::new(SharedClock::of(&store));
/// let report = sweep.pass_in_detail(&store, read_of(&store), &Limits { dry_run: true, ..Limits::default() })?;
/// assert!(report.expired.is_empty()); // Otherwise each entry has the reason.
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Sweep {
    pub(crate) clock: SharedClock,
    pub(crate) pins: PinBoard,
    pub(crate) status: Arc<Mutex<Status>>,
    round: Round,
    /// When all logs were last listed, and how long that took.
    listing: Option<(Instant, Duration)>,
    /// Whether appends were waiting for that listing.
    was_awaited: bool,
    interval: Duration,
    stopping: Stopping,
}

/// The logs that a pass plans for.
enum Scope {
    All,
    Grown(Vec<LogId>),
}

impl Sweep {
    /// Creates a sweep without named pins. Pass the store's clock guard, [`SharedClock::of`].
    pub fn new(clock: impl Into<SharedClock>) -> Sweep {
        Sweep {
            clock: clock.into(),
            pins: PinBoard::default(),
            status: Arc::default(),
            round: Round::default(),
            listing: None,
            was_awaited: false,
            interval: Duration::MAX,
            stopping: Stopping::default(),
        }
    }

    /// Sets the named pins to respect, in addition to [`strandline::Log::pin`].
    #[must_use]
    pub fn with_pins(self, pins: PinBoard) -> Sweep {
        Sweep { pins, ..self }
    }

    /// The clock guard, for confirming the time.
    #[must_use]
    pub fn clock(&self) -> &SharedClock {
        &self.clock
    }

    /// Runs one pass at time `at`.
    ///
    /// # Errors
    /// [`Skip`] if the policies or logs cannot be read. Nothing was changed.
    pub fn pass_in_detail(&mut self, store: &Store, at: ClockReading, limits: &Limits) -> Result<Report, Skip> {
        let done = self.run(store, at, limits, &Scope::All);
        // Only a worker's passes track which logs grow after the listing.
        self.listing = None;
        done
    }

    fn run(&mut self, store: &Store, at: ClockReading, limits: &Limits, scope: &Scope) -> Result<Report, Skip> {
        let turn = self.round.due.turn.clone();
        let result = self.plan_and_execute(store, at, limits, scope);
        // No pass may continue from these plans.
        if limits.dry_run || result.is_err() {
            self.round.due.turn = turn;
            self.listing = None;
        }
        // Only work that the next pass resumes immediately may throttle appends.
        if !limits.dry_run && !result.as_ref().is_ok_and(Sweep::is_due_again) {
            store.scheduler().backlog(Work::Expiry, |backlog| backlog.cancel(u64::MAX));
        }
        result
    }

    fn plan_and_execute(
        &mut self,
        store: &Store,
        at: ClockReading,
        limits: &Limits,
        scope: &Scope,
    ) -> Result<Report, Skip> {
        let now = self.clock.observe(at);
        self.clock.keep(store, &now);
        let mut source = limits.source(store, &self.pins)?;
        if !limits.dry_run {
            source.purpose = Purpose::Pass(now.ms);
        }
        let done = Report::new(now, limits.dry_run).into();
        let pass = Executor { source: &source, now, stopping: &self.stopping, done };
        let round = &mut self.round;
        let pressure = store.pressure();
        round.history.note_space(pressure.free, pressure.marks.hard);
        let log_changes = store.log_changes();
        let mut timers = Vec::new();
        if let Scope::Grown(logs) = scope {
            round.plan_again(&pass, logs)?;
        } else {
            let started = Instant::now();
            round.history.advance(at.boot_ms, pressure.stage);
            timers = round.list(&pass)?;
            self.listing = Some((Instant::now(), started.elapsed()));
        }
        let plans = round.take(&pass, &limits.caps)?;
        let has_listed = matches!(scope, Scope::All);
        round.show(&mut pass.done.borrow_mut(), &plans, &limits.caps, has_listed);
        if limits.dry_run {
            pass.run(plans, limits.deadline);
        } else {
            execute(round, &pass, plans, at, limits);
            self.status.lock().note(&pass.done.borrow(), has_listed);
        }
        let mut report = pass.done.into_inner();
        // A topic that was created again has a policy of its own.
        let [changes, _] = store.topic_changes();
        let changed = changes.since(log_changes).unwrap_or_default();
        timers.retain(|timer| !changed.contains(&timer.log.topic));
        set_timers(store, timers, &mut report);
        let has_caps = limits.caps.segments_per_pass > 0 && limits.caps.segments_per_log > 0;
        report.budget_spent = !round.due.is_empty() && (has_caps || report.held_counts().capped > 0);
        report.backlog_bytes = round.due.backlog_bytes();
        report.removal = store.counters().removal;
        Ok(report)
    }

    /// Whether the next pass has to list all logs, although only deferred work or appends have triggered it.
    fn needs_listing(&self, store: &Store) -> bool {
        let Some((at, took)) = self.listing else { return true };
        if self.round.due.is_empty() {
            return awaits_consumption(store) || at.elapsed() >= (took * GROWTH_PAUSE_FACTOR).min(self.interval / 10);
        }
        at.elapsed() >= self.interval.max(took * GROWTH_PAUSE_FACTOR)
    }
}

/// Whether appends may be waiting for the records that commits have released.
fn awaits_consumption(store: &Store) -> bool {
    store.scheduler().sweeps.has_consumption() && store.pressure().stage != Stage::Calm
}

/// Takes the deletions of these logs' plans, beside the worker. Their rolls and rewrites are left to that.
pub(crate) fn delete_from(
    store: &Store,
    logs: &[LogId],
    pins: &PinBoard,
    now: Now,
    limits: &Limits,
) -> Result<Report, Skip> {
    let mut source = limits.source(store, pins)?;
    source.purpose = Purpose::Pass(now.ms);
    let pass = Executor { source: &source, now, stopping: &Stopping::default(), done: Report::new(now, false).into() };
    let mut round = Round::default();
    round.plan_again(&pass, logs)?;
    let mut plans = round.due.take(logs, &limits.caps);
    for plan in &mut plans {
        plan.roll = None;
        plan.rewrite = None;
    }
    pass.run(plans, limits.deadline);
    Ok(pass.done.into_inner())
}

/// Executes a pass's plans, and reports the backlog to the scheduler.
fn execute(round: &mut Round, pass: &Executor<'_>, plans: Vec<LogPlan>, at: ClockReading, limits: &Limits) {
    let store = pass.source.store;
    let expiring: u64 = plans.iter().flat_map(|plan| &plan.expire).map(|deletion| deletion.planned().byte_size).sum();
    let due_bytes = round.backlog_bytes().saturating_add(expiring);
    store.scheduler().backlog(Work::Expiry, |backlog| backlog.set(due_bytes, store.now().boot_ns));
    for plan in &plans {
        round.history.note(&plan.log, plan.roll, plan.rewrite, at.boot_ms);
    }
    let ends = plans.iter().filter_map(|plan| Some((plan.log.clone(), plan.deletions().last()?.offsets.end))).collect();
    pass.run(plans, limits.deadline);
    round.conclude(pass, ends);
    let expired = pass.done.borrow().expired.iter().map(|planned| planned.byte_size).sum();
    store.scheduler().backlog(Work::Expiry, |backlog| backlog.complete(expired, store.now().boot_ns));
}

/// Updates the engine's roll timers, ignoring deleted logs. That needs no I/O, so it has no cap.
fn set_timers(store: &Store, timers: Vec<RollTimer>, report: &mut Report) {
    if report.dry_run {
        report.timers = timers;
        return;
    }
    let updates = stream::iter(timers).map(async |timer| {
        let result = store.set_segment_max_age(&timer.log, timer.segment_max_age_ms.map(Duration::from_millis)).await;
        (timer, result)
    });
    for (timer, result) in block_on(updates.buffered(logs_at_once(store)).collect::<Vec<_>>()) {
        match result {
            Ok(()) => report.timers.push(timer),
            Err(OperationError::NoSuchLog { .. }) => {}
            Err(error) => report.timers_failed.push((timer.log, error)),
        }
    }
}

impl Pass for Sweep {
    const NAME: &'static str = "retention";
    type Limits = Limits;
    type Report = Report;
    type Skip = Skip;
    type Counts = RetentionCounts;

    fn pass(&mut self, store: &Store, at: ClockReading, limits: &Limits) -> Result<Report, Skip> {
        let started_ns = store.now().boot_ns;
        let sweeps = &store.scheduler().sweeps;
        self.was_awaited = awaits_consumption(store) && store.log_count() > limits.caps.segments_per_pass;
        sweeps.begin_retention_pass();
        self.round.note_growth(sweeps.take_grown());
        let report = self.run(store, at, limits, &Scope::All);
        sweeps.note_retention_pass(started_ns, store.now().boot_ns);
        report
    }

    fn resume(&mut self, store: &Store, at: ClockReading, limits: &Limits) -> Result<Report, Skip> {
        if limits.dry_run || self.needs_listing(store) {
            return Pass::pass(self, store, at, limits);
        }
        let grown = self.round.note_growth(store.scheduler().sweeps.take_grown());
        self.run(store, at, limits, &Scope::Grown(grown))
    }

    fn pause(&self) -> Duration {
        match self.listing {
            Some((at, took)) if self.was_awaited => {
                (took * COMMIT_PAUSE_FACTOR).min(COMMIT_PAUSE_MAX).saturating_sub(at.elapsed())
            }
            _ => Duration::ZERO,
        }
    }

    fn heed(&mut self, stopping: Stopping) {
        self.stopping = stopping;
    }

    fn set_interval(&mut self, interval: Duration) {
        self.interval = interval;
    }

    fn found_work(report: &Report) -> bool {
        !report.dry_run && (!report.expired.is_empty() || !report.per_topic.is_empty() || !report.rolled.is_empty())
    }

    /// True if the per-pass limits deferred work, unless all of it is in logs that failed.
    fn is_due_again(report: &Report) -> bool {
        let is_off = report.held.iter().any(|held| matches!(held.by, HeldBy::PassCap(0) | HeldBy::LogCap(0)));
        report.budget_spent && !report.dry_run && !is_off
    }

    fn cause(skip: &Skip) -> &'static str {
        skip.cause()
    }

    fn count(report: &Report, counts: &mut RetentionCounts) {
        counts.note(report);
    }
}
