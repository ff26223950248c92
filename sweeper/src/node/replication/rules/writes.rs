//! Decides atomic writes that span replicated partitions.
//!
//! A write has a [`Link`] in each of its partitions, which replicas store before its records. The links are *pending*
//! until every in-sync replica has all of the write, and then *decided*, which applies its commits. They are removed once
//! every in-sync replica has that decision. Three invariants follow:
//!
//! 1. While an in-sync replica has a pending link, nothing from that part on is readable or acknowledged.
//! 2. A commit takes effect only after its write's appends, and those of its group's earlier writes, are replicated.
//! 3. If one link is pending and another is [missing](Gap::Missing), the write was never decided.
//!
//! A node that leads only some of the partitions *releases* the write: the appends stay, and pending commits are dropped.

use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

pub(crate) type WriteId = u64;

/// One partition's share of a write. Its fields are part of the format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Link {
    pub write: WriteId,
    /// Orders the links of a partition.
    pub sequence: u64,
    pub decided: bool,
    /// The offsets that it appends. For a condition, both are the end that it has read; for only commits, both are 0.
    pub first: u64,
    pub end: u64,
    /// The leader epoch of the record before `end`.
    pub epoch: u64,
    /// The groups whose offsets it commits or, without one, only reads.
    pub groups: Vec<(String, Option<i64>)>,
    /// The write's next link, as its topic, partition and sequence number. The last names the first.
    pub next: (String, u32, u64),
}

impl Link {
    pub(crate) fn appends(&self) -> bool {
        self.first < self.end
    }

    pub(crate) fn commits(&self) -> impl DoubleEndedIterator<Item = (&String, i64)> {
        self.groups.iter().filter_map(|(group, offset)| Some((group, (*offset)?)))
    }

    pub(crate) fn commit_of(&self, group: &str) -> Option<i64> {
        self.commits().rfind(|(other, _)| *other == group).map(|(_, offset)| offset)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Its round is running.
    Writing,
    /// Its round has failed, and recovery may yet store it.
    InDoubt,
    Pending,
    Decided,
    /// Its link is removed, but a replica may still have it.
    Released,
}

impl Stage {
    pub(crate) fn is_unstored(self) -> bool {
        matches!(self, Stage::Writing | Stage::InDoubt)
    }
}

/// A link as a partition's leader sees it.
#[derive(Clone, Debug)]
pub(crate) struct Share {
    pub link: Arc<Link>,
    pub stage: Stage,
    /// Whether the log has the records that it names.
    pub is_present: bool,
    /// Whether all in-sync replicas have this stage.
    pub is_replicated: bool,
}

/// Why a link is not at hand. Of several reasons, the greatest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Gap {
    /// This node may be about to lead its partition.
    Undetermined,
    /// Another node leads the partition, or it is deleted, or the link may have been released.
    Unknown,
    /// This node leads the partition, which has neither the link nor released it.
    Missing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Wait,
    Decide,
    Remove,
    Release,
}

fn action(shares: &[&Share], gap: Option<Gap>) -> Action {
    let any = |stage| shares.iter().any(|share| share.stage == stage);
    let is_replicated = shares.iter().all(|share| share.is_replicated);
    if shares.iter().any(|share| share.stage.is_unstored()) {
        return Action::Wait;
    }
    if any(Stage::Released) || shares.iter().any(|share| !share.is_present) {
        return Action::Release;
    }
    match (any(Stage::Pending), any(Stage::Decided), gap) {
        (true, true, _) => Action::Decide,
        (true, false, Some(Gap::Missing | Gap::Unknown)) => Action::Release,
        (_, _, Some(Gap::Undetermined)) => Action::Wait,
        _ if !is_replicated => Action::Wait,
        (true, false, None) => Action::Decide,
        // A link is missing only if its removal had begun, so the decision is everywhere.
        (false, _, None | Some(Gap::Missing)) => Action::Remove,
        (false, _, Some(Gap::Unknown)) => Action::Release,
    }
}

/// Adds to `writes` each pending write that follows one of them in a group or, with `through_logs`, in a log.
fn add_followers(partitions: &[Vec<Share>], writes: &mut HashSet<WriteId>, through_logs: bool) {
    let mut count = 0;
    while count < writes.len() {
        count = writes.len();
        for shares in partitions {
            let mut has_append = false;
            let mut groups = HashSet::new();
            for Share { link, stage, .. } in shares {
                let follows =
                    (has_append && link.end > 0) || link.groups.iter().any(|(group, _)| groups.contains(group));
                if follows && *stage == Stage::Pending {
                    writes.insert(link.write);
                }
                // The followers of a released write were released with it. Later ones only wait for the replicas.
                let counts = *stage != Stage::Decided && (through_logs || *stage != Stage::Released);
                if counts && writes.contains(&link.write) {
                    has_append |= through_logs && link.appends();
                    groups.extend(link.commits().map(|(group, _)| group));
                }
            }
        }
    }
}

/// The next step for each write, given the shares of the partitions that this node leads, each in order.
pub(crate) fn plan(partitions: &[Vec<Share>], gaps: &HashMap<WriteId, Gap>) -> HashMap<WriteId, Action> {
    let mut by_write = HashMap::<WriteId, Vec<&Share>>::new();
    for share in partitions.iter().flatten() {
        by_write.entry(share.link.write).or_default().push(share);
    }
    let mut actions = HashMap::new();
    let mut released = HashSet::new();
    let mut undecided = HashSet::new();
    for (write, shares) in by_write {
        let action = action(&shares, gaps.get(&write).copied());
        if action == Action::Release {
            released.insert(write);
        }
        if action != Action::Decide {
            undecided.insert(write);
        }
        actions.insert(write, action);
    }
    add_followers(partitions, &mut released, false);
    add_followers(partitions, &mut undecided, true);
    for (write, action) in &mut actions {
        if released.contains(write) {
            *action = Action::Release;
        } else if *action == Action::Decide && undecided.contains(write) {
            *action = Action::Wait;
        }
    }
    actions
}

/// The writes to roll back when these partitions are promoted together: those that are incomplete, and their followers.
pub(crate) fn rolled_back(partitions: &[Vec<Share>], gaps: &HashMap<WriteId, Gap>) -> HashSet<WriteId> {
    let mut writes = HashSet::new();
    let mut decided = HashSet::new();
    for Share { link, stage, is_present, .. } in partitions.iter().flatten() {
        if *stage == Stage::Decided {
            decided.insert(link.write);
        } else if !is_present || gaps.get(&link.write) == Some(&Gap::Missing) {
            writes.insert(link.write);
        }
    }
    writes.retain(|write| !decided.contains(write));
    add_followers(partitions, &mut writes, true);
    writes.retain(|write| !decided.contains(write));
    writes
}
