//! Reports and counters of orphan passes.

use crate::count;
use crate::decide::{self, Brake, Candidate, DirectoryName, HeldOrphan, Mode, Ready, Reported, WhyHeld};
use std::collections::BTreeMap;
use std::fmt;
use strandline::id::SegmentId;
use strandline::{LetGo, OrphanError, Removed};

/// A directory that could not be given up. It is tried again, after the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrphanFailure {
    /// Its name.
    pub name: DirectoryName,
    /// What the store answered.
    pub error: OrphanError,
}

/// What one pass did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrphanReport {
    /// The instant at which it decided, wall ms.
    pub at_ms: u64,
    /// What it was allowed to do.
    pub mode: Mode,
    /// How many directories can be a segment's.
    pub directories: usize,
    /// How many of them are a segment's that is known.
    pub known: usize,
    /// How many are too young to be looked at.
    pub young: usize,
    /// Those of which nobody could say, how they stand.
    pub undecided: Vec<(DirectoryName, SegmentId, decide::Standing)>,
    /// What was given up.
    pub given_up: Vec<Ready>,
    /// What is unexplained and stays, and why.
    pub held: Vec<HeldOrphan>,
    /// What an operator should look at.
    pub reported: Vec<(DirectoryName, Reported)>,
    /// What could not be given up.
    pub failures: Vec<OrphanFailure>,
    /// How many the caps left untracked.
    pub left_out: usize,
    /// Why nothing went, if the brake stopped the pass.
    pub brake: Option<Brake>,
    /// The cap of a pass left something that is ready: the next pass is due at once.
    pub budget_spent: bool,
    /// What became of orphans whose hold was over.
    pub let_go: LetGo,
    /// What ended the emptying of the trash early, if something did. The rest is tried by the next pass.
    pub trash_failed: Option<OrphanError>,
    /// How many of them could not be removed and are left alone for a while.
    pub resting: usize,
    /// How removal goes: its rate, what waits for it, and how often appends held it back, since the store was opened.
    pub removal: Removed,
    /// The worker was stopped: what it had not begun with stays.
    pub stopped: bool,
}

impl OrphanReport {
    /// What the brake stopped, for an operator to look at and to confirm.
    pub fn braked(&self) -> impl Iterator<Item = &Candidate> {
        let braked = self.held.iter().filter(|held| matches!(held.why, WhyHeld::Braked(_)));
        braked.map(|held| &held.candidate)
    }

    /// How many directories there are for each reason, for metrics: the reasons are a closed set.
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
        writeln!(f, "{all}, {} known, {orphans} given up", self.known)?;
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
            writeln!(f, "{} in the trash could not be removed and are left alone for a while", self.resting)?;
        }
        if let Some(error) = &self.trash_failed {
            writeln!(f, "the trash was not emptied to its end: {error}; the next pass goes on")?;
        }
        if self.removal != Removed::default() {
            writeln!(f, "removal: {}", self.removal)?;
        }
        Ok(())
    }
}

/// What orphan passes count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OrphanCounts {
    /// Directories that were given up, and wait in the trash.
    pub given_up: u64,
    /// Orphans whose bytes are gone.
    pub removed: u64,
    /// Directories that could not be given up, each time.
    pub failed: u64,
    /// How many directories the last pass found for each reason, as its report counts them. No sum: what it is now.
    pub left: BTreeMap<&'static str, usize>,
}
