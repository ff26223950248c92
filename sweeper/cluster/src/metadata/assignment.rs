//! The leader and the in-sync set of a placement group.

use super::TopicSpec;
use crate::error::invalid;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use strandline_embed::Error;

/// The leader of a group that waits for the heir of an accepted loss.
pub(crate) const NO_LEADER: u64 = 0;

/// Who should have the partitions of a placement group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Group {
    /// The index of the Raft entry that has created it.
    pub id: u64,
    /// The members that should have a copy. This is only a target: another copy stays until all of these are in sync.
    pub holders: BTreeSet<String>,
    /// After a loss was accepted: the process whose copy continues.
    pub heir: Option<u64>,
    /// Whether it was created after the upgrade, and so may have any name.
    #[serde(default)]
    pub has_own_name: bool,
}

/// Who has the partitions of a placement group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The index of the Raft entry that has last changed it.
    pub version: u64,
    /// The index of the Raft entry that has elected the leader.
    pub epoch: u64,
    /// The leader's node ID.
    pub leader: u64,
    /// The nodes that have every acknowledged write, including the leader. Only they can be elected.
    pub in_sync: BTreeSet<u64>,
    /// Whether all of them have followed the leader in this epoch, which shows that it lacks nothing.
    pub is_confirmed: bool,
}

/// The metadata as one member has applied it, by node ID. It says nothing about who is running.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Assignments {
    /// The node ID of the member that has responded.
    pub node: u64,
    /// The node ID of each member, by its name.
    pub members: BTreeMap<String, u64>,
    /// The topics, by name.
    pub topics: BTreeMap<String, TopicSpec>,
    /// The placement groups, by name.
    pub placements: BTreeMap<String, Assignment>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    Elect {
        leader: u64,
        keeps_predecessor: bool,
    },
    /// Removes these from the in-sync set, which may be none.
    Evict(BTreeSet<u64>),
    /// The in-sync set and these further nodes have everything.
    Confirm(BTreeSet<u64>),
}

impl Assignment {
    pub(crate) fn first(index: u64, leader: u64, in_sync: BTreeSet<u64>) -> Assignment {
        Assignment { version: index, epoch: index, leader, in_sync, is_confirmed: false }
    }

    pub(super) fn apply(&mut self, change: Change, index: u64) -> Result<(), Error> {
        match change {
            Change::Elect { leader, keeps_predecessor } => {
                if !self.in_sync.contains(&leader) {
                    return Err(invalid(format!("node {leader} is not in sync")));
                }
                if !keeps_predecessor && leader != self.leader {
                    self.in_sync.remove(&self.leader);
                }
                self.leader = leader;
                self.epoch = index;
                self.is_confirmed = false;
            }
            Change::Evict(nodes) => self.in_sync.retain(|node| *node == self.leader || !nodes.contains(node)),
            Change::Confirm(nodes) => {
                self.in_sync.extend(nodes);
                self.is_confirmed = true;
            }
        }
        self.version = index;
        Ok(())
    }
}
