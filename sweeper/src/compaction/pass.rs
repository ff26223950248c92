//! One pass of compaction: the logs of compacted topics that are dirty enough lose the values that newer ones have replaced, the dirtiest log first.
//!
//! Here nothing is decided: [`decide::choose`] says which logs, and what [`crate::compaction::cleaner`] asks says which records. One log that fails is left
//! alone for a while, and is in no other one's way.

use super::backoff::SharedBackoff;
use super::cleaner::{Ended, Outcome};
pub use super::context::CompactLimits;
use super::context::PassContext;
use super::report::CompactCounts;
pub use super::report::{CompactReport, LogCompacted};
use crate::decide::{self, Choice, Chosen, Gain, KeptLog, NotDue, Reading, State};
use crate::inputs::clock::SharedClock;
use crate::inputs::logs::Skip;
use crate::inputs::pins::PinBoard;
use crate::runtime::stopping::Stopping;
use crate::runtime::worker::Pass;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use strandline::{LogId, Store};

/// Makes passes over one store, and remembers between them what is left alone.
///
/// ```
/// use strandline::policy::{Cleanup, Policy};
/// use strandline_sweeper::clock::{SharedClock, read_of};
/// use strandline_sweeper::compact::{CompactLimits, CompactSweep};
///
/// # use strandline::{Config, RangeNumber, Record, Store, Topic};
/// # let directory = tempfile::tempdir()?;
/// # let config = Config { segment_bytes: 4 << 20, spare_files_min: 0, ..Config::new(directory.path().join("store")) };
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
/// assert_eq!(report.logs[0].outcome.tally.superseded, 2); // Of three values of one key the newest stays.
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct CompactSweep {
    clock: SharedClock,
    pins: PinBoard,
    backoff: SharedBackoff,
    /// How often policies had changed by the last pass.
    changes: u64,
    /// By the last pass appends were refused for want of room.
    needed_room: bool,
    stopping: Stopping,
}

impl CompactSweep {
    /// Begins with a guard of the clock that was made when the store was opened, and without pins.
    pub fn new(clock: impl Into<SharedClock>) -> CompactSweep {
        let (pins, backoff, stopping) = (PinBoard::default(), SharedBackoff::default(), Stopping::default());
        CompactSweep { clock: clock.into(), pins, backoff, changes: 0, needed_room: false, stopping }
    }

    /// The same, which heeds these pins.
    #[must_use]
    pub fn with_pins(self, pins: PinBoard) -> CompactSweep {
        CompactSweep { pins, ..self }
    }

    /// What is left alone, for whoever explains it.
    pub(crate) fn backoff(&self) -> &SharedBackoff {
        &self.backoff
    }

    /// One pass at this reading of the clocks.
    ///
    /// # Errors
    /// [`Skip`]: nothing was done, and the pass is to be made again.
    pub fn pass(&mut self, store: &Store, at: Reading, limits: &CompactLimits) -> Result<CompactReport, Skip> {
        let (now, changes) = (self.clock.observe(at), store.policies().changes());
        let kept = limits.source(store, &self.pins).read()?.logs;
        let needs_room = kept.iter().any(|log| log.needs_room);
        let has_room_again = std::mem::replace(&mut self.needed_room, needs_room) && !needs_room;
        if std::mem::replace(&mut self.changes, changes) != changes || has_room_again {
            self.backoff.lock().clear(); // Whatever was in the way, somebody may have seen to it.
        }
        let by_id: BTreeMap<&LogId, &KeptLog> = kept.iter().map(|kept| (&kept.id, kept)).collect();
        self.backoff.lock().retain(|log| by_id.contains_key(log));
        let Choice { chosen, left } = decide::choose(&kept, &now, at.boot_ms, &self.backoff.lock());
        for (log, _) in left.iter().filter(|(_, why)| !limits.dry_run && *why == NotDue::Panicked) {
            self.note(log, &Outcome::panicked(), 0, at.boot_ms);
        }
        let mut report = CompactReport { at_ms: now.ms, dry_run: limits.dry_run, left, ..CompactReport::default() };
        let context = PassContext::begin((store, &self.pins), (at, now), limits, &self.stopping);
        for Chosen { log, due, .. } in chosen {
            // By another policy it may not be due any more. The pass that follows a change knows.
            if self.stopping.is_asked() || store.policies().changes() != changes {
                break;
            }
            let outcome = by_id.get(&log).and_then(|kept| self.compact(&context, kept));
            report.logs.extend(outcome.map(|outcome| LogCompacted { log, due: Some(due), outcome }));
        }
        if report.logs.is_empty() && needs_room && !limits.dry_run {
            report.sealed = seal_active_segments(store, &kept);
        }
        report.stopped = self.stopping.is_asked();
        report.failed_logs = self.backoff.lock().failed_logs();
        Ok(report)
    }

    /// Compacts one log, and remembers what that came to. Nothing if it is not due any more, as it stands now.
    fn compact(&self, context: &PassContext<'_>, kept: &KeptLog) -> Option<Outcome> {
        let (respite, (now, boot_ms)) = (self.backoff.lock().of(&kept.id).copied(), context.now());
        let reach = |log: &KeptLog| decide::judge(log, &now, boot_ms, respite.as_ref()).ok().map(|(_, reach)| reach);
        // One bad log is in no other one's way.
        let worked = catch_unwind(AssertUnwindSafe(|| context.compact(kept, reach)));
        let (outcome, dirty_bytes) = match worked {
            Ok(Ok(worked)) => worked?,
            Ok(Err(error)) => (error.into(), 0),
            Err(_) => (Outcome::panicked(), 0),
        };
        if !context.is_dry() {
            self.note(&kept.id, &outcome, dirty_bytes, context.now().1);
        }
        Some(outcome)
    }

    fn note(&self, log: &LogId, outcome: &Outcome, dirty_bytes: u64, boot_ms: u64) {
        match &outcome.ended {
            Ended::Through(_) => {
                let freed_bytes = outcome.bytes_before.saturating_sub(outcome.bytes_after);
                let gain = Gain { read_bytes: outcome.read_bytes, freed_bytes };
                self.backoff.lock().note_gain(log, boot_ms, dirty_bytes, (gain, outcome.was_full));
            }
            Ended::Changed | Ended::Stopped => {}
            ended @ (Ended::Stalled | Ended::Panicked | Ended::Failed(_)) => {
                tracing::warn!(%log, ?ended, "a log could not be compacted; it is tried again later");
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

    fn pass(&mut self, store: &Store, at: Reading, limits: &CompactLimits) -> Result<CompactReport, Skip> {
        CompactSweep::pass(self, store, at, limits)
    }

    fn heed(&mut self, stopping: Stopping) {
        self.stopping = stopping;
    }

    /// What a full map left is due at once, unless it is not worth it: the next pass knows.
    fn is_due_again(report: &CompactReport) -> bool {
        let goes_on = |log: &LogCompacted| log.outcome.was_full && matches!(log.outcome.ended, Ended::Through(_));
        !report.dry_run && !report.stopped && (report.sealed > 0 || report.logs.iter().any(goes_on))
    }

    fn cause(skip: &Skip) -> &'static str {
        skip.cause()
    }

    fn count(report: &CompactReport, counts: &mut CompactCounts) {
        counts.note(report);
    }
}

/// Seals the write heads of compacted logs. Where nobody can append none gets full by itself, and what is superseded in them may be all that is left to free.
fn seal_active_segments(store: &Store, logs: &[KeptLog]) -> usize {
    let compacts = logs.iter().filter(|log| log.effective.cleanup.value.compacts());
    let has_data =
        |log: &&KeptLog| log.segments.last().is_some_and(|last| last.state == State::Active && last.holds_data());
    let found = compacts.filter(has_data).filter_map(|log| store.find(&log.id.topic, log.id.range).ok()?);
    found.filter(|log| log.seal().wait().is_ok()).count()
}
