//! Files pending removal. No new file may take such a name until the manifest has dropped the old one.

use super::release::FileRelease;
use super::trash::{Orphan, Removed};
use crate::format::manifest::ReleaseReason;
use crate::id::{Generation, SegmentId, Uid};
use crate::manifest::state::ReleasedRecord;
use antidote::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

type Files = Vec<(Uid, Generation, ReleaseReason)>;

/// A store's files that are pending removal.
#[derive(Debug, Default)]
pub struct PendingRemovals {
    files: Mutex<HashMap<SegmentId, Files>>,
    ended: AtomicBool,
}

impl PendingRemovals {
    /// Marks these files as pending removal.
    pub fn note<'a>(&self, released: impl Iterator<Item = (Uid, &'a ReleasedRecord)>) {
        let mut pending = self.pending();
        for (uid, ReleasedRecord { segment, generation, reason, .. }) in released {
            let files = pending.entry(segment.clone()).or_default();
            if !files.iter().any(|(other, known, _)| (*other, known) == (uid, generation)) {
                files.push((uid, *generation, *reason));
            }
        }
    }

    /// Stops freeing names at shutdown. A file whose `Outgoing` is dropped from now on may remain on disk until the
    /// next open.
    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::Release);
    }

    /// Frees a file's name, unless removal has stopped.
    fn forget(&self, release: &FileRelease) {
        if !self.ended.load(Ordering::Acquire) {
            self.remove_entry(release);
        }
    }

    fn remove_entry(&self, FileRelease { uid, record: ReleasedRecord { segment, .. }, .. }: &FileRelease) {
        let mut pending = self.pending();
        let Some(files) = pending.get_mut(segment) else { return };
        files.retain(|(pending, ..)| pending != uid);
        if files.is_empty() {
            pending.remove(segment);
        }
    }

    /// Reserves the next unused generation for a new file of a segment whose current generation is `now`.
    fn claim(&self, segment: &SegmentId, (uid, now): (Uid, Generation)) -> Generation {
        let mut pending = self.pending();
        let files = pending.entry(segment.clone()).or_default();
        let newest = files.iter().map(|(_, generation, _)| *generation).fold(now, Generation::max);
        let next = Generation(newest.0.saturating_add(1));
        files.push((uid, next, ReleaseReason::Orphan));
        next
    }

    /// The newest generation among the files of a segment that are being removed.
    #[must_use]
    pub fn newest(&self, segment: &SegmentId) -> Option<Generation> {
        self.pending().get(segment)?.iter().map(|(_, generation, _)| *generation).max()
    }

    /// Whether this file of a segment is being removed.
    #[must_use]
    pub fn has(&self, segment: &SegmentId, file: Uid) -> bool {
        self.pending().get(segment).is_some_and(|files| files.iter().any(|(uid, ..)| *uid == file))
    }

    /// Whether a file that replaced this generation of a segment is being removed in turn.
    pub(crate) fn has_replacement(&self, segment: &SegmentId, of: Generation) -> bool {
        self.pending().get(segment).is_some_and(|files| {
            files.iter().any(|(_, generation, reason)| *generation > of && *reason != ReleaseReason::Orphan)
        })
    }

    /// Whether any file but this one is being removed.
    pub(crate) fn has_others(&self, than: Uid) -> bool {
        self.pending().values().flatten().any(|(uid, ..)| *uid != than)
    }

    fn pending(&self) -> MutexGuard<'_, HashMap<SegmentId, Files>> {
        self.files.lock()
    }
}

/// A file pending removal, or an orphan in the trash. Dropping this frees its name.
#[derive(Debug)]
pub struct Outgoing {
    pub release: FileRelease,
    /// Set for a directory in the trash.
    pub orphan: Option<Orphan>,
    pending: Arc<PendingRemovals>,
    keeps_name: bool,
}

impl Outgoing {
    /// Marks the file as pending removal.
    #[must_use]
    pub fn new(release: FileRelease, pending: &Arc<PendingRemovals>) -> Outgoing {
        pending.note(std::iter::once((release.uid, &release.record)));
        Outgoing { release, orphan: None, pending: pending.clone(), keeps_name: false }
    }

    /// Reserves a segment's next generation. The new file counts as pending removal until the segment switches to it.
    #[must_use]
    pub fn next(segment: &SegmentId, (uid, now): (Uid, Generation), pending: &Arc<PendingRemovals>) -> Outgoing {
        let (segment, reason) = (segment.clone(), ReleaseReason::Orphan);
        let generation = pending.claim(&segment, (uid, now));
        let record = ReleasedRecord { segment, generation, reason, hold_until_ms: 0 };
        Outgoing { release: FileRelease::new(uid, record), orphan: None, pending: pending.clone(), keeps_name: false }
    }

    /// Cancels the removal because the segment now uses the file. This works even after removal has stopped.
    pub(crate) fn cancel(self) {
        self.pending.remove_entry(&self.release);
    }

    /// Skips the removal, and keeps the name reserved until the store closes.
    pub fn keep_name_reserved(mut self) {
        self.keeps_name = true;
    }

    /// A directory in the trash. It reserves no name, since it cannot conflict with a segment.
    #[must_use]
    pub fn from_trash(release: FileRelease, orphan: Orphan, pending: &Arc<PendingRemovals>) -> Outgoing {
        Outgoing { release, orphan: Some(orphan), pending: pending.clone(), keeps_name: false }
    }

    /// Whether no other file of its segment is pending removal. Two files that had the same path could be confused: one
    /// could be back in use by the time the other is removed.
    pub(crate) fn is_alone(&self) -> bool {
        let segment = &self.release.record.segment;
        self.pending.pending().get(segment).is_none_or(|files| files.iter().all(|(uid, ..)| *uid == self.release.uid))
    }

    /// Reports the outcome. Only an orphan has a caller waiting for it.
    pub(crate) fn end(mut self, removed: Removed) {
        if let Some(orphan) = self.orphan.take() {
            orphan.end(removed);
        }
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        if !self.keeps_name {
            self.pending.forget(&self.release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{LogId, RangeNumber, Seq, Topic};

    #[test]
    fn a_name_stays_reserved_after_removal_has_stopped() {
        let pending = Arc::new(PendingRemovals::default());
        let log = LogId { topic: Topic::new("t").expect("a topic"), partition: RangeNumber::default() };
        let segment = SegmentId { log, seq: Seq::default() };
        let next = |uid| Outgoing::next(&segment, (Uid(uid), Generation(2)), &pending);
        drop(next(1));
        let removed = next(2);
        assert_eq!(removed.release.record.generation, Generation(3), "the first is gone, and its name free");
        pending.end();
        drop(removed);
        let kept = next(3);
        assert_eq!(kept.release.record.generation, Generation(4), "it may still be there");
        kept.cancel();
        assert!(!pending.has(&segment, Uid(3)), "a segment uses it");
    }
}
