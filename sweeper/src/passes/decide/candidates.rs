//! Orphan sweep, step 1: selects the directories to look up.

use super::attempts::Attempts;
use super::clock::{Hold, Now};
use super::entry::{DirectoryName, Entry, Evidence, FileHeader, Kind, readings};
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::fmt;
use strandline::cooperate::yield_every;
use strandline::id::{SegmentId, StoreId, Uid};
use strandline::outlined;

/// Default minimum age of an orphan candidate.
pub const AGE_MIN_MS: u64 = 600_000;
/// Default limit on tracked orphan candidates.
pub const TRACKED_MAX: usize = 10_000;

/// The source of truth for which segments exist.
#[derive(Clone, Copy, Debug)]
pub enum Authority<'a> {
    /// The store's manifest. Its segments do not count towards the tracking limit.
    Own {
        /// All segments that it lists.
        known: &'a HashSet<SegmentId>,
    },
    /// The application's segment registry. The tracking limit applies after the lookup.
    Host,
}

/// Store state and limits for [`candidates`].
#[derive(Clone, Copy, Debug)]
pub struct ScanContext<'a> {
    /// The store's ID.
    pub store: StoreId,
    /// The files in the manifest, with their segments.
    pub live_uids: &'a HashMap<Uid, SegmentId>,
    /// The source of truth for which segments exist.
    pub authority: Authority<'a>,
    /// Minimum age of a candidate.
    pub age_min_ms: u64,
    /// Maximum number of candidates.
    pub tracked_max: usize,
}

/// A directory that may be an orphan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// Its name.
    pub name: DirectoryName,
    /// Every segment ID that the name can denote.
    pub readings: Vec<SegmentId>,
    /// What was found in its data file.
    pub evidence: Evidence,
    /// Its ctime, in Unix ms.
    pub ctime_ms: u64,
    /// The smaller of its ages by header and by ctime.
    pub age_ms: u64,
}

/// Why a directory is only reported and never removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reported {
    /// It contains data without a valid header block.
    NoHeader,
    /// It could not be read.
    Unread,
    /// Its age is unknown.
    AgeUnknown,
    /// Its file belongs to another store.
    AnotherStore(StoreId),
    /// Its file belongs to another segment, for example after a manual copy.
    AnotherSegment(SegmentId),
    /// Its file is in use for another segment.
    LiveUid(SegmentId),
}

impl fmt::Display for Reported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reported::NoHeader => f.write_str("it holds data without a valid header block"),
            Reported::Unread => f.write_str("it could not be read"),
            Reported::AgeUnknown => f.write_str("its age is unknown"),
            Reported::AnotherStore(store) => write!(f, "its file belongs to the store {store}"),
            Reported::AnotherSegment(segment) => write!(f, "its file belongs to the segment {segment}"),
            Reported::LiveUid(segment) => write!(f, "its file is in use for the segment {segment}"),
        }
    }
}

/// The result of [`candidates`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Candidates {
    /// The directories to look up, oldest first, then by name.
    pub found: Vec<Candidate>,
    /// Candidates deferred by the tracking limit.
    pub left_out: usize,
    /// Directories that need an operator's attention.
    pub reported: Vec<(DirectoryName, Reported)>,
    /// Directories with a valid segment name.
    pub directories: usize,
    /// Directories listed in the manifest, with [`Authority::Own`].
    pub known: usize,
    /// Directories below the minimum age.
    pub young: usize,
}

impl Candidates {
    /// The number of segment directories that are neither known nor young. This excludes a new store's first segment,
    /// whose directory exists before it is listed.
    #[must_use]
    pub fn unaccounted(&self) -> usize {
        self.directories.saturating_sub(self.known).saturating_sub(self.young)
    }
}

enum Class {
    Foreign,
    Known,
    Young,
    Reported(Reported),
    Candidate(Candidate),
}

/// Selects the segment directories old enough to be orphans, oldest first. Those whose removal failed come last.
///
/// # Errors
/// The [`Hold`] if the clock is untrusted.
pub fn candidates(
    entries: &[Entry],
    now: &Now,
    context: &ScanContext<'_>,
    attempts: &Attempts,
) -> Result<Candidates, Hold> {
    if let Some(hold) = now.held {
        return Err(hold);
    }
    let mut all = Candidates::default();
    for entry in entries.iter().inspect(yield_every(128)) {
        let class = classify(entry, now, context);
        if !matches!(class, Class::Foreign) {
            all.directories = all.directories.saturating_add(1);
        }
        match class {
            Class::Foreign => {}
            Class::Known => all.known = all.known.saturating_add(1),
            Class::Young => all.young = all.young.saturating_add(1),
            Class::Reported(why) => all.reported.push((entry.name.clone(), why)),
            Class::Candidate(candidate) => all.found.push(candidate),
        }
    }
    outlined::sort_by(&mut all.reported, |one, other| one.0.cmp(&other.0));
    sort_oldest_first(&mut all.found, attempts);
    if matches!(context.authority, Authority::Own { .. }) {
        all.left_out = all.found.len().saturating_sub(context.tracked_max);
        all.found.truncate(context.tracked_max);
    }
    Ok(all)
}

/// Sorts oldest first, then by name. Directories whose removal has failed come last.
pub(super) fn sort_oldest_first(candidates: &mut [Candidate], attempts: &Attempts) {
    let failures = |candidate: &Candidate| attempts.failures(&candidate.name);
    outlined::sort_by(candidates, |one, other| {
        (failures(one), Reverse(one.age_ms), &one.name).cmp(&(failures(other), Reverse(other.age_ms), &other.name))
    });
}

fn classify(entry: &Entry, now: &Now, context: &ScanContext<'_>) -> Class {
    if entry.kind != Kind::Directory {
        return Class::Foreign;
    }
    let readings = readings(&entry.name);
    if readings.is_empty() {
        return Class::Foreign;
    }
    if let Authority::Own { known } = context.authority
        && readings.iter().any(|id| known.contains(id))
    {
        return Class::Known;
    }
    let Some(age_ms) = age_ms(entry, now) else { return Class::Reported(Reported::AgeUnknown) };
    if age_ms < context.age_min_ms {
        // Young directories are not reported either, since a new one briefly has no valid header.
        return Class::Young;
    }
    if let Some(why) = reason_to_keep(&entry.evidence, &readings, context) {
        return Class::Reported(why);
    }
    let (name, evidence) = (entry.name.clone(), entry.evidence.clone());
    Class::Candidate(Candidate { name, readings, evidence, ctime_ms: entry.ctime_ms, age_ms })
}

/// The smaller of the ages by ctime and by header, or `None` if either is unknown.
fn age_ms(entry: &Entry, now: &Now) -> Option<u64> {
    let known = |ms: u64| if ms == 0 { None } else { now.age_ms(ms) };
    let changed = known(entry.ctime_ms)?;
    match entry.evidence {
        Evidence::Live { opened_at_ms, .. } => Some(changed.min(known(opened_at_ms)?)),
        _ => Some(changed),
    }
}

/// Returns a reason to keep the directory even if the authority does not know its segment.
fn reason_to_keep(evidence: &Evidence, readings: &[SegmentId], context: &ScanContext<'_>) -> Option<Reported> {
    let (header, belongs): (&FileHeader, bool) = match evidence {
        Evidence::Empty | Evidence::AllZero => return None,
        Evidence::NoHeader => return Some(Reported::NoHeader),
        Evidence::Unread => return Some(Reported::Unread),
        Evidence::Spare(header) => (header, false),
        Evidence::Prepared(header) | Evidence::Live { header, .. } => (header, true),
    };
    if header.store != context.store {
        return Some(Reported::AnotherStore(header.store));
    }
    if belongs && !readings.contains(&header.segment) {
        return Some(Reported::AnotherSegment(header.segment.clone()));
    }
    // The manifest may list this same directory. With `Authority::Host` the registry decides, so it can still be an
    // orphan.
    let live = context.live_uids.get(&header.uid)?;
    (!readings.contains(live)).then(|| Reported::LiveUid(live.clone()))
}
