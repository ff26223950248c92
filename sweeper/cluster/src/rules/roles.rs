//! Decides what one node does for one placement group.
//!
//! Two rules keep acknowledged writes safe:
//!
//! - The leader waits for every node that the metadata lists as in sync, or may be about to. So a node is evicted in Raft
//!   before the leader stops waiting for it, and is added the other way round.
//! - A node deletes its copy only outside the in-sync set, and only after that set has confirmed its leader.

use super::{CopyFault, Flaw};
use crate::metadata::{Assignment, Change, NO_LEADER};
use std::collections::{BTreeMap, BTreeSet};

/// Another node that responds to pings.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Peer {
    /// Whether the member is healthy, and its copy takes records.
    pub is_healthy: bool,
    /// Whether its copy can neither be read nor written.
    pub has_failed: bool,
    /// Whether it has acted on this version of the assignment. Until then, it may be about to delete its copy.
    pub is_current: bool,
    /// Whether its copy is corrupt or incomplete.
    pub is_damaged: bool,
    /// As the leader sees it: whether it has almost everything, and whether it has been behind for too long.
    pub is_near: bool,
    pub lags: bool,
}

/// What a node knows.
#[derive(Clone, Debug)]
pub(crate) struct Facts<'a> {
    pub node: u64,
    pub assignment: &'a Assignment,
    /// The nodes of the members that should have a copy, and the number of those members.
    pub holders: BTreeSet<u64>,
    pub copies: usize,
    pub copies_min: usize,
    pub has_all_holders: bool,
    pub is_heir: bool,
    /// As in [`Peer`].
    pub is_healthy: bool,
    /// Whether the member is about to stop.
    pub is_stopping: bool,
    /// Whether the leader has been unhealthy for a while.
    pub is_leader_ailing: bool,
    pub peers: BTreeMap<u64, Peer>,
    /// The nodes whose addition it has proposed for this version of the assignment, which may yet be committed.
    pub proposed: &'a BTreeSet<u64>,
    /// The state of its own copy.
    pub flaw: Option<Flaw>,
    pub fault: Option<CopyFault>,
    pub is_empty: bool,
    pub is_following: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// With the replicas that writes wait for.
    Lead(BTreeSet<u64>),
    Follow,
    /// Deletes the copy.
    Drop,
    Unchanged,
}

/// What it does once it has that role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Propose(Change),
    /// Waits until all awaited replicas have everything, and then proposes to add these.
    Confirm(BTreeSet<u64>),
    /// Copies the partitions again that are in conflict.
    Recopy,
    /// Copies the corrupt partitions again, once the leader has shown that it can read them.
    Repair,
    /// Makes this copy the group's only one.
    Inherit,
}

pub(crate) fn decide(facts: &Facts<'_>) -> (Role, Option<Step>) {
    let Assignment { leader, in_sync, is_confirmed, .. } = facts.assignment;
    let (role, step) = if *leader == NO_LEADER {
        (Role::Unchanged, facts.is_heir.then_some(Step::Inherit))
    } else if *leader == facts.node {
        facts.lead()
    } else if in_sync.contains(&facts.node) {
        let change = if facts.is_stopping { facts.leave() } else { facts.succeed().filter(|_| facts.is_following) };
        (Role::Follow, change.map(Step::Propose))
    } else {
        facts.stand_by()
    };
    if let Role::Lead(awaited) = &role {
        let is_awaited = |node: &u64| *node == facts.node || awaited.contains(node);
        assert!(in_sync.iter().chain(facts.proposed).all(is_awaited), "a leader waits for all who can be elected");
    }
    if matches!(step, Some(Step::Recopy | Step::Repair)) || (role == Role::Drop && !facts.is_empty) {
        assert!(*is_confirmed && !in_sync.contains(&facts.node), "no copy is deleted that may be needed");
    }
    (role, step)
}

fn elect(leader: u64, keeps_predecessor: bool) -> Change {
    Change::Elect { leader, keeps_predecessor }
}

impl Facts<'_> {
    fn is_fit(&self, node: &u64) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.is_healthy && !peer.is_damaged)
    }

    /// Whether the other copies can go.
    fn are_holders_whole(&self) -> bool {
        let is_fit = |node: &u64| {
            if *node == self.node { self.flaw.is_none() && self.fault.is_none() } else { self.is_fit(node) }
        };
        self.assignment.is_confirmed && self.has_all_holders && self.holders.iter().all(is_fit)
    }

    /// A replica of the in-sync set to hand over to, preferably a holder.
    fn successor(&self) -> Option<u64> {
        let fit = self.assignment.in_sync.iter().copied().filter(|node| self.is_fit(node));
        fit.max_by_key(|node| self.holders.contains(node))
    }

    fn may_join(&self, node: u64, peer: &Peer) -> bool {
        let is_wanted = self.holders.contains(&node) || !self.has_all_holders;
        // If the leader is corrupt too, no copy can be repaired, and a corrupt one is better than none.
        let is_usable = !peer.is_damaged || self.flaw.is_some();
        is_wanted && is_usable && peer.is_healthy && peer.is_current && peer.is_near
    }

    fn lead(&self) -> (Role, Option<Step>) {
        if self.flaw == Some(Flaw::Incomplete) {
            return (Role::Unchanged, self.successor().map(|node| Step::Propose(elect(node, false))));
        }
        if self.fault == Some(CopyFault::Failed) {
            return (Role::Unchanged, self.hand_over().map(Step::Propose));
        }
        let in_sync = &self.assignment.in_sync;
        let mut joining = self.proposed.clone();
        for (node, peer) in &self.peers {
            if !in_sync.contains(node) && self.may_join(*node, peer) {
                joining.insert(*node);
            }
        }
        let mut awaited = in_sync | &joining;
        awaited.remove(&self.node);
        let step = self.next_step(&awaited, joining);
        (Role::Lead(awaited), step)
    }

    /// For a leader that takes no more writes. It stays in the in-sync set if that cannot do without it.
    fn hand_over(&self) -> Option<Change> {
        self.successor().map(|node| elect(node, !self.can_be_spared()))
    }

    /// Whether the others of the in-sync set would take writes without this copy.
    fn can_be_spared(&self) -> bool {
        self.assignment.in_sync.iter().filter(|node| self.is_fit(node)).count() >= self.copies_min
    }

    /// As a replica of the in-sync set that is about to stop: leaves it, so that no write has to wait for it.
    fn leave(&self) -> Option<Change> {
        (self.can_be_spared() && self.is_fit(&self.assignment.leader)).then(|| Change::Evict([self.node].into()))
    }

    fn next_step(&self, awaited: &BTreeSet<u64>, joining: BTreeSet<u64>) -> Option<Step> {
        if let Some(successor) = self.successor().filter(|_| self.flaw.is_some()) {
            return Some(Step::Propose(elect(successor, true)));
        }
        if (self.fault.is_some() || (self.is_stopping && self.can_be_spared()))
            && let Some(change) = self.hand_over()
        {
            return Some(Step::Propose(change));
        }
        let is_late = |node: &u64| self.peers.get(node).is_none_or(|peer| peer.lags || peer.has_failed);
        let late = BTreeSet::from_iter(awaited.iter().copied().filter(is_late));
        let punctual = 1 + awaited.len() - late.len();
        if punctual < self.copies_min {
            // An eviction would resume no write, and only leave fewer nodes to elect.
            return None;
        }
        if !late.is_empty() {
            return Some(Step::Propose(Change::Evict(late)));
        }
        if !self.assignment.is_confirmed || !joining.is_empty() {
            return Some(Step::Confirm(joining));
        }
        self.tidy(awaited).map(Step::Propose)
    }

    /// Removes one damaged replica, so that it is copied again, or else the copies that have moved.
    fn tidy(&self, awaited: &BTreeSet<u64>) -> Option<Change> {
        // Writes pause for a repair only if no other copy could ever replace it.
        let can_spare_one = awaited.len() >= self.copies_min || self.copies <= self.copies_min;
        if let Some(damaged) = awaited.iter().find(|node| self.peers[node].is_damaged)
            && self.flaw.is_none()
            && can_spare_one
        {
            return Some(Change::Evict([*damaged].into()));
        }
        if !self.are_holders_whole() {
            return None;
        }
        if !self.holders.contains(&self.node) {
            return self.successor().map(|node| elect(node, true));
        }
        let surplus = awaited - &self.holders;
        (!surplus.is_empty()).then_some(Change::Evict(surplus))
    }

    /// As a replica of the in-sync set: whether it takes over.
    fn succeed(&self) -> Option<Change> {
        let Assignment { leader, in_sync, .. } = self.assignment;
        match self.flaw {
            _ if self.fault == Some(CopyFault::Failed) => return None,
            Some(Flaw::Incomplete) => return None,
            // The leader lacks acknowledged writes, as after its drive has lost them.
            Some(Flaw::InConflict) => return Some(elect(self.node, false)),
            Some(Flaw::Corrupt) | None => {}
        }
        // A member whose own disk is full still serves reads and commits, which is better than no leader.
        let is_worse = |leader: &Peer| self.is_leader_ailing && (self.is_healthy || leader.has_failed);
        let has_failed = self.peers.get(leader).is_none_or(is_worse);
        has_failed.then(|| elect(self.node, in_sync.len() <= self.copies_min))
    }

    /// Outside the in-sync set.
    fn stand_by(&self) -> (Role, Option<Step>) {
        if !self.holders.contains(&self.node) && (self.is_empty || self.are_holders_whole()) {
            return (Role::Drop, None);
        }
        // Once the in-sync set has confirmed the leader, this copy has nothing acknowledged that the leader lacks.
        let step = match self.flaw.filter(|_| self.is_following && self.assignment.is_confirmed) {
            Some(Flaw::InConflict) => Some(Step::Recopy),
            Some(Flaw::Corrupt) => Some(Step::Repair),
            Some(Flaw::Incomplete) | None => None,
        };
        (Role::Follow, step)
    }
}
