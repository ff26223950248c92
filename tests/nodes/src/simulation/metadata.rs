//! What an application keeps in its consensus service: topics, policies, groups and leaders.

use super::oracle::{Limits, PROCESSOR, Partition, Topic};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Assignment {
    pub epoch: u64,
    pub leader: usize,
    /// The replicas that can be elected.
    pub in_sync: BTreeSet<usize>,
    /// The further replicas that the leader waits for, each with the version that added it.
    pub joining: BTreeMap<usize, u64>,
}

impl Assignment {
    pub(crate) fn awaited(&self) -> Vec<u64> {
        self.in_sync.iter().chain(self.joining.keys()).map(|node| *node as u64).collect()
    }

    pub(crate) fn can_elect(&self, node: usize) -> bool {
        self.leader == node || self.in_sync.contains(&node)
    }

    pub(crate) fn elect(&mut self, node: usize, epoch: u64) {
        self.in_sync.insert(self.leader);
        self.in_sync.remove(&node);
        self.joining.clear();
        self.leader = node;
        self.epoch = epoch;
    }

    pub(crate) fn evict(&mut self, node: usize) {
        self.in_sync.remove(&node);
        self.joining.remove(&node);
    }
}

#[derive(Clone, Default)]
pub(crate) struct Metadata {
    /// Rises with each change, and serves as the epoch of an election.
    pub version: u64,
    pub partitions: BTreeMap<Partition, Assignment>,
    pub limits: Limits,
    pub backlog_bytes: Option<u64>,
    /// The groups with plain commits. A name is never used again.
    pub groups: BTreeMap<String, Topic>,
}

impl Metadata {
    /// Replaces any topic of that name. The new one gets the leader of the others.
    pub(crate) fn create(&mut self, topic: Topic, partitions: u32, nodes: usize) {
        let generation = self.of(topic).first().map_or(0, |old| old.generation + 1);
        let leader = self.partitions.values().next().map_or(0, |other| other.leader);
        let in_sync = BTreeSet::from_iter((0..nodes).filter(|node| *node != leader));
        let assignment = Assignment { epoch: self.version, leader, in_sync, joining: BTreeMap::new() };
        self.partitions.retain(|partition, _| partition.topic != topic);
        for index in 0..partitions {
            self.partitions.insert(Partition { topic, generation, index }, assignment.clone());
        }
    }

    /// Makes the leader wait for a replica that has caught up, and returns the version of that change.
    pub(crate) fn begin_joining(
        &mut self,
        partition: Partition,
        epoch: u64,
        node: usize,
        has_caught_up: bool,
    ) -> Option<u64> {
        let assignment =
            self.partitions.get_mut(&partition).filter(|own| own.epoch == epoch && !own.can_elect(node))?;
        if !has_caught_up {
            assignment.joining.remove(&node);
            return None;
        }
        assignment.joining.insert(node, self.version);
        Some(self.version)
    }

    pub(crate) fn end_joining(&mut self, partition: Partition, version: u64, node: usize, is_confirmed: bool) {
        if let Some(assignment) = self.partitions.get_mut(&partition)
            && assignment.joining.get(&node) == Some(&version)
        {
            assignment.joining.remove(&node);
            if is_confirmed {
                assignment.in_sync.insert(node);
            }
        }
    }

    pub(crate) fn of(&self, topic: Topic) -> Vec<Partition> {
        self.partitions.keys().filter(|partition| partition.topic == topic).copied().collect()
    }

    pub(crate) fn groups_of(&self, topic: Topic) -> Vec<String> {
        let mut names =
            Vec::from_iter(self.groups.iter().filter(|(_, own)| **own == topic).map(|(name, _)| name.clone()));
        if topic == Topic::Jobs {
            names.push(PROCESSOR.to_owned());
        }
        names
    }
}
