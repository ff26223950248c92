//! Chooses Raft's voters, and ends the removal of a member.

use crate::metadata::Metadata;
use std::collections::BTreeSet;

/// More voters would slow every decision. The other nodes are learners.
const VOTERS_MAX: usize = 5;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    SetVoters(BTreeSet<u64>),
    RemoveLearners(BTreeSet<u64>),
    Forget(String),
}

/// Whether no learner has yet to become a voter. Until then, the cluster survives fewer failures than its size suggests.
pub(crate) fn are_complete(metadata: &Metadata) -> bool {
    metadata.voters.len() >= metadata.nodes.len().min(VOTERS_MAX)
}

/// The next step of Raft's `leader`. `running` has the nodes that have joined and respond, including the leader.
pub(crate) fn next(metadata: &Metadata, leader: u64, running: &BTreeSet<u64>) -> Option<Step> {
    let mut drained = BTreeSet::from_iter(metadata.roster.members.keys().cloned());
    drained.retain(|name| metadata.roster.is_leaving(name));
    for (placement, group) in &metadata.groups {
        if drained.is_empty() {
            break;
        }
        let in_sync = metadata.in_sync(placement);
        // While a holder lacks its copy, a member that is leaving may have the best one.
        let is_needed = |name: &String| {
            group.holders.contains(name) || in_sync.contains(name) || in_sync.is_disjoint(&group.holders)
        };
        drained.retain(|name| !is_needed(name));
    }
    let gone = metadata.nodes_of(&drained);
    let mut candidates = Vec::from_iter(metadata.nodes.keys().copied().filter(|node| !gone.contains(node)));
    candidates.retain(|node| metadata.voters.contains(node) || running.contains(node));
    candidates.sort_by_key(|node| (*node != leader, !metadata.voters.contains(node), !running.contains(node)));
    let wanted = BTreeSet::from_iter(candidates.into_iter().take(VOTERS_MAX));
    if wanted != metadata.voters {
        // Without a running majority of the new voters, the change would stop the cluster.
        return (2 * wanted.intersection(running).count() > wanted.len()).then_some(Step::SetVoters(wanted));
    }
    if !gone.is_empty() {
        return Some(Step::RemoveLearners(gone));
    }
    drained.pop_first().map(Step::Forget)
}
