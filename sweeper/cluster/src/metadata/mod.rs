//! What Raft replicates, and the rules by which it changes. Every member applies the same commands, so this does no I/O.
//!
//! A *member* is a name with a certificate and an address. A *node* is one life of a member's disk, with an ID of its own.

mod apply;
mod assignment;
mod command;
pub(crate) mod declaration;
pub(crate) mod encoding;
pub(crate) mod gate;
mod migrate;
mod roster;
#[cfg(test)]
pub(crate) mod tests;
mod topic;

pub use assignment::{Assignment, Assignments};
pub(crate) use assignment::{Change, Group, NO_LEADER};
pub(crate) use command::Command;
pub(crate) use migrate::{mark_in_name, numbered, parse_numbered, receipts_name, stored_name};
pub(crate) use roster::{COPIES_MIN, MEMBERS_MAX, Roster, RosterEntry};
pub use topic::{Limits, TopicConfig, TopicSpec};
pub(crate) use topic::{METADATA_TOPIC, Topic, TopicChange};

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "encoding::Encoded", into = "encoding::Encoded")]
pub(crate) struct Metadata {
    /// The index of the last entry that was applied.
    pub index: u64,
    /// The ID of one of its first nodes.
    pub cluster: u64,
    /// The [level](gate::LEVEL) that every member has reached.
    pub level: u32,
    pub roster: Roster,
    /// Each node with its member's name. During a replacement, a member has two.
    pub nodes: BTreeMap<u64, String>,
    /// The other nodes are Raft's learners.
    pub voters: BTreeSet<u64>,
    /// The nodes that were replaced. An old image of one must not come back.
    pub retired: BTreeSet<u64>,
    /// The copies of a new placement group, unless its first topic sets a number.
    pub default_copies: usize,
    /// The copies that an acknowledged write has at least.
    pub copies_min: usize,
    /// Each entry copies the metadata, and shares the topics with the previous copy.
    pub topics: BTreeMap<String, Arc<Topic>>,
    /// Who should have each placement group.
    pub groups: BTreeMap<String, Group>,
    /// Who has it.
    pub placements: BTreeMap<String, Assignment>,
    /// The index at which each of the latest topics was deleted. The empty name stands for all that are forgotten.
    pub deleted: BTreeMap<String, u64>,
}

impl Metadata {
    fn names(&self) -> BTreeSet<String> {
        self.nodes.values().cloned().collect()
    }

    pub(crate) fn holders(&self, placement: &str) -> BTreeSet<String> {
        self.groups.get(placement).map(|group| group.holders.clone()).unwrap_or_default()
    }

    pub(crate) fn nodes_of(&self, names: &BTreeSet<String>) -> BTreeSet<u64> {
        self.nodes.iter().filter(|(_, name)| names.contains(*name)).map(|(node, _)| *node).collect()
    }

    /// The members whose current node is in a group's in-sync set.
    pub(crate) fn in_sync(&self, placement: &str) -> BTreeSet<String> {
        let nodes = self.placements.get(placement).into_iter().flat_map(|assignment| &assignment.in_sync);
        nodes.filter_map(|node| self.nodes.get(node).cloned()).collect()
    }

    pub(crate) fn config(&self, topic: &Topic) -> TopicConfig {
        TopicConfig {
            partitions: topic.partitions,
            placement: Some(topic.placement.clone()),
            copies: Some(self.holders(&topic.placement).len()),
            groups: topic.groups.clone(),
            policy: topic.policy.clone(),
        }
    }

    /// The number of partitions in each placement group, by which copies and leaders are balanced.
    pub(crate) fn weights(&self) -> BTreeMap<&str, u32> {
        let mut weights = BTreeMap::new();
        for topic in self.topics.values() {
            *weights.entry(topic.placement.as_str()).or_default() += topic.partitions;
        }
        weights
    }

    /// The partitions that each member should hold, and those that it leads.
    pub(crate) fn loads(&self) -> Loads {
        let mut loads = Loads::default();
        for (placement, weight) in self.weights() {
            for holder in self.groups.get(placement).iter().flat_map(|group| &group.holders) {
                add(&mut loads.held, holder, weight);
            }
            if let Some(leader) = self.placements.get(placement).and_then(|own| self.nodes.get(&own.leader)) {
                add(&mut loads.led, leader, weight);
            }
        }
        loads
    }
}

fn add(loads: &mut BTreeMap<String, u32>, member: &str, weight: u32) {
    match loads.get_mut(member) {
        Some(load) => *load += weight,
        None => _ = loads.insert(member.to_owned(), weight),
    }
}

#[derive(Default)]
pub(crate) struct Loads {
    held: BTreeMap<String, u32>,
    led: BTreeMap<String, u32>,
}

impl Loads {
    pub(crate) fn held(&self, member: &str) -> u32 {
        self.held.get(member).copied().unwrap_or(0)
    }

    pub(crate) fn led(&self, member: &str) -> u32 {
        self.led.get(member).copied().unwrap_or(0)
    }
}
