//! Runs tiering passes on a worker thread, and decides when the next is due.

use super::input::{PassInput, TierLimits};
use super::pass::TierSweep;
use super::report::{TierCounts, TierError, TierReport};
use crate::passes::decide::{ClockReading, Now};
use crate::passes::runtime::stopping::Stopping;
use crate::passes::runtime::worker::Pass;
use antidote::{Mutex, MutexGuard};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};
use strandline::{Stage, Store};

/// How often a waiting pass checks whether it should stop.
const STOP_POLL: Duration = Duration::from_millis(50);
/// How long a stopping sweeper tries to publish the catalog.
const LAST_PUBLISH: Duration = Duration::from_secs(5);
const BACKOFF_MAX_MS: u64 = 30_000;

/// Tells the supervisor when to start a pass before its interval is over.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trigger(Arc<Mutex<TriggerState>>);

/// Times are since boot, in ms.
#[derive(Debug, Default)]
struct TriggerState {
    /// The store's change counters at the start of the last pass. `None` while a pass runs.
    seen: Option<(u64, u64)>,
    not_before_ms: u64,
    due_ms: u64,
    failures: u32,
}

/// Counts the changes to the store's state, and the rises in disk pressure.
fn changes(store: &Store) -> (u64, u64) {
    (store.tiers().changes(), store.pressure().risen)
}

impl Trigger {
    fn lock(&self) -> MutexGuard<'_, TriggerState> {
        self.0.lock()
    }

    pub(crate) fn is_due(&self, store: &Store) -> bool {
        let (state, now_ms) = (self.lock(), store.now().boot_ns / 1_000_000);
        let is_due = now_ms >= state.due_ms || !store.tiers().damaged_files().is_empty();
        state.seen.is_some_and(|seen| now_ms >= state.not_before_ms && (seen != changes(store) || is_due))
    }
}

struct Unpark(std::thread::Thread, Stopping);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.1.note_progress();
        self.0.unpark();
    }
}

/// Polls `future` while `should_continue` is true. Returns its output if it finished, and the time spent polling.
/// Each wake-up is recorded as progress on `progress`.
fn block_on<T>(
    future: impl Future<Output = T>,
    progress: Stopping,
    should_continue: impl Fn() -> bool,
) -> (Option<T>, Duration) {
    let waker = Waker::from(Arc::new(Unpark(std::thread::current(), progress)));
    let (mut future, mut busy) = (std::pin::pin!(future), Duration::ZERO);
    while should_continue() {
        let started = Instant::now();
        let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
        busy += started.elapsed();
        match polled {
            Poll::Ready(output) => return (Some(output), busy),
            Poll::Pending => std::thread::park_timeout(STOP_POLL),
        }
    }
    (None, busy)
}

fn with_input<T>(
    store: &Store,
    now: Now,
    limits: &TierLimits,
    run: impl FnOnce(PassInput<'_>) -> T,
) -> Result<T, TierError> {
    let erase_delay = store.config().erase_within().map_or(Duration::MAX, |within| within / 8);
    let stored_policies = store.policies().stored();
    Ok(run(PassInput {
        tiers: &store.tiers(),
        bucket: &**store.config().bucket().ok_or(TierError::NoBucket)?,
        policies: &*store.policies().list()?,
        stored_policies: &stored_policies,
        defaults: store.policies().default_retention(),
        now,
        boot_ms: &|| store.now().boot_ns / 1_000_000,
        is_short_of_space: store.pressure().stage != Stage::Calm,
        limits: &TierLimits { delete_delay: limits.delete_delay.min(erase_delay), ..*limits },
    }))
}

impl TierSweep {
    /// Runs one pass at time `at`. A failure of the bucket is part of the report.
    ///
    /// # Errors
    /// The store has no bucket, or its policies cannot be read.
    pub fn pass(&mut self, store: &Store, at: ClockReading, limits: &TierLimits) -> Result<TierReport, TierError> {
        let seen = changes(store);
        let boot_ms = || store.now().boot_ns / 1_000_000;
        let stopping = self.stopping.clone();
        let before = self.status.lock().error.clone();
        let (report, busy) = with_input(store, self.clock.observe(at), limits, |input| {
            self.trigger.lock().seen = None;
            block_on(self.run(input), stopping.clone(), || !stopping.is_asked())
        })?;
        let (report, mut state) = (report.unwrap_or_default(), self.trigger.lock());
        match (&report.error, before) {
            (Some(error), None) => {
                tracing::error!(%error, "tiered storage is failing; segments stay on the local disk")
            }
            (None, Some(_)) => tracing::info!("tiered storage has recovered"),
            _ => {}
        }
        let is_stuck = report.error.is_some() && !report.has_progressed();
        if report.error.is_some()
            && report.uploaded == 0
            && !super::upload::is_progressing(store.scheduler(), store.now().boot_ns)
        {
            store.scheduler().set_upload_backlog(None, store.now().boot_ns);
        }
        let failures = if is_stuck { state.failures.saturating_add(1) } else { 0 };
        // Copying the state of very many logs stalls a shard, so a pass pauses for ten times as long as it was busy.
        let pause_ms = if is_stuck { 250 << failures.min(8) } else { 10 * busy.as_millis() as u64 };
        // The pause is bounded, because a pass also seems busy while the whole process is stopped.
        let pause_ms = pause_ms.min(BACKOFF_MAX_MS);
        let due_ms = if report.error.is_some() || report.has_more { 0 } else { report.due_ms.unwrap_or(u64::MAX) };
        *state = TriggerState { seen: Some(seen), not_before_ms: boot_ms() + pause_ms, due_ms, failures };
        Ok(report)
    }
}

impl Pass for TierSweep {
    const NAME: &'static str = "tiering";
    type Limits = TierLimits;
    type Report = TierReport;
    type Skip = TierError;
    type Counts = TierCounts;

    fn pass(&mut self, store: &Store, at: ClockReading, limits: &TierLimits) -> Result<TierReport, TierError> {
        TierSweep::pass(self, store, at, limits)
    }

    fn finish(&mut self, store: &Store, at: ClockReading, limits: &TierLimits) {
        let started = Instant::now();
        store.scheduler().set_upload_backlog(None, store.now().boot_ns);
        let report = with_input(store, self.clock.observe(at), limits, |input| {
            block_on(self.run_last(input), Stopping::default(), || started.elapsed() < LAST_PUBLISH).0
        });
        match report {
            Ok(Some(TierReport { error: None, .. })) => {}
            Ok(Some(TierReport { error: Some(error), .. })) | Err(error) => {
                tracing::warn!(%error, "the bucket's catalog may lack the latest changes")
            }
            Ok(None) => tracing::warn!("timed out; the bucket's catalog may lack the latest changes"),
        }
    }

    fn heed(&mut self, stopping: Stopping) {
        self.stopping = stopping;
    }

    fn is_due_again(report: &TierReport) -> bool {
        report.has_more && report.has_progressed()
    }

    fn cause(_: &TierError) -> &'static str {
        "policies"
    }

    fn count(report: &TierReport, counts: &mut TierCounts) {
        counts.uploaded_bytes += report.uploaded_bytes;
        counts.evicted += report.evicted;
        counts.deleted += report.deleted;
        counts.failed += u64::from(report.error.is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_makes_progress_only_when_something_completes() {
        let progress = Stopping::default();
        let polls = std::cell::Cell::new(0);
        let woken_once = std::future::poll_fn(|context| {
            if polls.replace(polls.get() + 1) == 0 {
                context.waker().wake_by_ref();
            }
            Poll::<()>::Pending
        });
        block_on(woken_once, progress.clone(), || polls.get() < 4);
        assert_eq!(progress.progress(), 1);
    }
}
