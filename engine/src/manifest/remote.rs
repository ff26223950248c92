//! What the manifest records of the bucket: the claim on it, each segment's upload state, and the objects to delete.

use super::state::{LogRecord, ReleasedRecord, SegmentRecord, Stage, State};
use crate::format::manifest::Edit;
use crate::format::manifest::ReleaseReason;
use crate::format::object::Objects;
use crate::format::remote_edit::{Claim, Deletion, RemoteEdit, UploadState};
use crate::id::{LogId, Offset, SegmentId, Topic, Uid};
use crate::remote::Location;
use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemoteState {
    pub claim: Option<Claim>,
    pub deletions: BTreeMap<Uid, Deletion>,
}

impl RemoteState {
    /// Queues the objects of a segment that leaves its log for deletion.
    pub(super) fn release(&mut self, record: &SegmentRecord) {
        let deletion = |objects| (record.uid, Deletion { objects, was_evicted: record.is_remote() });
        self.deletions.extend(record.objects().map(deletion));
    }

    /// Whether a segment that has just left its log had no local file.
    pub(super) fn was_evicted(&self, uid: Uid) -> bool {
        self.deletions.get(&uid).is_some_and(|deletion| deletion.was_evicted)
    }
}

impl State {
    #[must_use]
    pub fn record(&self, segment: &SegmentId) -> Option<&SegmentRecord> {
        self.logs.get(&segment.log)?.segments.get(&segment.seq)
    }

    /// Whether a topic has a segment that `catalog` lists, and so was not deleted since.
    #[must_use]
    pub fn shares_segment_with(&self, catalog: &State, topic: &Topic) -> bool {
        let logs = self.logs.iter().filter(|(id, _)| id.topic == *topic);
        logs.filter_map(|(id, log)| Some((log, catalog.logs.get(id)?))).any(|(log, listed)| {
            listed.segments.iter().any(|(seq, old)| log.segments.get(seq).is_some_and(|new| new.uid == old.uid))
        })
    }

    /// The segments of all logs.
    pub fn records(&self) -> impl Iterator<Item = (SegmentId, &SegmentRecord)> {
        self.logs.iter().flat_map(|(id, log)| {
            log.segments.iter().map(|(seq, record)| (SegmentId { log: id.clone(), seq: *seq }, record))
        })
    }

    /// A copy with just one log, the policies and the claim.
    pub(crate) fn of_log(&self, id: &LogId) -> State {
        State {
            logs: self.logs.get(id).map(|log| (id.clone(), log.clone())).into_iter().collect(),
            policies: self.policies.clone(),
            remote: RemoteState { claim: self.remote.claim.clone(), ..RemoteState::default() },
            ..State::default()
        }
    }
}

impl SegmentRecord {
    #[must_use]
    pub fn is_remote(&self) -> bool {
        self.tier.location == Location::Remote
    }

    /// Its offsets, once it is sealed.
    #[must_use]
    pub fn offsets(&self) -> Option<std::ops::Range<Offset>> {
        let Stage::Sealed { opening, closing } = self.stage else { return None };
        Some(opening.base..closing.end)
    }

    /// Its objects, once an upload has started.
    #[must_use]
    pub fn objects(&self) -> Option<Objects> {
        let (Stage::Sealed { closing, .. }, UploadState { location, term, .. }) = (self.stage, self.tier) else {
            return None;
        };
        let objects =
            Objects { uid: self.uid, generation: self.generation, term, logical_bytes: closing.logical_bytes };
        (location != Location::Local).then_some(objects)
    }
}

impl LogRecord {
    pub(super) fn upload_edits(&self, id: &LogId, is_released: impl Fn(Uid) -> bool) -> impl Iterator<Item = Edit> {
        self.segments.iter().filter(|(_, record)| record.tier.location != Location::Local).map(move |(seq, record)| {
            let (segment, SegmentRecord { uid, tier, .. }) = (SegmentId { log: id.clone(), seq: *seq }, *record);
            Edit::Remote(RemoteEdit::Moved { segment, uid, tier, releases_file: is_released(uid) })
        })
    }
}

impl State {
    /// Uploads run concurrently with the shards, so an entry is ignored if its file has since been replaced, deleted or
    /// evicted.
    pub fn apply_remote(&mut self, entry: &RemoteEdit) {
        match entry {
            RemoteEdit::Claim(claim) => self.remote.claim = Some(claim.clone()),
            RemoteEdit::Deleting(deletion) => _ = self.remote.deletions.insert(deletion.objects.uid, *deletion),
            RemoteEdit::Deleted(uid) => _ = self.remote.deletions.remove(uid),
            RemoteEdit::Moved { segment, uid, tier, releases_file } => {
                let record = self.sealed(segment).ok().filter(|record| record.uid == *uid && !record.is_remote());
                let Some(record) = record else { return };
                record.tier = *tier;
                if let Some(objects) = record.objects().filter(|_| record.is_remote()) {
                    (record.size, record.written) = (objects.size(), false);
                }
                let (segment, generation, reason) = (segment.clone(), record.generation, ReleaseReason::Superseded);
                let released = ReleasedRecord { segment, generation, reason, hold_until_ms: 0 };
                self.released.extend(releases_file.then_some((*uid, released)));
            }
        }
    }

    /// Whether a released file is the local copy of a segment that its log still has.
    pub(super) fn is_evicted(&self, uid: Uid, released: &ReleasedRecord) -> bool {
        let log = self.logs.get(&released.segment.log);
        log.and_then(|log| log.segments.get(&released.segment.seq)).is_some_and(|record| record.uid == uid)
    }

    pub(super) fn remote_edits(&self) -> impl Iterator<Item = Edit> {
        let tiers = self.logs.iter().flat_map(|(id, log)| log.upload_edits(id, |uid| self.released.contains_key(&uid)));
        let claim = self.remote.claim.clone().map(RemoteEdit::Claim);
        let deletions = self.remote.deletions.values().copied().map(RemoteEdit::Deleting);
        claim.into_iter().chain(deletions).map(Edit::Remote).chain(tiers)
    }

    /// Whether the entry needs more checkpoint space. An upload's first entry reserves the space for all later ones, so
    /// a full manifest can still evict and delete.
    pub(super) fn remote_grows(&self, entry: &RemoteEdit) -> bool {
        match entry {
            RemoteEdit::Claim(claim) => self.remote.claim.as_ref().is_none_or(|old| old.url.len() < claim.url.len()),
            RemoteEdit::Moved { tier, .. } => tier.location == Location::Uploading,
            RemoteEdit::Deleting(_) => true,
            RemoteEdit::Deleted(_) => false,
        }
    }
}
