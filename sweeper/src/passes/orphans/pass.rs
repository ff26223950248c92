//! The orphan pass: scans, decides, quarantines and empties the trash.

use super::confirmed::Confirmed;
use super::live_segments::LiveSegments;
use super::pacing::RemovalWindow;
use super::report::{OrphanCounts, OrphanFailure, OrphanReport};
use super::scan::{self, Scan};
use super::trash::TrashCleaner;
use crate::passes::decide::{
    self, Attempts, ClockReading, Mode, Now, Ready, ReviewLimits, ScanContext, Sightings, Skipped, WhyHeld,
    review_paced,
};
use crate::passes::inputs::authority::{RegistryClient, lookup};
use crate::passes::inputs::clock::SharedClock;
use crate::passes::runtime::stopping::Stopping;
use crate::passes::runtime::worker::Pass;
use std::time::{Duration, Instant};
use strandline::cooperate::drop_gradually;
use strandline::{DiskError, OrphanError, PurgeReport, QuarantineOutcome, Removed, Store};

/// Settings of an orphan pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OrphanLimits {
    /// The mode and safety limits. By default the sweep only reports.
    pub review: ReviewLimits,
    /// Minimum age of an orphan. Default 10 minutes.
    pub age_min_ms: u64,
    /// How long a quarantined directory stays in the trash. Default one day.
    pub hold_ms: u64,
    /// Total timeout for a pass's lookups in the application's registry. Default 15 s.
    pub deadline: Duration,
    /// Segments per lookup. Default 1,000.
    pub asked_at_once: usize,
}

impl Default for OrphanLimits {
    fn default() -> OrphanLimits {
        OrphanLimits {
            review: ReviewLimits::default(),
            age_min_ms: decide::AGE_MIN_MS,
            hold_ms: 24 * 3_600_000,
            deadline: Duration::from_secs(15),
            asked_at_once: 1_000,
        }
    }
}

/// Why an orphan pass was skipped. It does not count as a sighting of any suspected orphan.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OrphanSkip {
    /// A precondition failed.
    #[error(transparent)]
    Skipped(#[from] Skipped),
    /// The store directory could not be read.
    #[error("cannot read the store directory: {0}; the orphan sweep is paused")]
    Root(#[from] DiskError),
    /// The manifest's segments could not be listed.
    #[error("cannot list the manifest's segments: {0}; the orphan sweep is paused")]
    Listed(#[from] OrphanError),
}

impl OrphanSkip {
    /// The value of the `cause` metric label.
    #[must_use]
    pub fn cause(&self) -> &'static str {
        match self {
            OrphanSkip::Skipped(Skipped::Off) => "off",
            OrphanSkip::Skipped(Skipped::ClockHeld(_)) => "clock_held",
            OrphanSkip::Skipped(Skipped::AuthorityPartial) => "authority_partial",
            OrphanSkip::Skipped(Skipped::AuthorityEmpty { .. }) => "authority_empty",
            OrphanSkip::Skipped(Skipped::Aborted(_)) => "authority_failed",
            OrphanSkip::Root(_) => "root",
            OrphanSkip::Listed(_) => "listed",
        }
    }
}

impl Pass for OrphanSweep {
    const NAME: &'static str = "orphans";
    const INTERVAL_IS_MINIMUM: bool = true;
    type Limits = OrphanLimits;
    type Report = OrphanReport;
    type Skip = OrphanSkip;
    type Counts = OrphanCounts;

    fn pass(&mut self, store: &Store, at: ClockReading, limits: &OrphanLimits) -> Result<OrphanReport, OrphanSkip> {
        OrphanSweep::pass(self, store, at, limits)
    }

    fn heed(&mut self, stopping: Stopping) {
        self.stopping = stopping;
    }

    fn set_interval(&mut self, interval: Duration) {
        self.window.set_interval(interval);
    }

    fn is_due_again(_: &OrphanReport) -> bool {
        false
    }

    fn cause(skip: &OrphanSkip) -> &'static str {
        skip.cause()
    }

    fn count(report: &OrphanReport, counts: &mut OrphanCounts) {
        counts.given_up += report.given_up.len() as u64;
        counts.removed += report.let_go.gone.len() as u64;
        counts.failed += report.failures.len() as u64;
        counts.left = report.counts();
    }
}

/// Runs orphan passes over one store and counts in memory how many have found each directory orphaned (its sightings).
///
/// In any interval, a directory gains at most one sighting and at most `removals_per_pass` directories are quarantined.
/// The worker sets the interval. If you run passes yourself, call [`Pass::set_interval`]; otherwise each pass counts as
/// a new interval.
#[derive(Debug)]
pub struct OrphanSweep {
    clock: SharedClock,
    sightings: Sightings,
    attempts: Attempts,
    confirmed: Confirmed,
    trash: TrashCleaner,
    window: RemovalWindow,
    is_tripped: bool,
    stopping: Stopping,
}

impl OrphanSweep {
    /// Creates a sweep. Pass the store's clock guard, [`SharedClock::of`].
    pub fn new(clock: impl Into<SharedClock>) -> OrphanSweep {
        let (sightings, attempts) = (Sightings::default(), Attempts::default());
        let (confirmed, stopping) = (Confirmed::default(), Stopping::default());
        let (trash, window) = (TrashCleaner::default(), RemovalWindow::default());
        OrphanSweep { clock: clock.into(), sightings, attempts, confirmed, trash, window, stopping, is_tripped: false }
    }

    /// The handle for confirming directories that the circuit breaker stopped.
    #[must_use]
    pub fn confirmed(&self) -> &Confirmed {
        &self.confirmed
    }

    /// The clock guard, for confirming the time.
    #[must_use]
    pub fn clock(&self) -> &SharedClock {
        &self.clock
    }

    /// Runs one pass at time `at`.
    ///
    /// # Errors
    /// [`OrphanSkip`] if the pass cannot run safely. Nothing was changed.
    pub fn pass(&mut self, store: &Store, at: ClockReading, limits: &OrphanLimits) -> Result<OrphanReport, OrphanSkip> {
        limits.review.mode.begin()?;
        let now = self.clock.observe(at);
        if let Some(hold) = now.held {
            return Err(Skipped::from(hold).into());
        }
        let began = Instant::now();
        let boot_ms = || at.boot_ms.saturating_add(began.elapsed().as_millis() as u64);
        self.window.restore(store, at)?;
        let deadline = Instant::now() + limits.deadline;
        // Scan before listing, so that a segment created in between cannot look orphaned.
        let root = store.survey_root()?;
        let listed = store.listed_segments()?;
        if !listed.whole {
            return Err(Skipped::AuthorityPartial.into());
        }
        let probe = lookup(store, &[], deadline).map(|result| result.is_some());
        let has_registry = probe.map_err(|error| Skipped::from(decide::Aborted::Failed(error)))?;
        let list = LiveSegments::new(&listed, has_registry);
        let scanner = Scan { store, now: &now, age_min_ms: limits.age_min_ms, known: list.known() };
        let entries = scan::entries(&scanner, root.into_iter().take_while(|_| !self.stopping.is_asked()));
        let context = ScanContext {
            store: listed.store,
            live_uids: &list.uids,
            authority: list.authority(),
            age_min_ms: limits.age_min_ms,
            tracked_max: limits.review.tracked_max,
        };
        let found = decide::candidates(&entries, &now, &context, &self.attempts).map_err(Skipped::from)?;
        let explained = list.explain(&RegistryClient { store, deadline, at_once: limits.asked_at_once }, &found)?;
        self.sightings.confirm(&self.confirmed.take());
        let pace = self.window.pace(boot_ms());
        let review = review_paced(&explained.unexplained, &self.sightings, &self.attempts, &limits.review, pace);
        // The entries are in name order.
        self.attempts.retain(|name| entries.binary_search_by(|entry| entry.name.cmp(name)).is_ok());
        drop_gradually(entries, 1024);
        drop_gradually(listed.segments, 1024);
        self.sightings = review.sightings;
        let mut report = OrphanReport {
            at_ms: now.ms,
            mode: limits.review.mode,
            directories: found.directories,
            known: found.known + explained.known.len(),
            young: found.young,
            undecided: explained.undecided,
            given_up: Vec::new(),
            budget_spent: review.held.iter().any(|held| matches!(held.why, WhyHeld::PassCap(_))),
            held: review.held,
            reported: found.reported,
            failures: Vec::new(),
            left_out: found.left_out + review.left_out,
            brake: review.brake,
            let_go: PurgeReport::default(),
            trash_failed: None,
            resting: 0,
            removal: Removed::default(),
            stopped: false,
        };
        self.window.begin(pace.boot_ms, review.ready.len());
        self.quarantine(store, review.ready, &list, (&now, limits), &mut report);
        self.window.finish(boot_ms());
        self.audit(store, &report);
        self.empty_trash(store, (&now, at.boot_ms), &mut report);
        report.removal = store.counters().removal;
        Ok(report)
    }

    fn audit(&mut self, store: &Store, report: &OrphanReport) {
        let names: Vec<_> = report.given_up.iter().map(|ready| ready.candidate.name.to_string()).collect();
        store.audit_orphans("orphans_quarantined", "sweeper", &names, None);
        if !std::mem::replace(&mut self.is_tripped, report.brake.is_some())
            && let Some(brake) = &report.brake
        {
            tracing::warn!("orphan removal is paused: {brake}");
            let examples: Vec<_> = report.held.iter().take(20).map(|held| held.candidate.name.to_string()).collect();
            store.audit_orphans("orphan_brake_tripped", "sweeper", &examples, Some(brake.to_string()));
        }
    }

    fn quarantine(
        &mut self,
        store: &Store,
        ready: Vec<Ready>,
        list: &LiveSegments,
        (now, limits): (&Now, &OrphanLimits),
        report: &mut OrphanReport,
    ) {
        if limits.review.mode != Mode::Delete {
            return;
        }
        assert!(now.held.is_none(), "an age needs a trusted clock");
        assert!(ready.len() <= limits.review.removals_per_pass, "a pass stays within its cap");
        for one in &ready {
            assert!(one.candidate.age_ms >= limits.age_min_ms, "{one} is old enough");
            assert!(one.passes >= limits.review.sightings, "{one} was seen often enough");
            assert!(
                list.known().is_none() || list.has(one).is_none(),
                "only a registry overrides the manifest for {one}"
            );
        }
        let hold_until_ms = now.ms.saturating_add(limits.hold_ms);
        let (listed, unlisted): (Vec<Ready>, Vec<Ready>) = ready.into_iter().partition(|one| list.has(one).is_some());
        // Valid segment names are UTF-8.
        let named = |one: &Ready| String::from_utf8_lossy(one.candidate.name.as_bytes()).into_owned();
        // Cancellation only skips directories that have not been submitted.
        let should_continue = || !self.stopping.is_asked();
        let directories = unlisted.iter().map(|one| (named(one), scan::sighted(&one.candidate)));
        let results = store.give_up_directories(directories.take_while(|_| should_continue()), hold_until_ms);
        let of_segments = listed.iter().take_while(|_| should_continue());
        let of_segments =
            of_segments.map(|one| quarantine_segment(store, one, list, hold_until_ms)).collect::<Vec<_>>();
        for (one, result) in unlisted.into_iter().zip(results).chain(listed.into_iter().zip(of_segments)) {
            match result {
                Ok(QuarantineOutcome::Held(_) | QuarantineOutcome::Absent) => report.given_up.push(one),
                Err(error) => {
                    let name = one.candidate.name;
                    self.attempts.failed(&name);
                    report.failures.push(OrphanFailure { name, error });
                }
            }
        }
    }

    fn empty_trash(&mut self, store: &Store, (now, boot_ms): (&Now, u64), report: &mut OrphanReport) {
        if report.mode != Mode::Delete {
            return;
        }
        let emptied = self.trash.empty(store, (now.ms, boot_ms), &self.stopping);
        report.resting = emptied.awaiting_retry;
        (report.let_go, report.trash_failed) = (emptied.deletions, emptied.ended.err());
        report.stopped = self.stopping.is_asked();
    }
}

/// Quarantines a segment that is in the manifest but not in the application's registry.
fn quarantine_segment(
    store: &Store,
    ready: &Ready,
    list: &LiveSegments,
    hold_until_ms: u64,
) -> Result<QuarantineOutcome, OrphanError> {
    // A segment without a listed file is already being deleted.
    let Some(segment) = list.has(ready) else { return Ok(QuarantineOutcome::Absent) };
    let uid = list.uids.iter().find(|(_, listed)| *listed == segment).map(|(uid, _)| *uid);
    uid.map_or(Ok(QuarantineOutcome::Absent), |uid| store.give_up_segment(segment, uid, hold_until_ms))
}
