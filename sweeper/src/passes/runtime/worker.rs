//! A background thread that runs one kind of pass, periodically and on request.

use super::health::Health;
use super::metrics::Metrics;
use super::stopping::Stopping;
use super::wakeup::Wakeup;
use crate::passes::decide::ClockReading;
use crate::passes::inputs::clock;
use rustix::rand::{GetRandomFlags, getrandom};
use std::collections::BTreeSet;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use strandline::Store;
use strandline::outlined;

/// Initial delay before restarting a dead worker.
const BACKOFF: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// A pass is stuck after this many intervals without progress, and at least `OVERDUE_MIN`.
const INTERVALS_OVERDUE: u32 = 10;
const OVERDUE_MIN: Duration = Duration::from_secs(300);

/// The pause before a pass that appends trigger doubles with each pass that finds no work, up to this many times. Such
/// passes then take at most about 3% of the time.
const IDLE_PASSES_MAX: u32 = 5;

/// A job that a [`Worker`] runs.
pub trait Pass: Send + 'static {
    /// The name used for the thread, log lines and metrics.
    const NAME: &'static str;
    /// Whether jitter lengthens the interval instead of shortening it.
    const INTERVAL_IS_MINIMUM: bool = false;
    /// The settings of a pass.
    type Limits: Clone + fmt::Debug + Send + Sync + 'static;
    /// The result of a pass.
    type Report: Clone + fmt::Debug + Send + 'static;
    /// Why a pass was skipped.
    type Skip: Clone + fmt::Debug + fmt::Display + Send + 'static;
    /// Totals over all reports.
    type Counts: Clone + fmt::Debug + Default + Send + 'static;

    /// Runs one pass at time `at`.
    ///
    /// # Errors
    /// The reason if the pass was skipped.
    fn pass(&mut self, store: &Store, at: ClockReading, limits: &Self::Limits) -> Result<Self::Report, Self::Skip>;

    /// Runs a pass that was triggered only by [`Pass::is_due_again`] or by appends.
    ///
    /// # Errors
    /// As [`Pass::pass`].
    fn resume(&mut self, store: &Store, at: ClockReading, limits: &Self::Limits) -> Result<Self::Report, Self::Skip> {
        self.pass(store, at, limits)
    }

    /// The minimum pause before a pass that appends trigger.
    fn pause(&self) -> Duration {
        Duration::ZERO
    }

    /// Receives the cancellation token before the first pass. Long passes should poll it.
    fn heed(&mut self, _stopping: Stopping) {}

    /// Receives the current interval before each pass, for limits that apply per interval.
    fn set_interval(&mut self, _interval: Duration) {}

    /// Runs when the worker stops, which waits for it.
    fn finish(&mut self, _store: &Store, _at: ClockReading, _limits: &Self::Limits) {}

    /// Whether to run the next pass immediately.
    fn is_due_again(report: &Self::Report) -> bool;

    /// Whether a pass found work. If not, appends start the next one less eagerly.
    fn found_work(_report: &Self::Report) -> bool {
        false
    }

    /// The value of the `cause` metric label.
    fn cause(skip: &Self::Skip) -> &'static str;

    /// Adds a report to the totals.
    fn count(report: &Self::Report, counts: &mut Self::Counts);
}

/// A worker's interval and settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Every<L> {
    /// The pause between passes. Jitter shortens it by up to 10% so that stores do not sweep in step. For the orphan
    /// sweep, jitter lengthens it instead.
    pub interval: Duration,
    /// The settings of each pass.
    pub limits: L,
}

struct WorkerState<P: Pass> {
    stop: bool,
    nudged: bool,
    /// Appends may have created work since the last pass started.
    hinted: bool,
    /// Consecutive passes that found no work.
    idle_passes: u32,
    health: Health<P::Report, P::Skip>,
    metrics: Metrics<P::Counts>,
    /// When the running pass started or last made progress.
    last_progress_at: Option<Instant>,
    /// The last observed progress count.
    progress: u64,
    /// Skip causes logged since the last completed pass.
    logged: BTreeSet<&'static str>,
    thread: Option<JoinHandle<()>>,
    /// The thread has ended, or is about to.
    ended: bool,
    /// Deaths since the last finished pass.
    deaths_in_a_row: u32,
    /// When to start or restart the thread.
    restart_at: Option<Instant>,
}

impl<P: Pass> Default for WorkerState<P> {
    fn default() -> WorkerState<P> {
        WorkerState {
            stop: false,
            nudged: false,
            hinted: false,
            idle_passes: 0,
            health: Health::default(),
            metrics: Metrics::default(),
            last_progress_at: None,
            progress: 0,
            logged: BTreeSet::new(),
            thread: None,
            ended: false,
            deaths_in_a_row: 0,
            restart_at: None,
        }
    }
}

struct WorkerShared<P: Pass> {
    store: Arc<Store>,
    every: Mutex<Every<P::Limits>>,
    wakeup: Arc<Wakeup>,
    stopping: Stopping,
    /// Outlives the thread, so a restart does not reset the job's safety limits.
    pass: Mutex<P>,
    state: Mutex<WorkerState<P>>,
    changed: Condvar,
}

/// A handle to a background worker.
pub struct Worker<P: Pass>(Arc<WorkerShared<P>>);

impl<P: Pass> Clone for Worker<P> {
    fn clone(&self) -> Worker<P> {
        Worker(self.0.clone())
    }
}

impl<P: Pass> fmt::Debug for Worker<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").field("name", &P::NAME).field("health", &self.health()).finish_non_exhaustive()
    }
}

impl<P: Pass> Worker<P> {
    /// The supervisor starts the thread, which runs its first pass immediately.
    pub(crate) fn new(store: Arc<Store>, mut pass: P, every: Every<P::Limits>, wakeup: Arc<Wakeup>) -> Worker<P> {
        let stopping = Stopping::default();
        pass.heed(stopping.clone());
        // A worker counts as alive before its first start.
        let health = Health { is_alive: true, ..Health::default() };
        let state = WorkerState { restart_at: Some(Instant::now()), health, ..WorkerState::default() };
        let (pass, state, changed, every) = (Mutex::new(pass), Mutex::new(state), Condvar::new(), Mutex::new(every));
        Worker(Arc::new(WorkerShared { store, every, wakeup, stopping, pass, state, changed }))
    }

    /// Requests an immediate pass. Requests made during a pass are coalesced into one more.
    pub fn nudge(&self) {
        self.0.state().nudged = true;
        self.0.changed.notify_all();
    }

    /// Requests a pass because appends may have created work. It is delayed if recent passes found none.
    pub(crate) fn hint(&self) {
        self.0.state().hinted = true;
        self.0.changed.notify_all();
    }

    pub(crate) fn edit_counts(&self, edit: impl FnOnce(&mut P::Counts)) {
        edit(&mut self.0.state().metrics.counts);
    }

    /// Replaces the interval and settings, and requests an immediate pass.
    pub fn reschedule(&self, every: Every<P::Limits>) {
        *self.0.every.lock().unwrap_or_else(PoisonError::into_inner) = every;
        self.nudge();
    }

    /// The current status.
    #[must_use]
    pub fn health(&self) -> Health<P::Report, P::Skip> {
        self.0.state().health.clone()
    }

    /// Like [`Health::is_well`], except that a worker which only waits for a trusted clock is healthy.
    #[must_use]
    pub fn is_well(&self) -> bool {
        let health = &self.0.state().health;
        let has_no_fault = health.last_skip.as_ref().is_none_or(|skip| P::cause(skip) == "clock_held");
        health.is_alive && !health.is_overdue && !health.last_panicked && has_no_fault
    }

    /// The counters, which survive thread restarts.
    #[must_use]
    pub fn metrics(&self) -> Metrics<P::Counts> {
        self.0.state().metrics.clone()
    }

    fn spawn(&self, state: &mut WorkerState<P>) -> std::io::Result<()> {
        let shared = self.0.clone();
        let name = format!("strandline-{}", P::NAME);
        state.thread = Some(outlined::spawn(&name, Box::new(move || shared.work()))?);
        (state.ended, state.restart_at, state.health.is_alive) = (false, None, true);
        Ok(())
    }
}

pub(crate) trait Supervised: Send {
    /// Restarts a dead worker after its backoff. Returns the time of a pending restart.
    fn supervise(&self, now: Instant) -> Option<Instant>;

    /// Cancels the running pass and asks the thread to exit.
    fn stop(&self);

    /// Waits until it has stopped.
    fn join(&self);
}

impl<P: Pass> Supervised for Worker<P> {
    fn supervise(&self, now: Instant) -> Option<Instant> {
        let mut state = self.0.state();
        if state.stop {
            return None;
        }
        state.note_overdue(P::NAME, self.0.every().interval, (self.0.stopping.progress(), now));
        if state.ended {
            state.ended = false;
            let _ = state.thread.take().map(JoinHandle::join); // The thread is already exiting.
            state.note_death(P::NAME, now);
        }
        if state.restart_at.is_some_and(|restart_at| restart_at <= now)
            && let Err(error) = self.spawn(&mut state)
        {
            tracing::error!(worker = P::NAME, %error, "cannot start worker");
            state.note_death(P::NAME, now);
        }
        state.restart_at
    }

    fn stop(&self) {
        self.0.stopping.stop();
        self.0.state().stop = true;
        self.0.changed.notify_all();
    }

    fn join(&self) {
        let thread = self.0.state().thread.take();
        let _ = thread.map(JoinHandle::join);
    }
}

impl<P: Pass> WorkerState<P> {
    fn note_death(&mut self, name: &'static str, now: Instant) {
        let backoff = BACKOFF.saturating_mul(1 << self.deaths_in_a_row.min(16)).min(BACKOFF_MAX);
        self.deaths_in_a_row = self.deaths_in_a_row.saturating_add(1);
        self.metrics.deaths += 1;
        self.health.is_alive = false;
        self.note_end();
        self.restart_at = now.checked_add(backoff);
        tracing::error!(worker = name, ?backoff, "worker died; restarting");
    }

    fn note_end(&mut self) {
        self.last_progress_at = None;
        (self.health.under_way_since_ms, self.health.is_overdue) = (None, false);
    }

    /// Logs a stuck pass once. It is not aborted, because its pending operation may have taken effect.
    fn note_overdue(&mut self, name: &'static str, interval: Duration, (progress, now): (u64, Instant)) {
        if std::mem::replace(&mut self.progress, progress) != progress && self.last_progress_at.is_some() {
            (self.last_progress_at, self.health.is_overdue) = (Some(now), false);
        }
        let took = self.last_progress_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        let is_overdue = took >= interval.saturating_mul(INTERVALS_OVERDUE).max(OVERDUE_MIN);
        if is_overdue && !std::mem::replace(&mut self.health.is_overdue, true) {
            tracing::error!(worker = name, ?took, "pass is stuck; check the disk and the application's callbacks");
        }
    }

    fn note_pass(&mut self, passed: Option<Result<P::Report, P::Skip>>, took: Duration) {
        self.note_end();
        let (health, now_ms) = (&mut self.health, clock::read().wall_ms);
        health.passes += 1;
        health.last_pass_at_ms = Some(now_ms);
        health.last_panicked = passed.is_none();
        let found_work = matches!(&passed, Some(Ok(report)) if P::found_work(report));
        self.idle_passes = if found_work { 0 } else { IDLE_PASSES_MAX.min(self.idle_passes + 1) };
        match passed {
            Some(Ok(report)) => {
                self.metrics.durations.note(took);
                P::count(&report, &mut self.metrics.counts);
                self.logged.clear();
                health.last_done_at_ms = Some(now_ms);
                (health.last_skip, health.last_report) = (None, Some(report));
            }
            Some(Err(skip)) => {
                let cause = P::cause(&skip);
                *self.metrics.skipped.entry(cause).or_default() += 1;
                if self.logged.insert(cause) {
                    tracing::warn!(worker = P::NAME, %skip, "pass skipped");
                }
                health.last_skip = Some(skip);
            }
            None => {
                self.metrics.panicked += 1;
                tracing::error!(worker = P::NAME, "pass panicked; the worker continues");
            }
        }
    }
}

/// Notifies the supervisor when the thread exits, even by panic.
struct ExitGuard<'a, P: Pass>(&'a WorkerShared<P>);

impl<P: Pass> Drop for ExitGuard<'_, P> {
    fn drop(&mut self) {
        self.0.state().ended = true;
        self.0.wakeup.notify();
    }
}

impl<P: Pass> WorkerShared<P> {
    fn every(&self) -> Every<P::Limits> {
        self.every.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn state(&self) -> MutexGuard<'_, WorkerState<P>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn work(&self) {
        let _exit_guard = ExitGuard(self);
        let mut again = false;
        while let Some(resumes) = self.begin(again) {
            let mut pause = Duration::ZERO;
            let began = Instant::now();
            // A panic must not stop later passes.
            let Every { interval, limits } = self.every();
            let passed = catch_unwind(AssertUnwindSafe(|| {
                let mut pass = self.pass.lock().unwrap_or_else(PoisonError::into_inner);
                pass.set_interval(interval);
                let run = if resumes { P::resume } else { P::pass };
                run(&mut pass, &self.store, clock::read_of(&self.store), &limits).inspect(|_| pause = pass.pause())
            }));
            let (passed, took) = (passed.ok(), began.elapsed());
            again = matches!(&passed, Some(Ok(report)) if P::is_due_again(report));
            self.state().note_pass(passed, took);
            self.wait_until_due(again, took, pause);
        }
        let mut pass = self.pass.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.store.passes_suspended() {
            pass.finish(&self.store, clock::read_of(&self.store), &self.every().limits);
        }
    }

    /// Starts a pass and consumes pending requests for one. Returns whether it only resumes the last, or `None` once
    /// stopped.
    fn begin(&self, again: bool) -> Option<bool> {
        let mut state = self.state();
        while self.store.passes_suspended() && !state.stop {
            state.nudged = true;
            state =
                self.changed.wait_timeout(state, Duration::from_millis(100)).unwrap_or_else(PoisonError::into_inner).0;
        }
        let resumes = !std::mem::take(&mut state.nudged) && (again || state.hinted);
        state.hinted &= resumes && again;
        if !state.stop {
            (state.health.under_way_since_ms, state.last_progress_at) =
                (Some(clock::read().wall_ms), Some(Instant::now()));
        }
        (!state.stop).then_some(resumes)
    }

    /// Waits until the next pass is due.
    fn wait_until_due(&self, again: bool, took: Duration, pause: Duration) {
        let mut state = self.state();
        state.deaths_in_a_row = 0;
        if again {
            return;
        }
        let interval = self.every().interval;
        let extra = if P::INTERVAL_IS_MINIMUM { interval / 10 } else { Duration::ZERO };
        let interval = jittered(interval).saturating_add(extra);
        let pause = took.saturating_mul((1 << state.idle_passes) - 1).max(pause).min(interval);
        let began = Instant::now();
        let paused = self.changed.wait_timeout_while(state, pause, |state| !state.stop && !state.nudged);
        let (state, _) = paused.unwrap_or_else(PoisonError::into_inner);
        // The pause has lasted longer if the process was stopped meanwhile.
        let rest = interval.saturating_sub(began.elapsed());
        drop(self.changed.wait_timeout_while(state, rest, |state| !state.stop && !state.nudged && !state.hinted));
    }
}

/// Shortens the interval by up to 10%. The maximum record lifetime relies on it never being longer.
fn jittered(interval: Duration) -> Duration {
    let mut bytes = [0; 4];
    // Without randomness, as early after a boot, there is no jitter.
    let _ = getrandom(&mut bytes, GetRandomFlags::NONBLOCK);
    interval - interval.mul_f64(f64::from(u32::from_ne_bytes(bytes)) / f64::from(u32::MAX) / 10.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::passes::retention::pass::{Skip, Sweep};
    use std::sync::atomic::{AtomicU64, Ordering};
    use strandline::OperationError;
    use tracing::span::{Attributes, Id, Record};
    use tracing::{Event, Metadata, Subscriber};

    /// Counts log events.
    struct EventCounter(Arc<AtomicU64>);

    impl Subscriber for EventCounter {
        fn enabled(&self, _: &Metadata<'_>) -> bool {
            true
        }

        fn new_span(&self, _: &Attributes<'_>) -> Id {
            Id::from_u64(1)
        }

        fn record(&self, _: &Id, _: &Record<'_>) {}

        fn record_follows_from(&self, _: &Id, _: &Id) {}

        fn event(&self, _: &Event<'_>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }

        fn enter(&self, _: &Id) {}

        fn exit(&self, _: &Id) {}
    }

    #[test]
    fn each_skip_cause_is_logged_once_until_a_pass_completes() {
        let mut state = WorkerState::<Sweep>::default();
        let logged = Arc::new(AtomicU64::new(0));
        let skip = |error| Some(Err(Skip::Inventory(error)));
        tracing::subscriber::with_default(EventCounter(logged.clone()), || {
            for passed in 1..=10 {
                let error = OperationError::Overloaded { outstanding: passed, limit: 1 };
                state.note_pass(skip(error), Duration::ZERO);
            }
            assert_eq!(logged.load(Ordering::SeqCst), 1);
            let policies = Skip::Policies(strandline::PolicyError::Closed);
            state.note_pass(Some(Err(policies)), Duration::ZERO);
            state.note_pass(skip(OperationError::Closed), Duration::ZERO);
            assert_eq!(logged.load(Ordering::SeqCst), 2, "another cause, and the first one again");
            let report = crate::passes::retention::report::Report::new(crate::passes::decide::Now::trusted(1), false);
            state.note_pass(Some(Ok(report)), Duration::ZERO);
            state.note_pass(skip(OperationError::Closed), Duration::ZERO);
            assert_eq!(logged.load(Ordering::SeqCst), 3);
        });
        let skipped: Vec<_> = state.metrics.skipped.into_iter().collect();
        assert_eq!(skipped, [("inventory", 12), ("policies", 1)]);
    }

    #[test]
    fn a_stuck_pass_is_logged_once_and_unhealthy_until_it_ends() {
        let (interval, logged) = (Duration::from_secs(60), Arc::new(AtomicU64::new(0)));
        let began = Instant::now();
        let health = Health { is_alive: true, ..Health::default() };
        let mut state = WorkerState::<Sweep> { last_progress_at: Some(began), health, ..WorkerState::default() };
        tracing::subscriber::with_default(EventCounter(logged.clone()), || {
            state.note_overdue("play", interval, (0, began + interval * 10 - Duration::from_millis(1)));
            assert!(state.health.is_well());
            (0..3).for_each(|more| state.note_overdue("play", interval, (0, began + interval * 10 + interval * more)));
            assert!(!state.health.is_well());
            assert_eq!(logged.load(Ordering::SeqCst), 1);
            let report = crate::passes::retention::report::Report::new(crate::passes::decide::Now::trusted(1), false);
            state.note_pass(Some(Ok(report)), interval * 12);
            state.note_overdue("play", interval, (0, began + interval * 20));
            assert!(state.health.is_well() && state.health.last_done_at_ms.is_some());
            // However short the interval is, a pass may take several minutes.
            state.last_progress_at = Some(began);
            state.note_overdue("play", Duration::ZERO, (0, began + OVERDUE_MIN - Duration::from_millis(1)));
            assert!(state.health.is_well());
            state.note_overdue("play", Duration::ZERO, (0, began + OVERDUE_MIN));
            assert!(!state.health.is_well());
            // A pass that makes progress may take any time.
            state.note_overdue("play", Duration::ZERO, (1, began + OVERDUE_MIN * 2));
            state.note_overdue("play", Duration::ZERO, (1, began + OVERDUE_MIN * 3 - Duration::from_millis(1)));
            assert!(state.health.is_well());
            state.note_overdue("play", Duration::ZERO, (1, began + OVERDUE_MIN * 3));
            assert!(!state.health.is_well());
        });
    }

    #[test]
    fn jitter_shortens_the_interval_randomly_by_at_most_a_tenth() {
        let interval = Duration::from_secs(60);
        let drawn: BTreeSet<Duration> = (0..100).map(|_| jittered(interval)).collect();
        assert!(drawn.iter().all(|drawn| (interval * 9 / 10..=interval).contains(drawn)), "{drawn:?}");
        assert!(drawn.len() > 90, "{} different ones of 100", drawn.len());
        assert_eq!(jittered(Duration::ZERO), Duration::ZERO);
        assert!(jittered(Duration::MAX / 2) <= Duration::MAX / 2);
    }
}
