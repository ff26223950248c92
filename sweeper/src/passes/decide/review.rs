//! Orphan sweep, step 3: applies the sighting threshold, the circuit breaker and the removal limit. A sighting is a
//! pass that finds a directory orphaned.

use super::attempts::Attempts;
use super::authority::Unexplained;
use super::candidates::{Candidate, TRACKED_MAX, sort_oldest_first};
use super::entry::{DirectoryName, Evidence};
use super::mode::Mode;
use std::collections::HashMap;
use std::fmt;
use strandline::outlined;

/// The circuit breaker trips if more directories than this are due for removal.
pub const READY_MAX: usize = 50;
/// From this many due directories, the circuit breaker also trips if they exceed 10% of all directories.
pub const SHARE_READY_MIN: usize = 10;

/// The history of one suspected orphan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sighting {
    /// Consecutive sightings.
    pub passes: u32,
    /// An operator confirmed it, which exempts it from the circuit breaker.
    pub confirmed: bool,
    evidence: Evidence,
    ctime_ms: u64,
    /// Boot time of the last counted sighting.
    counted_ms: u64,
}

impl Sighting {
    /// Whether `candidate` is unchanged since this sighting.
    fn is_of(&self, candidate: &Candidate) -> bool {
        self.evidence == candidate.evidence && self.ctime_ms == candidate.ctime_ms
    }
}

/// Sightings carried between passes. They are not persisted, and a skipped pass leaves them unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sightings(HashMap<DirectoryName, Sighting>);

impl Sightings {
    /// How many directories are tracked.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether no directory is tracked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The sightings of this name.
    #[must_use]
    pub fn get(&self, name: &DirectoryName) -> Option<&Sighting> {
        self.0.get(name)
    }

    /// Counts a sighting unless one was counted within the interval. A changed directory starts again at 1.
    fn next(&self, candidate: &Candidate, pace: Pace) -> Sighting {
        let same = self.get(&candidate.name).filter(|sighting| sighting.is_of(candidate));
        if let Some(recent) = same.filter(|same| pace.boot_ms.saturating_sub(same.counted_ms) < pace.interval_ms) {
            return recent.clone();
        }
        let passes = same.map_or(1, |sighting| sighting.passes.saturating_add(1));
        let confirmed = same.is_some_and(|sighting| sighting.confirmed);
        Sighting {
            passes,
            confirmed,
            evidence: candidate.evidence.clone(),
            ctime_ms: candidate.ctime_ms,
            counted_ms: pace.boot_ms,
        }
    }

    /// Marks directories as confirmed orphans, for as long as they remain as the operator saw them.
    pub fn confirm<'a>(&mut self, seen: impl IntoIterator<Item = &'a Candidate>) {
        for candidate in seen {
            if let Some(sighting) = self.0.get_mut(&candidate.name).filter(|sighting| sighting.is_of(candidate)) {
                sighting.confirmed = true;
            }
        }
    }

    /// Whether an operator confirmed this directory.
    fn is_confirmed(&self, name: &DirectoryName) -> bool {
        self.get(name).is_some_and(|sighting| sighting.confirmed)
    }
}

/// The time and interval by which sightings and removals are rate-limited. With the default, every review counts as a
/// new interval.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pace {
    pub(crate) boot_ms: u64,
    pub(crate) interval_ms: u64,
    /// Removals within the last interval.
    pub(crate) removed: usize,
}

/// The safety limits of the orphan sweep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReviewLimits {
    /// What to do with orphans. Default [`Mode::Report`].
    pub mode: Mode,
    /// Consecutive sightings required for removal; 0 counts as 1. The worker counts at most one per interval. Default
    /// 2.
    pub sightings: u32,
    /// Maximum removals. The worker applies this per interval, however many passes run. Default 50.
    pub removals_per_pass: usize,
    /// Maximum tracked directories. Default 10,000.
    pub tracked_max: usize,
    /// Disables the circuit breaker. Intended for clearing out a store; otherwise confirm specific directories.
    pub mass_confirmed: bool,
}

impl Default for ReviewLimits {
    fn default() -> ReviewLimits {
        ReviewLimits {
            mode: Mode::Report,
            sightings: 2,
            removals_per_pass: 50,
            tracked_max: TRACKED_MAX,
            mass_confirmed: false,
        }
    }
}

/// Why the circuit breaker tripped. Many orphans at once suggest that the segment list is wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Brake {
    /// More than [`READY_MAX`] directories are due.
    Count {
        /// Directories due for removal.
        ready: usize,
    },
    /// More than 10% of the directories are due.
    Share {
        /// Directories due for removal.
        ready: usize,
        /// All segment directories.
        directories: usize,
    },
}

impl fmt::Display for Brake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Brake::Count { ready } => {
                write!(f, "{ready} directories are due for removal, more than {READY_MAX}: an operator must confirm")
            }
            Brake::Share { ready, directories } => write!(
                f,
                "{ready} of {directories} directories are due for removal, more than a tenth: an operator must confirm"
            ),
        }
    }
}

/// An orphan selected for quarantine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ready {
    /// The directory as scanned. The store checks that it is unchanged before moving it.
    pub candidate: Candidate,
    /// Consecutive sightings.
    pub passes: u32,
}

impl fmt::Display for Ready {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Candidate { name, evidence, age_ms, .. } = &self.candidate;
        write!(f, "{name}: seen orphaned {} times, {age_ms} ms old, {evidence}", self.passes)
    }
}

/// A suspected orphan that is kept for now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldOrphan {
    /// The directory.
    pub candidate: Candidate,
    /// Consecutive sightings.
    pub passes: u32,
    /// Why it is kept.
    pub why: WhyHeld,
}

impl fmt::Display for HeldOrphan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.candidate.name, self.why)
    }
}

/// Why a suspected orphan is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhyHeld {
    /// It has not been seen often enough.
    Sightings {
        /// Sightings so far.
        seen: u32,
        /// Sightings required.
        needed: u32,
    },
    /// The circuit breaker tripped.
    Braked(Brake),
    /// The sweep only reports.
    ReportOnly,
    /// The removal limit was reached.
    PassCap(usize),
}

impl fmt::Display for WhyHeld {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WhyHeld::Sightings { seen, needed } => write!(f, "seen orphaned {seen} of {needed} required times"),
            WhyHeld::Braked(brake) => brake.fmt(f),
            WhyHeld::ReportOnly => f.write_str("would be removed, but the orphan sweep is in report mode"),
            WhyHeld::PassCap(cap) => write!(f, "over the cap of {cap} directories per interval"),
        }
    }
}

/// The result of [`review`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Review {
    /// Directories to quarantine, in name order, with earlier failures last.
    pub ready: Vec<Ready>,
    /// Tracked directories that are kept.
    pub held: Vec<HeldOrphan>,
    /// Suspected orphans deferred by the tracking limit.
    pub left_out: usize,
    /// Why the circuit breaker tripped, if it did.
    pub brake: Option<Brake>,
    /// The sightings for the next pass.
    pub sightings: Sightings,
}

/// Counts sightings and selects the directories to quarantine. Call it once per interval.
///
/// A directory loses its sightings if it changed or is not in `unexplained`.
#[must_use]
pub fn review(unexplained: &Unexplained, sightings: &Sightings, attempts: &Attempts, limits: &ReviewLimits) -> Review {
    review_paced(unexplained, sightings, attempts, limits, Pace::default())
}

/// Like [`review`], with sightings and removals counted per interval.
pub(crate) fn review_paced(
    unexplained: &Unexplained,
    sightings: &Sightings,
    attempts: &Attempts,
    limits: &ReviewLimits,
    pace: Pace,
) -> Review {
    let mut tracked = unexplained.candidates.clone();
    sort_oldest_first(&mut tracked, attempts);
    let mut review = Review { left_out: tracked.len().saturating_sub(limits.tracked_max), ..Review::default() };
    tracked.truncate(limits.tracked_max);
    let needed = limits.sightings.max(1);

    let mut ready = Vec::new();
    for candidate in tracked {
        let sighting = sightings.next(&candidate, pace);
        let passes = sighting.passes;
        review.sightings.0.insert(candidate.name.clone(), sighting);
        match passes >= needed {
            true => ready.push(Ready { candidate, passes }),
            false => {
                let why = WhyHeld::Sightings { seen: passes, needed };
                review.held.push(HeldOrphan { candidate, passes, why });
            }
        }
    }
    outlined::sort_by(&mut ready, |one, other| {
        let key = |ready: &Ready| (attempts.failures(&ready.candidate.name), ready.candidate.name.clone());
        key(one).cmp(&key(other))
    });
    // Earlier failures have already passed the circuit breaker, and must not keep tripping it.
    let is_fresh = |name: &DirectoryName| attempts.failures(name) == 0 && !review.sightings.is_confirmed(name);
    let fresh = ready.iter().filter(|ready| is_fresh(&ready.candidate.name)).count();
    review.brake = brake(fresh, unexplained.directories).filter(|_| !limits.mass_confirmed);
    release(ready, limits, pace.removed, &mut review);
    review
}

/// Checks the circuit breaker. `ready` is counted before the removal limit, which would otherwise hide a mass removal.
pub(super) fn brake(ready: usize, directories: usize) -> Option<Brake> {
    if ready > READY_MAX {
        return Some(Brake::Count { ready });
    }
    let is_large_share = ready >= SHARE_READY_MIN && ready.saturating_mul(10) > directories;
    is_large_share.then_some(Brake::Share { ready, directories })
}

fn release(ready: Vec<Ready>, limits: &ReviewLimits, removed: usize, review: &mut Review) {
    for one in ready {
        let brake = review.brake.filter(|_| !review.sightings.is_confirmed(&one.candidate.name));
        let why = match (limits.mode, brake) {
            (Mode::Report | Mode::Off, _) => WhyHeld::ReportOnly,
            (Mode::Delete, Some(brake)) => WhyHeld::Braked(brake),
            (Mode::Delete, None) if review.ready.len().saturating_add(removed) >= limits.removals_per_pass => {
                WhyHeld::PassCap(limits.removals_per_pass)
            }
            (Mode::Delete, None) => {
                review.ready.push(one);
                continue;
            }
        };
        review.held.push(HeldOrphan { candidate: one.candidate, passes: one.passes, why });
    }
}
