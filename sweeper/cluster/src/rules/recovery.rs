//! Chooses what continues after a loss, and says what does not.

use super::{CopyFault, Flaw};
use crate::metadata::{Group, Metadata, NO_LEADER, Topic, TopicConfig, numbered, parse_numbered};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// The placement group of a topic that only the stores know, unless they know its group too.
const RECOVERED: &str = "default";

/// What a running member has.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Inventory {
    pub name: String,
    pub process: u64,
    pub node: u64,
    pub cluster: Option<u64>,
    /// Always true. A member of the previous level requires the field.
    pub is_finalized: bool,
    /// The last that it has applied or saved.
    pub metadata: Metadata,
    pub flaws: BTreeMap<String, Flaw>,
    #[serde(default)]
    pub faults: BTreeMap<String, CopyFault>,
    /// By `NAME.ID`.
    pub topics: BTreeMap<String, StoredTopic>,
}

impl Inventory {
    fn has_failed(&self, placement: &str) -> bool {
        self.faults.get(placement) == Some(&CopyFault::Failed)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredTopic {
    pub config: TopicConfig,
    pub partitions: BTreeMap<u32, Extent>,
    /// Whether the store has it under its name alone.
    #[serde(default)]
    pub has_own_name: bool,
}

/// How far one copy of a partition reaches.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Extent {
    pub end: u64,
    pub watermark: u64,
    /// The epoch of its last record, or 0 if that is unknown.
    pub last_epoch: u64,
    /// The epoch of its role.
    pub epoch: u64,
    pub is_damaged: bool,
    /// The sum of its groups' committed offsets.
    pub consumed: u64,
}

/// What [`Client::accept_loss`](crate::Client::accept_loss) gives up. It is printed as a report for an operator.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Loss {
    /// Whether Raft has no majority, and so starts anew from the latest metadata of any running member.
    pub rebuilds_metadata: bool,
    /// The members that do not respond. Whatever only they have is lost, even if they return.
    pub absent: Vec<String>,
    /// The placement groups that continue from the best copy left, by name.
    pub placements: BTreeMap<String, GroupLoss>,
}

/// The copy from which a placement group continues.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupLoss {
    /// The member that has it.
    pub member: String,
    /// Whether the latest metadata lists it as in sync. Unless that is outdated, it then lacks nothing.
    pub was_in_sync: bool,
    /// Its partitions.
    pub partitions: Vec<PartitionLoss>,
}

/// Where a partition continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartitionLoss {
    /// The topic.
    pub topic: String,
    /// The partition number.
    pub partition: u32,
    /// The end of the copy that is kept. Any later records are lost, and their offsets are used again.
    pub end: u64,
    /// Up to here, it has the acknowledged records. If it was not in sync, later ones may be those of a deposed leader.
    pub certain_end: u64,
    /// The highest end on any running member. The records from `end` up to here are deleted.
    pub known_end: u64,
    /// Whether a repair has also dropped records below `end`.
    pub has_gaps: bool,
}

impl Loss {
    /// Whether there is nothing to accept.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.rebuilds_metadata && self.placements.is_empty()
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return writeln!(
                f,
                "There is no loss to accept: the cluster has a majority, and each group an in-sync copy."
            );
        }
        if self.rebuilds_metadata {
            writeln!(
                f,
                "The cluster has no majority, and starts anew. Changes to topics and members that no running member knows are lost."
            )?;
        }
        if !self.absent.is_empty() {
            writeln!(f, "These members do not respond, and what only they have is lost: {}.", self.absent.join(", "))?;
        }
        for (placement, GroupLoss { member, was_in_sync, partitions }) in &self.placements {
            let state = if *was_in_sync {
                "was in sync when it last heard from the cluster"
            } else {
                "may lack records and commits"
            };
            writeln!(f, "Placement group {placement} continues from the copy of member {member}, which {state}:")?;
            for PartitionLoss { topic, partition, end, certain_end, known_end, has_gaps } in partitions {
                write!(f, "  partition {partition} of {topic}: any records from offset {end} on are lost")?;
                if known_end > end {
                    write!(f, ", including {} that another member has", known_end - end)?;
                }
                if certain_end < end {
                    write!(f, ", and those from offset {certain_end} on may differ from what was acknowledged")?;
                }
                writeln!(f, "{}", if *has_gaps { "; a repair has also dropped earlier ones" } else { "" })?;
            }
        }
        Ok(())
    }
}

/// The latest metadata of any member, with the topics that were created later.
pub(crate) fn latest(inventories: &[Inventory], endpoints: BTreeMap<String, String>) -> Metadata {
    let best = inventories.iter().map(|inventory| &inventory.metadata).max_by_key(|metadata| metadata.index);
    let mut metadata = best.cloned().unwrap_or_default();
    metadata.set_first_roster(endpoints);
    let known = metadata.index;
    for (stored, topic) in inventories.iter().flat_map(|inventory| &inventory.topics) {
        let Some((name, id)) = parse_numbered(stored) else { continue };
        // An earlier topic that the metadata lacks was deleted.
        if id <= known || metadata.topics.get(name).is_some_and(|own| own.id >= id) {
            continue;
        }
        let placement = topic.config.placement.as_deref().unwrap_or(RECOVERED);
        let holders = metadata.choose_holders(placement, metadata.default_copies, &BTreeSet::new());
        let has_own_name = topic.has_own_name;
        metadata.groups.entry(placement.to_owned()).or_insert(Group { id, holders, heir: None, has_own_name });
        let recovered = Topic::new(name, id, topic.config.clone().with_placement(placement));
        metadata.topics.insert(name.to_owned(), Arc::new(Topic { has_own_name, ..recovered }));
    }
    metadata
}

/// Whether a group cannot continue by itself, although Raft works.
fn is_stuck(metadata: &Metadata, placement: &str, inventories: &[Inventory]) -> bool {
    let assignment = &metadata.placements[placement];
    let flaw = |inventory: &Inventory| inventory.flaws.get(placement).copied();
    let can_lead = |own: &&Inventory| {
        assignment.in_sync.contains(&own.node) && flaw(own) != Some(Flaw::Incomplete) && !own.has_failed(placement)
    };
    let candidates = inventories.iter().filter(can_lead).count();
    // Too few copies are in sync to confirm the leader, and the others refuse to follow it.
    let is_disputed = !assignment.is_confirmed
        && candidates < metadata.copies_min
        && inventories.iter().any(|own| flaw(own) == Some(Flaw::InConflict));
    assignment.leader == NO_LEADER || candidates == 0 || is_disputed
}

/// Each member's extent of one partition. A deposed leader's records count only as far as they were acknowledged.
fn extents(inventories: &[Inventory], stored: &str, partition: u32) -> Vec<(Extent, u64)> {
    let of = |own: &Inventory| own.topics.get(stored)?.partitions.get(&partition).copied();
    let all = Vec::from_iter(inventories.iter().map(|own| of(own).unwrap_or_default()));
    let last_epoch = all.iter().map(|extent| extent.last_epoch).max().unwrap_or(0);
    let valid_end =
        |own: &Extent| if (1..last_epoch).contains(&own.last_epoch) { own.end.min(own.watermark) } else { own.end };
    all.iter().map(|own| (*own, valid_end(own))).collect()
}

/// All partitions of a group come from one member, so that they have the same atomic writes.
fn choose(metadata: &Metadata, placement: &str, inventories: &[Inventory]) -> GroupLoss {
    let mut partitions = Vec::new();
    for (name, topic) in metadata.topics.iter().filter(|(_, topic)| topic.placement == placement) {
        for partition in 0..topic.partitions {
            partitions.push((name, partition, extents(inventories, &numbered(name, topic.id), partition)));
        }
    }
    let assignment = metadata.placements.get(placement);
    let was_in_sync = |own: &Inventory| {
        assignment.is_some_and(|assignment| assignment.in_sync.contains(&own.node))
            && own.flaws.get(placement) != Some(&Flaw::Incomplete)
    };
    let holders = metadata.holders(placement);
    let rank = |(index, own): &(usize, &Inventory)| {
        let records: u128 = partitions.iter().map(|(.., all)| u128::from(all[*index].1)).sum();
        let consumed: u128 = partitions.iter().map(|(.., all)| u128::from(all[*index].0.consumed)).sum();
        let is_damaged = partitions.iter().any(|(.., all)| all[*index].0.is_damaged);
        let is_corrupt = own.flaws.get(placement) == Some(&Flaw::Corrupt);
        let was_leader = assignment.is_some_and(|assignment| assignment.leader == own.node);
        (
            !own.has_failed(placement),
            records,
            !is_damaged,
            !is_corrupt,
            consumed,
            was_in_sync(own),
            was_leader,
            holders.contains(&own.name),
        )
    };
    let (index, best) = inventories.iter().enumerate().max_by_key(rank).expect("the caller is running");
    let loss = |(topic, partition, all): (&String, u32, Vec<(Extent, u64)>)| PartitionLoss {
        topic: topic.clone(),
        partition,
        end: all[index].0.end,
        certain_end: if was_in_sync(best) { all[index].0.end } else { all[index].0.end.min(all[index].0.watermark) },
        known_end: all.iter().map(|(_, end)| *end).max().unwrap_or(0),
        has_gaps: all[index].0.is_damaged,
    };
    GroupLoss {
        member: best.name.clone(),
        was_in_sync: was_in_sync(best),
        partitions: partitions.into_iter().map(loss).collect(),
    }
}

/// `inventories` has every running member.
pub(crate) fn assess(metadata: &Metadata, inventories: &[Inventory], has_quorum: bool) -> Loss {
    let mut loss = Loss { rebuilds_metadata: !has_quorum, ..Loss::default() };
    loss.absent.extend(metadata.roster.members.keys().cloned());
    loss.absent.retain(|name| inventories.iter().all(|own| own.name != *name));
    for placement in metadata.weights().into_keys() {
        if !has_quorum || is_stuck(metadata, placement, inventories) {
            loss.placements.insert(placement.to_owned(), choose(metadata, placement, inventories));
        }
    }
    loss
}

/// The process of the member whose copy is kept.
pub(crate) fn heir(group: &GroupLoss, inventories: &[Inventory]) -> u64 {
    inventories.iter().find(|own| own.name == group.member).expect("it was chosen from them").process
}

/// The first state of a new Raft group, without any nodes.
///
/// Its index is also its generation, and has to exceed every epoch and generation so far, even on a member that is absent.
/// The clock ensures that, since no cluster decides a thousand things in a millisecond.
pub(crate) fn seed(mut metadata: Metadata, loss: &Loss, inventories: &[Inventory], now_ms: u64) -> Metadata {
    let topics = inventories.iter().flat_map(|own| own.topics.values());
    let epochs = topics.flat_map(|topic| topic.partitions.values()).map(|extent| extent.epoch);
    let ids = metadata.topics.values().map(|topic| topic.id);
    let known = epochs.chain(ids).fold(metadata.index, u64::max);
    metadata.index = (known + (1 << 20)).max(now_ms * 1_000);
    metadata.retired.extend(std::mem::take(&mut metadata.nodes).into_keys());
    if metadata.cluster == 0 {
        metadata.cluster = inventories.iter().find_map(|own| own.cluster).unwrap_or(metadata.index);
    }
    metadata.roster.generation = metadata.index;
    metadata.roster.version = metadata.index;
    for (name, entry) in &mut metadata.roster.members {
        // A member that was leaving may have the best copy.
        entry.is_leaving = false;
        // An absent one may have been removed after a backup, so nothing may depend on it until it joins again.
        entry.has_joined = inventories.iter().any(|own| own.name == *name);
    }
    metadata.groups.retain(|placement, _| loss.placements.contains_key(placement));
    metadata.placements.clear();
    for (placement, group) in &loss.placements {
        metadata.bequeath(placement, heir(group, inventories));
    }
    metadata
}
