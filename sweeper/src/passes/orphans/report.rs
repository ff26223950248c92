//! Reports and counters of orphan passes.

use crate::count;
use crate::passes::decide::{self, Brake, Candidate, DirectoryName, HeldOrphan, Mode, Ready, Reported, WhyHeld};
use std::collections::BTreeMap;
use std::fmt;
use strandline::id::SegmentId;
use strandline::{OrphanError, PurgeReport, Removed};

/// A directory that could not be quarantined. It is retried after the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrphanFailure {
    /// Its name.
    pub name: DirectoryName,
    /// The store's error.
    pub error: OrphanError,
}

/// The result of an orphan pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrphanReport {
    /// Time of the pass, in Unix ms.
    pub at_ms: u64,
    /// The mode it ran in.
    pub mode: Mode,
    /// Directories with a valid segment name.
    pub directories: usize,
    /// Those of a known segment.
    pub known: usize,
    /// Those below the minimum age.
    pub young: usize,
    /// Those with an uncertain status in the application's registry.
    pub undecided: Vec<(DirectoryName, SegmentId, decide::Standing)>,
    /// Directories quarantined.
    pub given_up: Vec<Ready>,
    /// Suspected orphans that were kept.
    pub held: Vec<HeldOrphan>,
    /// Directories that need an operator's attention.
    pub reported: Vec<(DirectoryName, Reported)>,
    /// Directories that could not be quarantined.
    pub failures: Vec<OrphanFailure>,
    /// Candidates deferred by the tracking limit.
    pub left_out: usize,
    /// Why the circuit breaker tripped, if it did.
    pub brake: Option<Brake>,
    /// The removal limit deferred directories to a later interval.
    pub budget_spent: bool,
    /// The results of deleting orphans whose hold time had passed.
    pub let_go: PurgeReport,
    /// The error that interrupted emptying the trash. The next pass retries.
    pub trash_failed: Option<OrphanError>,
    /// Orphans in the trash awaiting a retry after a failed deletion.
    pub resting: usize,
    /// The store's file deletion statistics.
    pub removal: Removed,
    /// The pass was cancelled.
    pub stopped: bool,
}

impl OrphanReport {
    /// The directories that the circuit breaker stopped, for an operator to confirm.
    pub fn braked(&self) -> impl Iterator<Item = &Candidate> {
        let braked = self.held.iter().filter(|held| matches!(held.why, WhyHeld::Braked(_)));
        braked.map(|held| &held.candidate)
    }

    /// Directory counts by `reason` metric label.
    #[must_use]
    pub fn counts(&self) -> BTreeMap<&'static str, usize> {
        let held = self.held.iter().map(|held| match held.why {
            WhyHeld::Sightings { .. } => "held_sightings",
            WhyHeld::Braked(_) => "held_brake",
            WhyHeld::ReportOnly => "held_report_only",
            WhyHeld::PassCap(_) => "held_cap",
        });
        let reported = self.reported.iter().map(|(_, why)| match why {
            Reported::NoHeader => "reported_no_header",
            Reported::Unread => "reported_unread",
            Reported::AgeUnknown => "reported_age_unknown",
            Reported::AnotherStore(_) => "reported_another_store",
            Reported::AnotherSegment(_) => "reported_another_segment",
            Reported::LiveUid(_) => "reported_live_uid",
        });
        let mut counts = BTreeMap::from([
            ("known", self.known),
            ("young", self.young),
            ("undecided", self.undecided.len()),
            ("given_up", self.given_up.len()),
            ("failed", self.failures.len()),
            ("left_out", self.left_out),
            ("gone", self.let_go.gone.len()),
            ("kept_in_trash", self.let_go.kept.len()),
            ("resting_in_trash", self.resting),
        ]);
        held.chain(reported).for_each(|reason| *counts.entry(reason).or_default() += 1);
        counts
    }
}

impl fmt::Display for OrphanReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (all, orphans) = (count(self.directories as u64, "directory"), count(self.given_up.len() as u64, "orphan"));
        writeln!(f, "{all}, {} known, {orphans} quarantined", self.known)?;
        if let Some(brake) = &self.brake {
            writeln!(f, "{brake}")?;
        }
        self.given_up.iter().try_for_each(|ready| writeln!(f, "{ready}"))?;
        self.held.iter().try_for_each(|held| writeln!(f, "{held}"))?;
        self.reported.iter().try_for_each(|(name, why)| writeln!(f, "{name}: {why}"))?;
        self.undecided.iter().try_for_each(|(name, id, standing)| writeln!(f, "{name}: {id} is {standing}"))?;
        self.failures.iter().try_for_each(|failure| writeln!(f, "{}: {}", failure.name, failure.error))?;
        self.let_go.kept.iter().try_for_each(|(uid, why)| writeln!(f, "trash/{uid}: {why}"))?;
        if self.resting > 0 {
            writeln!(f, "{} in the trash could not be deleted; retrying later", self.resting)?;
        }
        if let Some(error) = &self.trash_failed {
            writeln!(f, "cannot finish emptying the trash: {error}; the next pass retries")?;
        }
        if self.removal != Removed::default() {
            writeln!(f, "removal: {}", self.removal)?;
        }
        Ok(())
    }
}

/// Totals over all orphan passes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OrphanCounts {
    /// Directories quarantined.
    pub given_up: u64,
    /// Orphans permanently deleted.
    pub removed: u64,
    /// Failed quarantine attempts.
    pub failed: u64,
    /// [`OrphanReport::counts`] of the last pass (gauges).
    pub left: BTreeMap<&'static str, usize>,
}
