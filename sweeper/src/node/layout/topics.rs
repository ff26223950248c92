//! Placing, deleting and adopting partitions.

use super::{Change, Layout, Name, Partition, TopicRecord, policies};
use crate::node::members;
use siphasher::sip::SipHasher24;
use strandline::format::manifest::PolicyEdit;
use strandline::{LogId, Policies, Topic};

/// How a log that was found on a drive relates to the drive layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It is the partition that the layout lists under its name.
    Current,
    /// The layout does not list it yet. It becomes current once it is adopted.
    Unknown,
    /// Its partition was deleted or discarded.
    Deleted,
    /// The layout lists a different log under its name.
    Duplicate,
}

fn tombstone(log: &LogId, incarnation: u64) -> u64 {
    let bytes = [&incarnation.to_le_bytes()[..], &log.partition.get().to_le_bytes(), log.topic.as_bytes()].concat();
    SipHasher24::new().hash(&bytes)
}

impl Layout {
    pub fn role(&self, drive: usize, log: &LogId, incarnation: u64) -> Role {
        match (self.drive_of(log), self.incarnation_of(log).filter(|_| !self.is_pending(log))) {
            _ if self.sorted_tombstones.contains(&tombstone(log, incarnation)) => Role::Deleted,
            (Some(placed), _) if placed != drive => Role::Duplicate,
            (_, Some(known)) if known != incarnation => Role::Duplicate,
            (_, Some(_)) => Role::Current,
            (_, None) => Role::Unknown,
        }
    }

    /// The topic's record in `change`, for editing. A new topic gets `id`.
    fn record<'a>(&self, change: &'a mut Change, topic: &Topic, id: u128) -> &'a mut TopicRecord {
        let record = change.topics.entry(Name(topic.clone())).or_insert_with(|| self.topics.get(topic).cloned());
        record.get_or_insert(TopicRecord { id, ..TopicRecord::default() })
    }

    /// Assigns a partition to `drive`, which creates it empty. Any earlier records are discarded. A new topic gets
    /// `id`.
    pub fn place_empty(&self, change: &mut Change, log: LogId, drive: usize, id: u128) {
        change.tombstones.extend(self.incarnation_of(&log).map(|old| tombstone(&log, old)));
        self.record(change, &log.topic, id).partitions.insert(log.partition.get(), drive);
        change.drives[drive].pending.new.insert(Partition(log));
    }

    /// Makes the copy of a partition on `target` the current one, and has the previous drive delete the original.
    pub fn move_partition(&self, change: &mut Change, log: &LogId, target: usize) {
        let record = self.record(change, &log.topic, 0);
        let source = record.partitions.insert(log.partition.get(), target).expect("it is a partition");
        change.drives[target].pending.stale.remove(&Partition(log.clone()));
        change.drives[source].pending.stale.insert(Partition(log.clone()));
    }

    /// Has `drives` delete a topic's logs and keys. `own_policy` is deleted too, unless another topic has it.
    pub fn delete_topic(&self, change: &mut Change, topic: &Topic, own_policy: &str, drives: &[usize]) {
        let logs = self.topics.get(topic).into_iter().flat_map(|record| record.logs(topic));
        change.tombstones.extend(logs.filter_map(|(log, _)| Some(tombstone(&log, self.incarnation_of(&log)?))));
        change.topics.insert(Name(topic.clone()), None);
        change.policies.push(PolicyEdit::Unbound { topic: topic.clone() });
        change.policies.extend(members::removal_of_all(&self.policies, topic));
        if let Some((name, _)) = self.policies.definitions.get_key_value(own_policy)
            && self.bound_to(name).all(|bound| bound == topic)
        {
            change.policies.push(PolicyEdit::Deleted { name: name.clone() });
        }
        for drive in drives {
            let pending = &mut change.drives[*drive].pending;
            pending.deleted_topics.insert(Name(topic.clone()));
            pending.new.retain(|Partition(log)| log.topic != *topic);
        }
    }

    /// Prepares `drive` to join with `own`, its layout from another restore of the node. Returns the logs that it loses
    /// then, which may be newer than the backup. A topic that it brings gets all its partitions, so that those of the
    /// other drives show as missing.
    pub fn merge(&self, change: &mut Change, drive: usize, own: &Layout) -> Vec<LogId> {
        let mut lost = Vec::new();
        for (topic, record) in &own.topics {
            let is_replaced = self.drives[drive].pending.deleted_topics.contains(&Name(topic.clone()))
                || self.topics.get(topic).is_some_and(|known| known.id != record.id);
            let mut is_adopted = false;
            for (log, _) in record.logs(topic).filter(|(_, placed)| *placed == drive) {
                let Some(incarnation) = own.incarnation_of(&log) else { continue };
                match self.role(drive, &log, incarnation) {
                    Role::Duplicate if self.drive_of(&log) == Some(drive) => lost.push(log),
                    // The partition may have moved, and its current log then has the same incarnation.
                    Role::Duplicate => {
                        change.drives[drive].pending.stale.insert(Partition(log.clone()));
                        lost.push(log);
                    }
                    Role::Unknown if is_replaced => {
                        change.tombstones.push(tombstone(&log, incarnation));
                        lost.push(log);
                    }
                    Role::Unknown => is_adopted = true,
                    Role::Current | Role::Deleted => {}
                }
            }
            for (log, placed) in record.logs(topic).filter(|(log, _)| is_adopted && self.drive_of(log).is_none()) {
                let placed = self.find(own.drives[placed].store).filter(|number| !self.drives[*number].is_retired);
                let incarnation = own.incarnation_of(&log).unwrap_or_default();
                self.adopt(change, placed.unwrap_or(drive), &log, incarnation, record.id, &own.policies);
            }
        }
        lost
    }

    /// Records a drive's log if it is [unknown](Role::Unknown). A new topic gets this `id`, and its policy and members are
    /// copied from the drive's `stored` policies.
    pub fn adopt(&self, change: &mut Change, drive: usize, log: &LogId, incarnation: u64, id: u128, stored: &Policies) {
        if self.role(drive, log, incarnation) != Role::Unknown {
            return;
        }
        if !self.topics.contains_key(&log.topic) && !change.topics.contains_key(&Name(log.topic.clone())) {
            let is_new = |edit: &PolicyEdit| match edit {
                PolicyEdit::Defined { name, .. } => !self.policies.definitions.contains_key(name),
                _ => true,
            };
            change.policies.extend(policies::of_topic(stored, &log.topic).into_iter().filter(is_new));
            change.policies.extend(members::copy(stored, &log.topic));
        }
        let record = self.record(change, &log.topic, id);
        // Another drive may have brought the same partition.
        if *record.partitions.entry(log.partition.get()).or_insert(drive) == drive {
            record.incarnations.insert(log.partition.get(), incarnation);
            change.drives[drive].pending.new.remove(&Partition(log.clone()));
        }
    }
}
