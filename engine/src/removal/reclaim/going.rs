//! Going: files that are being removed. They are removed by their names, and a name among these is given to no other file meanwhile.

use super::release::Given;
use super::trash::{Orphan, Removed};
use crate::format::manifest::ReleaseReason;
use crate::id::{Generation, SegmentId, Uid};
use crate::manifest::state::ReleasedRecord;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

type Files = Vec<(Uid, Generation, ReleaseReason)>;

/// The files of a store that are on their way out.
#[derive(Debug, Default)]
pub struct Going {
    files: Mutex<BTreeMap<SegmentId, Files>>,
    ended: AtomicBool,
}

impl Going {
    /// These are removed from now on.
    pub fn note<'a>(&self, released: impl Iterator<Item = (Uid, &'a ReleasedRecord)>) {
        let mut going = self.going();
        for (uid, ReleasedRecord { segment, generation, reason, .. }) in released {
            let files = going.entry(segment.clone()).or_default();
            if !files.iter().any(|(other, known, _)| (*other, known) == (uid, generation)) {
                files.push((uid, *generation, *reason));
            }
        }
    }

    /// Removal ends. What is let go of from now on may still be there: its name stays taken, and the next open removes it.
    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::Release);
    }

    /// Nobody removes this one any more.
    fn forget(&self, given: &Given) {
        if !self.ended.load(Ordering::Acquire) {
            self.strike(given);
        }
    }

    fn strike(&self, Given { uid, record: ReleasedRecord { segment, .. }, .. }: &Given) {
        let mut going = self.going();
        let Some(files) = going.get_mut(segment) else { return };
        files.retain(|(going, ..)| going != uid);
        if files.is_empty() {
            going.remove(segment);
        }
    }

    /// Another file is to be made for a segment, which has one of this generation now. It gets the next one that nobody has, and has it from now on.
    fn claim(&self, segment: &SegmentId, (uid, now): (Uid, Generation)) -> Generation {
        let mut going = self.going();
        let files = going.entry(segment.clone()).or_default();
        let newest = files.iter().map(|(_, generation, _)| *generation).fold(now, Generation::max);
        let next = Generation(newest.0.saturating_add(1));
        files.push((uid, next, ReleaseReason::Orphan));
        next
    }

    /// The newest generation among the files of a segment that are being removed.
    #[must_use]
    pub fn newest(&self, segment: &SegmentId) -> Option<Generation> {
        self.going().get(segment)?.iter().map(|(_, generation, _)| *generation).max()
    }

    /// Whether this file of a segment is being removed.
    #[must_use]
    pub fn has(&self, segment: &SegmentId, file: Uid) -> bool {
        self.going().get(segment).is_some_and(|files| files.iter().any(|(uid, ..)| *uid == file))
    }

    /// Whether a file that replaced this generation of a segment is being removed in turn.
    pub(crate) fn has_replacement(&self, segment: &SegmentId, of: Generation) -> bool {
        self.going().get(segment).is_some_and(|files| {
            files.iter().any(|(_, generation, reason)| *generation > of && *reason != ReleaseReason::Orphan)
        })
    }

    /// Whether any file but this one is being removed.
    pub(crate) fn has_others(&self, than: Uid) -> bool {
        self.going().values().flatten().any(|(uid, ..)| *uid != than)
    }

    fn going(&self) -> MutexGuard<'_, BTreeMap<SegmentId, Files>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A file on its way out, or an orphan in the trash. Its name is free for others when this is dropped, wherever that happens.
#[derive(Debug)]
pub struct Outgoing {
    /// The file.
    pub given: Given,
    /// It is a directory in the trash: what else has to be known of it, and who waits for it.
    pub orphan: Option<Orphan>,
    going: Arc<Going>,
}

impl Outgoing {
    /// The file is on its way from now on.
    #[must_use]
    pub fn new(given: Given, going: &Arc<Going>) -> Outgoing {
        going.note(std::iter::once((given.uid, &given.record)));
        Outgoing { given, orphan: None, going: going.clone() }
    }

    /// A file that is to be made for a segment, beside the one of this generation. It is on its way out until the segment stands in it.
    #[must_use]
    pub fn next(segment: &SegmentId, (uid, now): (Uid, Generation), going: &Arc<Going>) -> Outgoing {
        let (segment, reason) = (segment.clone(), ReleaseReason::Orphan);
        let generation = going.claim(&segment, (uid, now));
        let record = ReleasedRecord { segment, generation, reason, hold_until_ms: 0 };
        Outgoing { given: Given { uid, record, blocks: None }, orphan: None, going: going.clone() }
    }

    /// A segment stands in it: it is not on its way any more, also when removal has ended.
    pub(crate) fn stay(self) {
        self.going.strike(&self.given);
    }

    /// Nobody removes it, and its name is given to no other file as long as the store is open.
    pub fn leave_name(self) {
        let (going, uid, record) = (self.going.clone(), self.given.uid, self.given.record.clone());
        drop(self);
        going.note(std::iter::once((uid, &record)));
    }

    /// A directory in the trash. No segment stands in its way, nor it in one's.
    #[must_use]
    pub fn from_trash(given: Given, orphan: Orphan, going: &Arc<Going>) -> Outgoing {
        Outgoing { given, orphan: Some(orphan), going: going.clone() }
    }

    /// Whether no other file of its segment is on its way out. Two that stood in one place must not be taken for each other: one could be in use
    /// again when the other is removed.
    pub(crate) fn is_alone(&self) -> bool {
        let segment = &self.given.record.segment;
        self.going.going().get(segment).is_none_or(|files| files.iter().all(|(uid, ..)| *uid == self.given.uid))
    }

    /// Its removal has come to this. Only of an orphan somebody wants to know.
    pub(crate) fn end(mut self, removed: Removed) {
        if let Some(orphan) = self.orphan.take() {
            orphan.end(removed);
        }
    }
}

impl Drop for Outgoing {
    fn drop(&mut self) {
        self.going.forget(&self.given);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{LogId, RangeNumber, Seq, Topic};

    #[test]
    fn a_file_that_nobody_removes_any_more_keeps_its_name() {
        let going = Arc::new(Going::default());
        let log = LogId { topic: Topic::new("t").expect("a topic"), range: RangeNumber::default() };
        let segment = SegmentId { log, seq: Seq::default() };
        let next = |uid| Outgoing::next(&segment, (Uid(uid), Generation(2)), &going);
        drop(next(1));
        let removed = next(2);
        assert_eq!(removed.given.record.generation, Generation(3), "the first is gone, and its name free");
        going.end();
        drop(removed);
        let stays = next(3);
        assert_eq!(stays.given.record.generation, Generation(4), "it may still be there");
        stays.stay();
        assert!(!going.has(&segment, Uid(3)), "a segment stands in it");
    }
}
