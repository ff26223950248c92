//! Decides whether a replica may apply an update of its leader.

use serde::{Deserialize, Serialize};
use strandline::format::provenance::{PartitionId, Provenance};

/// What a leader sends about its log with each update.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct LeaderState {
    pub end: u64,
    pub watermark: u64,
    /// The epoch of the record before the update's first.
    pub prior_epoch: u64,
    pub id: Option<PartitionId>,
    pub tombstone_floor: u64,
    /// Whether the replica is in the in-sync set.
    pub is_in_sync: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplicaState {
    pub start: u64,
    pub end: u64,
    pub watermark: u64,
    /// The epoch of its last record, and the one in which it follows.
    pub last_epoch: u64,
    pub epoch: u64,
    pub provenance: Provenance,
    /// Where the update would truncate it.
    pub cut: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Apply,
    /// The leader lacks acknowledged records, or has another partition of this name.
    Conflict,
    /// The copy is of another history, but holds nothing that was acknowledged.
    Discard,
    /// It may have missed a tombstone, and is copied again.
    Recopy,
    /// As `Recopy`, once it has left the in-sync set.
    RecopyOutsideSet,
    /// As `Recopy`, once the in-sync set has confirmed what this copy knows to be acknowledged.
    RecopyLater,
    /// A repair has dropped some of its records, and it is copied again.
    Replace,
}

/// Copies that were replicated before they had an ID can get different ones, from leaders of different epochs.
fn is_other_partition(own: PartitionId, leader: PartitionId) -> bool {
    let began_later = leader.is_original && (own.is_original || leader.epoch > own.epoch);
    own.number != leader.number && (began_later || own.epoch == leader.epoch)
}

pub(crate) fn verdict(own: &ReplicaState, leader_start: u64, leader: &LeaderState) -> Verdict {
    let verdict = decide(own, leader_start, leader);
    let acknowledged = own.start.max(leader_start)..own.watermark.min(own.end);
    let keeps_them = match verdict {
        Verdict::Apply => own.cut.is_none_or(|cut| cut >= acknowledged.end),
        Verdict::Discard => false,
        Verdict::Recopy => leader.watermark >= acknowledged.end,
        Verdict::Replace => leader.end >= acknowledged.end,
        Verdict::Conflict | Verdict::RecopyOutsideSet | Verdict::RecopyLater => true,
    };
    assert!(keeps_them || acknowledged.is_empty(), "{verdict:?} would lose acknowledged records of {own:?}");
    verdict
}

fn decide(own: &ReplicaState, leader_start: u64, leader: &LeaderState) -> Verdict {
    let is_damaged = own.provenance.is_damaged();
    let acknowledged =
        if is_damaged { own.watermark } else { own.watermark.max(own.provenance.recopy_end.unwrap_or_default().0) };
    // What either side has trimmed is no loss, and their epochs say nothing about it.
    if own.cut.is_some_and(|cut| cut.max(own.start).max(leader_start) < acknowledged) {
        return Verdict::Conflict;
    }
    if leader.end < acknowledged {
        return Verdict::Conflict;
    }
    let ids = own.provenance.id.zip(leader.id);
    if ids.is_some_and(|(own, leader)| is_other_partition(own, leader)) {
        if acknowledged > 0 || own.last_epoch == own.epoch {
            return Verdict::Conflict;
        }
        return Verdict::Discard;
    }
    if is_damaged && own.cut.is_none() {
        return Verdict::Replace;
    }
    if own.cut.is_some() || own.end <= leader_start {
        return Verdict::Apply;
    }
    if own.start == own.end {
        // It has no records to compare, but may have trimmed those of another history.
        let is_same = own.last_epoch == leader.prior_epoch || (ids.is_some() && own.last_epoch == 0);
        return if is_same { Verdict::Apply } else { Verdict::Discard };
    }
    // A copy that began under the leader's floor never had the values that those tombstones deleted.
    if leader.tombstone_floor <= own.end.max(own.provenance.tombstone_floor.0) {
        Verdict::Apply
    } else if leader.is_in_sync {
        Verdict::RecopyOutsideSet
    } else if leader.watermark < acknowledged {
        Verdict::RecopyLater
    } else {
        Verdict::Recopy
    }
}
