//! The compaction pass, which removes superseded records from compacted topics.
//!
//! [`decide::choose`] selects the logs, dirtiest first, and [`crate::cleaning`] compacts each. A failing log is retried
//! with backoff and does not block the others.

use super::backoff::SharedBackoff;
use super::cleaning::{Ended, Outcome};
pub use super::context::CompactLimits;
use super::context::PassContext;
use super::report::CompactCounts;
pub use super::report::{CompactReport, LogCompacted};
use crate::internal::{self, OFFSETS_TOPIC};
use crate::passes::decide::{self, Choice, Chosen, ClockReading, Gain, KeptLog, NotDue, State};
use crate::passes::inputs::clock::SharedClock;
use crate::passes::inputs::logs::Skip;
use crate::passes::inputs::pins::PinBoard;
use crate::passes::runtime::stopping::Stopping;
use crate::passes::runtime::worker::Pass;
use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use strandline::{Backlog, Claimant, LogId, Store, Work};

/// A compaction that reads fewer bytes than this never causes a low-yield backoff.
const CHEAP_BYTES: u64 = 128 << 10;
/// On a full disk, the active segment of the consumer offsets is compacted from this size on.
const OFFSETS_SEAL_BYTES: u64 = 48 << 10;

/// Runs compaction passes over one store and tracks per-log backoff.
///
/// ```
/// use strandline::policy::{Cleanup, Policy};
/// use strandline_sweeper::clock::{SharedClock, read_of};
/// use strandline_sweeper::compact::{CompactLimits, CompactSweep};
///
/// # use strandline::{Config, RangeNumber, Record, Store, Topic};
/// # let directory = tempfile::tempdir()?;
/// # let config = Config { segment_bytes: 4 << 20, ..Config::new(directory.path().join("store")) };
/// # let store = Store::open(config)?;
/// # let prices = Topic::new("prices")?;
/// # let log = store.log(&prices, RangeNumber::default())?;
/// # for _ in 0..3 {
/// #     let mut batch = log.batch();
/// #     batch.push(&Record { key: Some(b"tea"), value: Some(b"3"), ..Record::default() })?;
/// #     log.append(batch.build()?)?.wait()?;
/// # }
/// # log.seal().wait()?;
/// store.policies().define("table", &Policy { cleanup: Some(Cleanup::Compact), ..Policy::default() }, "ann")?;
/// store.policies().bind(&prices, "table", "ann")?;
/// let report =
///     CompactSweep::new(SharedClock::of(&store)).pass(&store, read_of(&store), &CompactLimits::default())?;
/// assert_eq!(report.logs[0].outcome.tally.superseded, 2); // Only the newest of the key's three values is kept.
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct CompactSweep {
    clock: SharedClock,
    pins: PinBoard,
    backoff: SharedBackoff,
    /// The policy change counter at the last pass.
    changes: u64,
    /// Whether the disk was full at the last pass.
    was_disk_full: bool,
    stopping: Stopping,
}

impl CompactSweep {
    /// Creates a sweep without named pins. Pass the store's clock guard, [`SharedClock::of`].
    pub fn new(clock: impl Into<SharedClock>) -> CompactSweep {
        let (pins, backoff, stopping) = (PinBoard::default(), SharedBackoff::default(), Stopping::default());
        CompactSweep { clock: clock.into(), pins, backoff, changes: 0, was_disk_full: false, stopping }
    }

    /// Sets the named pins to respect.
    #[must_use]
    pub fn with_pins(self, pins: PinBoard) -> CompactSweep {
        CompactSweep { pins, ..self }
    }

    pub(crate) fn backoff(&self) -> &SharedBackoff {
        &self.backoff
    }

    /// Runs one pass at time `at`.
    ///
    /// # Errors
    /// [`Skip`] if the policies or logs cannot be read. Nothing was changed.
    pub fn pass(&mut self, store: &Store, at: ClockReading, limits: &CompactLimits) -> Result<CompactReport, Skip> {
        let (now, changes) = (self.clock.observe(at), store.policies().changes());
        let kept = limits.source(store, &self.pins)?.read_compacted()?;
        let needs_room = kept.iter().any(KeptLog::needs_room);
        let has_space_again = std::mem::replace(&mut self.was_disk_full, needs_room) && !needs_room;
        if std::mem::replace(&mut self.changes, changes) != changes || has_space_again {
            self.backoff.lock().clear(); // The cause of the backoff may be fixed.
        }
        let by_id: HashMap<&LogId, &KeptLog> = kept.iter().map(|kept| (&kept.id, kept)).collect();
        self.backoff.lock().retain(|log| by_id.contains_key(log));
        let Choice { chosen, left } = decide::choose(&kept, &now, at.boot_ms, &self.backoff.lock());
        for (log, _) in left.iter().filter(|(_, why)| !limits.dry_run && *why == NotDue::Panicked) {
            self.note(log, &Outcome::panicked(), 0, at.boot_ms);
        }
        let mut report = CompactReport { at_ms: now.ms, dry_run: limits.dry_run, left, ..CompactReport::default() };
        let context = PassContext::begin((store, &self.pins), (at, now), limits, &self.stopping);
        let update_backlog = |update: fn(&mut Backlog, u64, u64), bytes| {
            if !limits.dry_run {
                store.scheduler().backlog(Work::Compaction, |backlog| update(backlog, bytes, store.now().boot_ns));
            }
        };
        update_backlog(Backlog::set, chosen.iter().map(|chosen| chosen.reach.dirty_bytes).sum());
        for Chosen { log, due, reach } in chosen {
            // A policy change invalidates the selection and triggers another pass.
            if self.stopping.is_asked() || store.policies().changes() != changes {
                break;
            }
            // Commits go on meanwhile, and use up the space that their own compaction needs.
            if needs_room && !limits.dry_run {
                self.compact_offsets(store, limits, &context)?;
            }
            let outcome = by_id.get(&log).and_then(|kept| self.compact(&context, kept));
            let (outcome, dirty_bytes) = outcome.unzip();
            update_backlog(Backlog::complete, dirty_bytes.unwrap_or(reach.dirty_bytes));
            report.logs.extend(outcome.map(|outcome| LogCompacted { log, due: Some(due), outcome }));
        }
        if report.logs.is_empty() && needs_room && !limits.dry_run {
            report.sealed = seal_active_segments(store, &kept);
        }
        report.stopped = self.stopping.is_asked();
        report.failed_logs = self.backoff.lock().failed_logs();
        Ok(report)
    }

    fn compact_offsets(&self, store: &Store, limits: &CompactLimits, context: &PassContext<'_>) -> Result<(), Skip> {
        let id = LogId { topic: internal::topic(OFFSETS_TOPIC), partition: Default::default() };
        for log in limits.source(store, &self.pins)?.read_logs(&[id])? {
            if seal_active_segments(store, std::slice::from_ref(&log)) > 0 {
                self.compact(context, &log);
            }
        }
        Ok(())
    }

    /// Compacts one log and updates its backoff. Also returns the dirty bytes that it cleaned; `None` if it is not due.
    fn compact(&self, context: &PassContext<'_>, kept: &KeptLog) -> Option<(Outcome, u64)> {
        let (backoff, (now, boot_ms)) = (self.backoff.lock().of(&kept.id).copied(), context.now());
        let reach = |log: &KeptLog| decide::judge(log, &now, boot_ms, backoff.as_ref()).ok().map(|(_, reach)| reach);
        // A panic in one log must not stop the others.
        let result = catch_unwind(AssertUnwindSafe(|| context.compact(kept, reach)));
        let (outcome, dirty_bytes) = match result {
            Ok(Ok(result)) => result?,
            Ok(Err(error)) => (error.into(), 0),
            Err(_) => (Outcome::panicked(), 0),
        };
        if !context.is_dry() {
            self.note(&kept.id, &outcome, dirty_bytes, context.now().1);
        }
        let cleaned_bytes = if outcome.was_full { dirty_bytes.min(outcome.bytes_before) } else { dirty_bytes };
        Some((outcome, cleaned_bytes))
    }

    fn note(&self, log: &LogId, outcome: &Outcome, dirty_bytes: u64, boot_ms: u64) {
        match &outcome.ended {
            Ended::Through(_) => {
                let freed_bytes = outcome.bytes_before.saturating_sub(outcome.bytes_after);
                let is_cheap = outcome.read_bytes < CHEAP_BYTES && outcome.tally.opaque == 0;
                let gain = Gain { read_bytes: if is_cheap { 0 } else { outcome.read_bytes }, freed_bytes };
                self.backoff.lock().note_gain(log, boot_ms, dirty_bytes, (gain, outcome.was_full));
            }
            Ended::Changed | Ended::Stopped => {}
            ended @ (Ended::Stalled | Ended::Panicked | Ended::Failed(_)) => {
                tracing::warn!(%log, ?ended, "compaction failed; retrying later");
                self.backoff.lock().note_failure(log, boot_ms);
            }
        }
    }
}

impl Pass for CompactSweep {
    const NAME: &'static str = "compaction";
    type Limits = CompactLimits;
    type Report = CompactReport;
    type Skip = Skip;
    type Counts = CompactCounts;

    fn pass(&mut self, store: &Store, at: ClockReading, limits: &CompactLimits) -> Result<CompactReport, Skip> {
        CompactSweep::pass(self, store, at, limits)
    }

    fn heed(&mut self, stopping: Stopping) {
        self.stopping = stopping;
    }

    /// True if a full key map or a newly sealed segment left more to compact.
    fn is_due_again(report: &CompactReport) -> bool {
        let has_more = |log: &LogCompacted| log.outcome.was_full && matches!(log.outcome.ended, Ended::Through(_));
        !report.dry_run && !report.stopped && (report.sealed > 0 || report.logs.iter().any(has_more))
    }

    fn found_work(report: &CompactReport) -> bool {
        !report.dry_run && !report.logs.is_empty()
    }

    fn cause(skip: &Skip) -> &'static str {
        skip.cause()
    }

    fn count(report: &CompactReport, counts: &mut CompactCounts) {
        counts.note(report);
    }
}

/// On a full disk active segments never fill up, yet they may hold the only reclaimable data.
fn seal_active_segments(store: &Store, logs: &[KeptLog]) -> usize {
    let compacts = logs.iter().filter(|log| log.effective.cleanup.value.compacts());
    // Commits go on, and may depend on what their segment has allocated.
    let bytes_min =
        |log: &KeptLog| if Claimant::of(&log.id.topic) == Claimant::Bookkeeping { OFFSETS_SEAL_BYTES } else { 0 };
    let has_data = |log: &&KeptLog| {
        log.segments
            .last()
            .is_some_and(|last| last.state == State::Active && last.holds_data() && last.byte_size >= bytes_min(log))
    };
    let found = compacts.filter(has_data).filter_map(|log| store.find(&log.id.topic, log.id.partition).ok()?);
    found.filter(|log| log.seal().wait().is_ok()).count()
}
