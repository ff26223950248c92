//! The drive layout, which assigns a node's partitions to its drives, and the rules for changing it. No I/O.
//!
//! It records the drives, the drive of each partition, and the policies. Every drive holds a numbered copy. The rules
//! return [changes](Change), which the node stores on its drives and then [applies if a majority has
//! them](Layout::conclude).

mod change;
mod placement;
pub mod policies;
mod quorum;
mod topics;

pub use change::{Change, Name, Partition};
pub use placement::{Candidate, Placement};
pub use quorum::{StoredCopy, hold_of_everything, latest};
pub use topics::Role;

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use strandline::PolicyName;
use strandline::format::manifest::PolicyEdit;
use strandline::outlined;
use strandline::{LogId, Policies, RangeNumber, Topic};

/// The most deleted partitions that are remembered.
const TOMBSTONES_MAX: usize = 1 << 16;

/// The `(term, version)` of a copy of the layout. The copy with the highest is the latest.
pub type Number = (u64, u64);

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Layout {
    /// An epoch, as in Raft. It rises with each start of the node that reaches a majority of drives. A copy of term 0
    /// is from a join that was not completed.
    pub term: u64,
    pub version: u64,
    /// The highest term that a start has reserved, so that no two use the same.
    pub reserved_term: u64,
    /// A random number that each restore of the whole node sets. The original may have continued, so the terms and
    /// versions of two lineages cannot be compared.
    pub lineage: u64,
    /// A drive's number is its index.
    pub drives: Vec<DriveRecord>,
    /// A drive that is about to join or retire. Meanwhile a majority is needed both with it and without it.
    pub transition: Option<usize>,
    pub topics: BTreeMap<Topic, TopicRecord>,
    pub policies: Arc<Policies>,
    /// The bindings, ordered by policy.
    bound: BTreeSet<(PolicyName, Topic)>,
    /// Hashes that identify the logs of deleted and discarded partitions, oldest first.
    tombstones: VecDeque<u64>,
    sorted_tombstones: BTreeSet<u64>,
    /// The number of partitions on each drive.
    counts: Vec<usize>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DriveRecord {
    pub store: u128,
    /// Where it was last seen.
    pub path: PathBuf,
    /// Its key prefix in the bucket, relative to the node's URL.
    pub prefix: String,
    pub is_cordoned: bool,
    pub is_retired: bool,
    pub pending: Pending,
    /// The latest layout version that the drive is known to have stored. A directory with an earlier one was rolled
    /// back.
    #[serde(default, skip_serializing_if = "is_default")]
    pub seen: Number,
    /// The owner epoch of its bucket prefix, which each takeover raises.
    #[serde(default, skip_serializing_if = "is_default")]
    pub bucket_term: u16,
}

/// What a drive has yet to do.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pending {
    pub deleted_topics: BTreeSet<Name>,
    /// Copies of partitions that live on another drive.
    pub stale: BTreeSet<Partition>,
    pub new: BTreeSet<Partition>,
}

impl Pending {
    pub fn has_deletions(&self) -> bool {
        !self.deleted_topics.is_empty() || !self.stale.is_empty()
    }

    pub fn clear_deletions(&mut self) {
        self.deleted_topics.clear();
        self.stale.clear();
    }

    pub fn topics(&self) -> impl Iterator<Item = &Topic> {
        let partitions = self.stale.iter().chain(&self.new).map(|Partition(log)| &log.topic);
        self.deleted_topics.iter().map(|Name(topic)| topic).chain(partitions)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicRecord {
    pub id: u128,
    /// The drive number of each partition.
    pub partitions: BTreeMap<u32, usize>,
    /// Each partition's incarnation, which distinguishes it from an earlier log of the same name that a restore may
    /// bring back.
    pub incarnations: BTreeMap<u32, u64>,
}

impl TopicRecord {
    /// Its partitions, each with its drive.
    pub fn logs<'a>(&'a self, topic: &'a Topic) -> impl Iterator<Item = (LogId, usize)> + 'a {
        let log = |number: u32| Some(LogId { topic: topic.clone(), partition: RangeNumber::new(number)? });
        self.partitions.iter().filter_map(move |(number, drive)| Some((log(*number)?, *drive)))
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Layout {
    pub fn number(&self) -> Number {
        (self.term, self.version)
    }

    /// Identifies the node, also across restores.
    pub fn first_store(&self) -> Option<u128> {
        self.drives.first().map(|drive| drive.store)
    }

    /// Whether both copies belong to one node, and to the same restore of it.
    pub fn shares_history(&self, other: &Layout) -> bool {
        (self.first_store(), self.lineage) == (other.first_store(), other.lineage)
    }

    pub fn find(&self, store: u128) -> Option<usize> {
        self.drives.iter().position(|drive| drive.store == store)
    }

    pub fn has_retired(&self, store: u128) -> bool {
        self.find(store).is_some_and(|number| self.drives[number].is_retired)
    }

    /// The drives that are not retired.
    pub fn active(&self) -> impl Iterator<Item = (usize, &DriveRecord)> {
        self.drives.iter().enumerate().filter(|(_, drive)| !drive.is_retired)
    }

    pub fn drive_of(&self, log: &LogId) -> Option<usize> {
        self.topics.get(&log.topic)?.partitions.get(&log.partition.get()).copied()
    }

    pub fn incarnation_of(&self, log: &LogId) -> Option<u64> {
        self.topics.get(&log.topic)?.incarnations.get(&log.partition.get()).copied()
    }

    pub fn logs_on(&self, drive: usize) -> impl Iterator<Item = LogId> {
        let logs = self.topics.iter().flat_map(|(topic, record)| record.logs(topic));
        logs.filter(move |(_, placed)| *placed == drive).map(|(log, _)| log)
    }

    pub fn count_on(&self, drive: usize) -> usize {
        self.counts.get(drive).copied().unwrap_or(0)
    }

    /// Whether a partition waits for its drive to create it. Until then it rejects appends.
    pub fn is_pending(&self, log: &LogId) -> bool {
        self.drive_of(log).is_some_and(|drive| self.drives[drive].pending.new.contains(&Partition(log.clone())))
    }

    pub fn bound_to<'a>(&'a self, name: &'a PolicyName) -> impl Iterator<Item = &'a Topic> {
        let from = self.bound.range((name.clone(), Topic::default())..);
        from.take_while(move |(policy, _)| policy == name).map(|(_, topic)| topic)
    }

    pub fn edit_policy(&mut self, edit: PolicyEdit) {
        if let PolicyEdit::Bound { topic, .. } | PolicyEdit::Unbound { topic } = &edit
            && let Some(old) = self.policies.bindings.get(topic)
        {
            self.bound.remove(&(old.clone(), topic.clone()));
        }
        if let PolicyEdit::Bound { topic, name } = &edit {
            self.bound.insert((name.clone(), topic.clone()));
        }
        policies::apply(&mut self.policies, [edit]);
    }

    pub fn apply(&mut self, change: &Change) {
        self.term = change.term;
        self.version = change.version;
        self.reserved_term = change.reserved_term;
        self.transition = change.transition;
        self.lineage = change.lineage;
        self.drives.clone_from(&change.drives);
        self.counts.resize(self.drives.len(), 0);
        for (Name(topic), record) in &change.topics {
            let old = match record {
                Some(record) => self.topics.insert(topic.clone(), record.clone()),
                None => self.topics.remove(topic),
            };
            old.iter().flat_map(|old| old.partitions.values()).for_each(|drive| self.counts[*drive] -= 1);
            record.iter().flat_map(|new| new.partitions.values()).for_each(|drive| self.counts[*drive] += 1);
        }
        for edit in &change.policies {
            self.edit_policy(edit.clone());
        }
        self.tombstones.extend(change.tombstones.iter().filter(|new| self.sorted_tombstones.insert(**new)));
        for oldest in self.tombstones.drain(..self.tombstones.len().saturating_sub(TOMBSTONES_MAX)) {
            self.sorted_tombstones.remove(&oldest);
        }
    }

    /// An empty change, for the caller to fill in.
    pub fn propose(&self) -> Change {
        Change {
            term: self.term,
            version: self.version,
            reserved_term: self.reserved_term,
            drives: self.drives.clone(),
            transition: self.transition,
            lineage: self.lineage,
            ..Change::default()
        }
    }

    /// The changes that build this layout from nothing. The first has its drives, topics and policies.
    pub fn checkpoint(&self) -> [Change; 2] {
        let plain = |drive: &DriveRecord| DriveRecord { seen: Number::default(), bucket_term: 0, ..drive.clone() };
        let base = Change {
            drives: self.drives.iter().map(plain).collect(),
            topics: outlined::collect(
                self.topics.iter().map(|(topic, record)| (Name(topic.clone()), Some(record.clone()))),
            ),
            policies: policies::difference(&Policies::default(), &self.policies),
            transition: None,
            lineage: 0,
            ..self.propose()
        };
        [base, Change { tombstones: self.tombstones.iter().copied().collect(), ..self.propose() }]
    }

    /// Whether a change leaves the term, the drives, the topics and the policies as they are, so that the copy in the
    /// bucket can do without it.
    pub fn is_bookkeeping(&self, change: &Change) -> bool {
        let is_same = |(old, new): (&DriveRecord, &DriveRecord)| {
            *old == DriveRecord { seen: old.seen, bucket_term: old.bucket_term, ..new.clone() }
        };
        (self.term, self.reserved_term, self.drives.len()) == (change.term, change.reserved_term, change.drives.len())
            && self.drives.iter().zip(&change.drives).all(is_same)
            && change.topics.is_empty()
            && change.policies.is_empty()
    }
}
