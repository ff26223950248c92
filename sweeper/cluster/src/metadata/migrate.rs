//! Replays what a cluster has decided before it had a roster, as release 0.1.6 did, and 0.1.7 until it was finalized.
//!
//! Every node then voted and held every placement group. Such entries have to keep their effect, since one member
//! replays them while another starts from a snapshot. [`Command::FirstRoster`](super::Command::FirstRoster) ends them.

use super::{Assignment, Group, Limits, Metadata, TopicConfig};
use crate::error::invalid;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use std::collections::{BTreeMap, BTreeSet};
use strandline_embed::{Error, Policy};

/// A node counted only once it voted.
pub(crate) fn hide_learners(metadata: &Metadata, nodes: &mut BTreeMap<u64, String>, voters: &BTreeSet<u64>) {
    if !metadata.has_roster() {
        nodes.retain(|node, _| voters.contains(node));
    }
}

/// The leader was the node that led the fewest groups.
pub(crate) fn create_group(metadata: &mut Metadata, placement: &str) -> Result<(), Error> {
    let load = |node: &&u64| metadata.placements.values().filter(|assignment| assignment.leader == **node).count();
    let leader = *metadata.nodes.keys().min_by_key(load).ok_or_else(|| invalid("the cluster has no members"))?;
    let assignment = Assignment::first(metadata.index, leader, metadata.voters.clone());
    metadata.placements.insert(placement.to_owned(), assignment);
    Ok(())
}

/// Makes every member of the first roster a holder of the groups that exist already.
pub(crate) fn hold_earlier_groups(metadata: &mut Metadata) {
    let holders = BTreeSet::from_iter(metadata.roster.members.keys().cloned());
    let group = Group { id: metadata.index, holders, heir: None };
    metadata.groups = metadata.weights().into_keys().map(|name| (name.to_owned(), group.clone())).collect();
}

/// Also reads the command of 0.1.6, which has limits instead of a policy. Release 0.1.7 sends it whenever it can.
pub(crate) fn topic_config<'de, D: Deserializer<'de>>(deserializer: D) -> Result<TopicConfig, D::Error> {
    #[derive(Deserialize)]
    struct Either {
        partitions: u32,
        placement: Option<String>,
        copies: Option<usize>,
        groups: Vec<String>,
        policy: Option<Policy>,
        limits: Option<Limits>,
    }
    let Either { partitions, placement, copies, groups, policy, limits } = Either::deserialize(deserializer)?;
    let policy = policy.or(limits.map(|limits| limits.apply_to(Policy::default())));
    let policy = policy.ok_or_else(|| D::Error::missing_field("policy"))?;
    Ok(TopicConfig { partitions, placement, copies, groups, policy })
}
