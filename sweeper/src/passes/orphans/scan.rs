//! Inspects the entries of the store directory.

use crate::passes::decide::{Candidate, DirectoryName, Entry, Evidence, Kind, Now};
use std::collections::HashSet;
use std::os::unix::ffi::OsStrExt;
use strandline::cooperate::yield_every;
use strandline::id::SegmentId;
use strandline::layout::candidate_ids;
use strandline::{EntryKind, ObservedDirectory, RootEntry, Store};

pub(crate) struct Scan<'a> {
    pub(crate) store: &'a Store,
    pub(crate) now: &'a Now,
    pub(crate) age_min_ms: u64,
    /// Segments whose directories need no inspection.
    pub(crate) known: Option<&'a HashSet<SegmentId>>,
}

/// Reads headers only in segment directories that are old and not known.
pub(crate) fn entries(scanner: &Scan<'_>, root: impl Iterator<Item = RootEntry>) -> Vec<Entry> {
    let mut note_read = yield_every(4);
    root.inspect(yield_every(128))
        .filter_map(|entry| inspect(scanner, entry))
        .inspect(|entry| {
            if entry.evidence != Evidence::Unread {
                note_read(&());
            }
        })
        .collect()
}

fn inspect(scanner: &Scan<'_>, RootEntry { name, kind, ctime_ms }: RootEntry) -> Option<Entry> {
    let readings = candidate_ids(name.as_bytes());
    let is_known = scanner.known.is_some_and(|known| readings.iter().any(|id| known.contains(id)));
    let is_old = scanner.now.age_ms(ctime_ms).is_some_and(|age| age >= scanner.age_min_ms);
    let evidence = match kind {
        EntryKind::Directory if !readings.is_empty() && !is_known && is_old => scanner.store.evidence_in(&name)?,
        _ => Evidence::Unread,
    };
    let kind = match kind {
        EntryKind::Directory => Kind::Directory,
        EntryKind::Symlink => Kind::Symlink,
        EntryKind::File | EntryKind::Other => Kind::Other,
    };
    Some(Entry { name: DirectoryName::new(name.as_bytes()), kind, evidence, ctime_ms })
}

/// The state that the store checks again before it quarantines a directory.
pub(crate) fn sighted(candidate: &Candidate) -> ObservedDirectory {
    ObservedDirectory { evidence: candidate.evidence.clone(), ctime_ms: candidate.ctime_ms }
}
