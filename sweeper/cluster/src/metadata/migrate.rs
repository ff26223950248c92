//! Replays what a cluster has decided before it had a roster, as release 0.1.6 did, and 0.1.7 until it was finalized.
//!
//! Every node then voted and held every placement group. Such entries have to keep their effect, since one member
//! replays them while another starts from a snapshot. [`Command::FirstRoster`](super::Command::FirstRoster) ends them.
//!
//! Those releases also put a topic's ID into its name in the stores, where it stays.

use super::{Assignment, Group, Limits, Metadata, Topic, TopicConfig};
use crate::error::invalid;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use std::collections::{BTreeMap, BTreeSet};
use strandline_embed::{Error, Policy};
use strandline_sweeper::node::ClusterMark;

const RECEIPTS_SUFFIX: &str = ".producers";

/// A topic's name in the stores. It is `NAME.ID` if the topic was created before every member could mark it instead.
pub(crate) fn stored_name(name: &str, topic: &Topic) -> String {
    if topic.has_own_name { name.to_owned() } else { numbered(name, topic.id) }
}

/// The name of the table with a placement group's receipts.
pub(crate) fn receipts_name(placement: &str, group: &Group) -> String {
    if group.has_own_name {
        return format!("{}{}", super::topic::RECEIPTS_PREFIX, group.id);
    }
    numbered(placement, group.id) + RECEIPTS_SUFFIX
}

/// `NAME.ID`, by which the members also tell each other what they have.
pub(crate) fn numbered(name: &str, id: u64) -> String {
    format!("{name}.{id}")
}

pub(crate) fn parse_numbered(text: &str) -> Option<(&str, u64)> {
    let (name, id) = text.rsplit_once('.')?;
    Some((name, id.parse().ok()?))
}

/// The mark that a name in a store stands for. It does not say a topic's placement group.
pub(crate) fn mark_in_name(stored: &str) -> Option<ClusterMark> {
    let receipts = stored.strip_suffix(RECEIPTS_SUFFIX);
    let (name, id) = parse_numbered(receipts.unwrap_or(stored)).filter(|(name, _)| is_numberable(name))?;
    Some(match receipts {
        Some(_) => ClusterMark { id, name: None, placement: name.to_owned() },
        None => ClusterMark { id, name: Some(name.to_owned()), placement: String::new() },
    })
}

/// Whether those releases take the name.
pub(crate) fn is_numberable(name: &str) -> bool {
    (1..=100).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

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
    let group = Group { id: metadata.index, holders, heir: None, has_own_name: false };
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
