//! Tells retention how far a topic's groups have read, across the drives and replicas of its partitions.

use super::Controller;
use crate::defect::Defect;
use crate::node::drive::Drive;
use crate::node::members::{self, Roster};
use crate::node::replication::is_reserved_group;
use crate::passes::decide::{Consumed, Holder};
use crate::passes::inputs::node_link::{Leadership, NodeState, Purpose};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use strandline::{Log, LogId, Offset, RangeNumber, Store, Topic};

impl Controller {
    /// For each topic, the groups that may have no row yet: those with members on it, or with an undecided commit.
    fn joining_groups(&self, undecided: &HashMap<LogId, Vec<(String, i64)>>) -> HashMap<Topic, Vec<String>> {
        let mut all = HashMap::<Topic, Vec<String>>::new();
        for (group, topics) in &*self.assigned.lock() {
            for topic in topics {
                all.entry(topic.clone()).or_default().push(group.clone());
            }
        }
        for (log, commits) in undecided {
            all.entry(log.topic.clone()).or_default().extend(commits.iter().map(|(group, _)| group.clone()));
        }
        all
    }

    /// The groups that have a row in a topic's partitions, and whether the offsets of all those are known. `current`
    /// remembers that for each drive.
    pub(in crate::node) fn groups_with_offsets<'a>(
        &self,
        topic: &Topic,
        partitions: impl IntoIterator<Item = &'a Log>,
        current: &mut HashMap<usize, bool>,
    ) -> (BTreeSet<String>, bool) {
        let mut drives = BTreeMap::from_iter(self.only().map(|drive| (drive.number, drive.clone())));
        let mut are_all = true;
        if drives.is_empty() {
            for log in partitions {
                match self.drive_of(log.id()) {
                    Ok(drive) if drive.store.owns(log) => _ = drives.insert(drive.number, drive),
                    _ => are_all = false,
                }
            }
        }
        let mut groups = BTreeSet::new();
        for drive in drives.values() {
            are_all &= is_current(drive, current);
            if drive.store.is_available() {
                drive.add_groups_of(topic, &mut groups);
            }
        }
        groups.retain(|group| !is_reserved_group(group));
        (groups, are_all)
    }

    /// A topic's members and the groups that are about to become members, unless an offline drive may hide others.
    fn groups_of(&self, topic: &Topic, current: &mut HashMap<usize, bool>) -> Option<BTreeSet<String>> {
        let entry = if self.only().is_some() { None } else { Some(self.view().catalog.get(topic)?.clone()) };
        let partitions = entry.iter().flat_map(|entry| entry.partitions.values());
        // Before the members, since a group becomes one before a dropped copy takes its rows away.
        let (mut groups, are_all) = self.groups_with_offsets(topic, partitions, current);
        let policies = self.stored_policies();
        if !Defect::IgnoreMembers.is_injected() {
            groups.extend(members::of(&policies, topic));
        }
        (are_all || Roster::of(&policies, topic) == Roster::Complete).then_some(groups)
    }
}

fn is_current(drive: &Drive, known: &mut HashMap<usize, bool>) -> bool {
    *known.entry(drive.number).or_insert_with(|| drive.has_current_offsets())
}

impl NodeState for Controller {
    fn consumed(&self, store: &Store, logs: &[&LogId], purpose: Purpose) -> Vec<Consumed> {
        if logs.is_empty() {
            return Vec::new();
        }
        // Before the rows, into which a commit moves when it is decided.
        let undecided = self.replication.undecided_commits();
        let joining = self.joining_groups(&undecided);
        let mut current = HashMap::new();
        let mut all = Vec::new();
        let mut handles = Vec::new();
        for ids in logs.chunk_by(|one, next| one.topic == next.topic) {
            let mut groups = self.groups_of(&ids[0].topic, &mut current);
            if let (Some(groups), Some(more)) = (&mut groups, joining.get(&ids[0].topic)) {
                groups.extend(more.iter().cloned());
            }
            for id in ids {
                // Another drive may have a stale copy.
                let drive = self.drive_of(id).ok().filter(|drive| std::ptr::eq(&*drive.store, store));
                handles.push(drive.as_ref().and_then(|drive| drive.log_with_offsets(id)));
                let drive = drive.filter(|drive| is_current(drive, &mut current));
                let mut consumed =
                    drive.zip(groups.as_ref()).map(|(drive, groups)| drive.consumed(id, groups)).unwrap_or_default();
                for (group, offset) in undecided.get(id).into_iter().flatten() {
                    let end = Offset((*offset).max(0) as u64);
                    if end < consumed.end {
                        consumed = Consumed { end, holder: Holder::Group(group.clone()) };
                    }
                }
                all.push(consumed);
            }
        }
        let mut leaders = Vec::new();
        for (log, consumed) in handles.into_iter().zip(&mut all) {
            match log {
                Some(log) if purpose == Purpose::Preview && log.stored_role().is_some_and(|role| !role.is_replica) => {}
                Some(log) if log.is_replica() || log.check_leader().is_err() => {
                    *consumed = Consumed { holder: Holder::Leader, ..Consumed::default() }
                }
                Some(log) if log.stored_role().is_some() => leaders.push((log, consumed)),
                // The application replicates it, and only that knows which commits the replicas have.
                Some(log) if log.high_watermark().is_some() => *consumed = Consumed::default(),
                Some(_) => {}
                None => consumed.end = Default::default(),
            }
        }
        self.replication.limit_to_replicated(leaders, matches!(purpose, Purpose::Pass(_)));
        all
    }

    fn leadership(&self, store: &Store, log: &LogId) -> Leadership {
        self.replication.leadership(store, log)
    }

    fn last_partition(&self, topic: &Topic) -> Option<RangeNumber> {
        if self.only().is_some() {
            return None;
        }
        self.view().catalog.get(topic)?.partitions.keys().next_back().copied()
    }
}
