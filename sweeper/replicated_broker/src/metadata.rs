//! What Raft replicates, and the rules by which it changes. Every member applies the same commands, so this does no I/O.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::num::{NonZeroU32, NonZeroU64};

const PARTITIONS_MAX: u32 = 10_000;
const GROUPS_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 100;

/// A topic's policy. A limit that is not set does not apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
pub struct Limits {
    /// Delete records after this many seconds.
    #[arg(long, value_name = "SECONDS")]
    pub max_age: Option<NonZeroU32>,
    /// Delete the oldest records of a partition beyond this size.
    #[arg(long, value_name = "BYTES")]
    pub max_bytes: Option<NonZeroU64>,
    /// Refuse appends while a partition has this size.
    #[arg(long, value_name = "BYTES")]
    pub backlog_bytes: Option<NonZeroU64>,
}

/// What a topic is created with. Only its limits can change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
pub struct TopicSpec {
    /// The number of partitions.
    #[arg(long, default_value_t = 1)]
    pub partitions: u32,
    /// The placement group. Its topics have one leader, and so can share atomic writes.
    #[arg(long, default_value = "default")]
    pub placement: String,
    /// Make it a queue, which keeps each record until these consumer groups have read it.
    #[arg(long = "group", value_name = "GROUP")]
    pub groups: Vec<String>,
    /// Its policy.
    #[command(flatten)]
    pub limits: Limits,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// The index of the Raft entry that has created it.
    pub id: u64,
    pub spec: TopicSpec,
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

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    CreateTopic(String, TopicSpec),
    SetLimits(String, Limits),
    DeleteTopic(String),
    /// A restarted leader has forgotten which replicas it was adding, so it gets new epochs.
    Started(u64),
    /// Takes effect only if the assignment still has this `version`.
    Assign {
        placement: String,
        version: u64,
        change: Change,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    Elect {
        leader: u64,
        keeps_predecessor: bool,
    },
    /// Removes these from the in-sync set, which may be none.
    Evict(BTreeSet<u64>),
    /// The in-sync set and these further nodes have everything.
    Confirm(BTreeSet<u64>),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Metadata {
    /// The index of the last entry that was applied.
    pub index: u64,
    /// The ID of one of its first nodes.
    pub cluster: u64,
    pub voters: BTreeMap<u64, String>,
    /// The nodes that were replaced. An old image of one must not come back.
    pub retired: BTreeSet<u64>,
    pub topics: BTreeMap<String, Topic>,
    pub placements: BTreeMap<String, Assignment>,
}

fn check_name(kind: &str, name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!("the name of a {kind} has 1 to {NAME_BYTES_MAX} letters, digits, hyphens and underscores"))
}

impl Limits {
    fn check(&self) -> Result<(), String> {
        if self.max_bytes.max(self.backlog_bytes).is_some_and(|bytes| bytes.get() > 1 << 60) {
            return Err("a size limit is at most 2^60 bytes".to_owned());
        }
        Ok(())
    }
}

impl Command {
    /// Call it before proposing. It also bounds the size, since an entry that the Raft log rejects stops the node.
    pub fn check(&self) -> Result<(), String> {
        match self {
            Command::CreateTopic(name, spec) => {
                check_name("topic", name)?;
                check_name("placement group", &spec.placement)?;
                if !(1..=PARTITIONS_MAX).contains(&spec.partitions) || spec.groups.len() > GROUPS_MAX {
                    return Err(format!("a topic has 1 to {PARTITIONS_MAX} partitions, and up to {GROUPS_MAX} groups"));
                }
                spec.groups.iter().try_for_each(|group| check_name("consumer group", group))?;
                spec.limits.check()
            }
            Command::SetLimits(name, limits) => check_name("topic", name).and(limits.check()),
            Command::DeleteTopic(name) => check_name("topic", name),
            Command::Started(_) | Command::Assign { .. } => Ok(()),
        }
    }
}

impl Metadata {
    pub fn set_voters(&mut self, voters: BTreeMap<u64, String>) {
        if self.voters.is_empty() {
            self.cluster = voters.keys().next().copied().unwrap_or_default();
        }
        self.retired.extend(self.voters.keys().filter(|node| !voters.contains_key(node)));
        self.voters = voters;
    }

    /// Applies the command of the entry at `self.index`. After an error, nothing has changed.
    pub fn apply(&mut self, command: Command) -> Result<(), String> {
        match command {
            Command::CreateTopic(name, spec) => return self.create_topic(name, spec),
            Command::SetLimits(name, limits) => {
                self.topics.get_mut(&name).ok_or(format!("topic {name} does not exist"))?.spec.limits = limits;
            }
            Command::DeleteTopic(name) => {
                self.topics.remove(&name);
                let used = BTreeSet::from_iter(self.topics.values().map(|topic| &topic.spec.placement));
                self.placements.retain(|name, _| used.contains(name));
            }
            Command::Started(node) => {
                for assignment in self.placements.values_mut().filter(|assignment| assignment.leader == node) {
                    assignment.apply(Change::Elect { leader: node, keeps_predecessor: true }, self.index)?;
                }
            }
            Command::Assign { placement, version, change } => {
                let current = self.placements.get_mut(&placement).filter(|assignment| assignment.version == version);
                current.ok_or("the assignment has changed")?.apply(change, self.index)?;
            }
        }
        Ok(())
    }

    fn create_topic(&mut self, name: String, spec: TopicSpec) -> Result<(), String> {
        match self.topics.get(&name) {
            Some(topic) if topic.spec == spec => return Ok(()),
            Some(_) => return Err(format!("topic {name} exists with other settings")),
            None => {}
        }
        if self.topics.values().map(|topic| topic.spec.partitions).sum::<u32>() + spec.partitions > PARTITIONS_MAX {
            return Err(format!("the cluster has at most {PARTITIONS_MAX} partitions"));
        }
        let load = |node: &&u64| self.placements.values().filter(|assignment| assignment.leader == **node).count();
        let leader = *self.voters.keys().min_by_key(load).ok_or("the cluster has no members")?;
        let in_sync = self.voters.keys().copied().collect();
        let first = Assignment { version: self.index, epoch: self.index, leader, in_sync, is_confirmed: false };
        self.placements.entry(spec.placement.clone()).or_insert(first);
        self.topics.insert(name, Topic { id: self.index, spec });
        Ok(())
    }
}

impl Assignment {
    fn apply(&mut self, change: Change, index: u64) -> Result<(), String> {
        match change {
            Change::Elect { leader, keeps_predecessor } => {
                if !self.in_sync.contains(&leader) {
                    return Err(format!("node {leader} is not in sync"));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_current_proposal_elects_and_only_a_node_in_sync() {
        let mut metadata = Metadata { index: 1, ..Metadata::default() };
        metadata.set_voters([1, 2, 3].map(|node| (node, node.to_string())).into());
        let spec =
            TopicSpec { partitions: 1, placement: "p".to_owned(), groups: Vec::new(), limits: Limits::default() };
        metadata.apply(Command::CreateTopic("t".to_owned(), spec)).expect("created");
        let assign = |version, change| Command::Assign { placement: "p".to_owned(), version, change };
        let elect = |leader| Change::Elect { leader, keeps_predecessor: false };
        for (command, applies) in [
            (assign(1, Change::Evict([1, 3].into())), true),
            (assign(2, elect(3)), false),
            (assign(1, elect(2)), false),
            (Command::Started(1), true),
            // The proposal of the leader's earlier process arrives late.
            (assign(2, Change::Confirm([3].into())), false),
            (assign(5, elect(2)), true),
        ] {
            metadata.index += 1;
            assert_eq!(metadata.apply(command.clone()).is_ok(), applies, "{command:?}");
        }
        let wanted = Assignment { version: 7, epoch: 7, leader: 2, in_sync: [2].into(), is_confirmed: false };
        assert_eq!(metadata.placements["p"], wanted);
    }
}
