//! What Raft replicates, and the rules by which it changes. Every member applies the same commands, so this does no I/O.
//!
//! A *member* is a name with a certificate and an address. A *node* is one life of a member's disk, with an ID of its own.

mod apply;
mod assignment;
mod command;
mod layout;
#[cfg(test)]
pub mod tests;
mod topic;

pub use assignment::{Assignment, Assignments, Change, NO_LEADER};
pub use command::Command;
pub use layout::{COPIES_MIN, Group, Layout, MEMBERS_MAX, Roster, RosterEntry};
pub use topic::{Limits, Topic, TopicChange, TopicConfig, TopicExtra, TopicSpec, parse_stored_name, stored_name};

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use strandline_embed::Policy;

const NOT_UPGRADED: &str = "the cluster still allows release 0.1.6: upgrade every member, run `strandline upgrade --finalize` on each, and keep all of them running";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Metadata {
    /// The index of the last entry that was applied.
    pub index: u64,
    /// The ID of one of its first nodes.
    pub cluster: u64,
    /// Each node with its member's name. During a replacement, a member has two.
    #[serde(rename = "voters")]
    pub nodes: BTreeMap<u64, String>,
    /// The nodes that were replaced. An old image of one must not come back.
    pub retired: BTreeSet<u64>,
    pub topics: BTreeMap<String, Topic>,
    pub placements: BTreeMap<String, Assignment>,
    /// Without it, every member is a voter and holds every group.
    #[serde(default)]
    pub layout: Option<Layout>,
}

impl Metadata {
    pub fn require_layout(&self) -> Result<(), String> {
        self.layout.as_ref().map(drop).ok_or_else(|| NOT_UPGRADED.to_owned())
    }

    pub fn generation(&self) -> u64 {
        self.layout.as_ref().map_or(0, |layout| layout.roster.generation)
    }

    pub fn voters(&self) -> BTreeSet<u64> {
        self.layout.as_ref().map_or_else(|| self.nodes.keys().copied().collect(), |layout| layout.voters.clone())
    }

    pub fn copies_min(&self) -> usize {
        self.layout.as_ref().map_or_else(|| self.names().len().min(COPIES_MIN), |layout| layout.copies_min)
    }

    fn names(&self) -> BTreeSet<String> {
        self.nodes.values().cloned().collect()
    }

    pub fn group(&self, placement: &str) -> Option<&Group> {
        self.layout.as_ref()?.groups.get(placement)
    }

    pub fn holders(&self, placement: &str) -> BTreeSet<String> {
        self.group(placement).map_or_else(|| self.names(), |group| group.holders.clone())
    }

    pub fn nodes_of(&self, names: &BTreeSet<String>) -> BTreeSet<u64> {
        self.nodes.iter().filter(|(_, name)| names.contains(*name)).map(|(node, _)| *node).collect()
    }

    /// The members whose current node is in a group's in-sync set.
    pub fn in_sync(&self, placement: &str) -> BTreeSet<String> {
        let nodes = self.placements.get(placement).into_iter().flat_map(|assignment| &assignment.in_sync);
        nodes.filter_map(|node| self.nodes.get(node).cloned()).collect()
    }

    pub fn extra(&self, topic: &Topic) -> Option<&TopicExtra> {
        self.layout.as_ref()?.extras.get(&topic.id)
    }

    pub fn policy(&self, topic: &Topic) -> Policy {
        let own = self.extra(topic).and_then(|extra| extra.policy.clone());
        own.unwrap_or_else(|| topic.spec.limits.apply_to(Policy::default()))
    }

    pub fn config(&self, topic: &Topic) -> TopicConfig {
        let copies = self.holders(&topic.spec.placement).len();
        TopicConfig::from(topic.spec.clone()).with_policy(self.policy(topic)).with_copies(copies)
    }

    /// The number of partitions in each placement group, by which copies and leaders are balanced.
    pub fn weights(&self) -> BTreeMap<&str, u32> {
        let mut weights = BTreeMap::new();
        for topic in self.topics.values() {
            *weights.entry(topic.spec.placement.as_str()).or_default() += topic.spec.partitions;
        }
        weights
    }

    /// The partitions that each member should hold, and those that it leads.
    pub fn loads(&self) -> Loads {
        let mut loads = Loads::default();
        for (placement, weight) in self.weights() {
            for holder in self.holders(placement) {
                *loads.held.entry(holder).or_default() += weight;
            }
            if let Some(leader) = self.placements.get(placement).and_then(|own| self.nodes.get(&own.leader)) {
                *loads.led.entry(leader.clone()).or_default() += weight;
            }
        }
        loads
    }
}

#[derive(Default)]
pub struct Loads {
    held: BTreeMap<String, u32>,
    led: BTreeMap<String, u32>,
}

impl Loads {
    pub fn held(&self, member: &str) -> u32 {
        self.held.get(member).copied().unwrap_or(0)
    }

    pub fn led(&self, member: &str) -> u32 {
        self.led.get(member).copied().unwrap_or(0)
    }
}
