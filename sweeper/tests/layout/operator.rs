//! What clients and operators do to the node, and the rules that it must keep.

use super::node::{Directory, Fault, Node};
use std::collections::{BTreeMap, BTreeSet};
use strandline::format::manifest::PolicyEdit;
use strandline::policy::RETENTION_HOLD;
use strandline::{Bound, LogId, Policy, PolicyName, RangeNumber, Topic};
use strandline_sweeper::node::layout::{Change, DriveRecord, Partition};
use strandline_testkit::Random;

const STEPS: usize = 150;

/// A partition, as its clients know it.
#[derive(Clone, Copy)]
struct Known {
    incarnation: u64,
    records: u64,
    topic: u128,
}

struct World {
    node: Node,
    known: BTreeMap<LogId, Known>,
    deleted: BTreeSet<u64>,
    /// The IDs of topics whose deletion was attempted, and the logs whose discarding was attempted.
    may_be_deleted: BTreeSet<u128>,
    may_be_discarded: BTreeSet<u64>,
    /// The last retention that was acknowledged. Each is longer than all before it.
    retention: u64,
    /// Earlier states of directories.
    clones: Vec<(usize, Directory)>,
    /// The directories that an older copy has replaced, and those that never return.
    rolled_back: BTreeSet<usize>,
    destroyed: BTreeSet<usize>,
}

pub(crate) fn run(seed: u64, fault: Option<Fault>) -> Result<(), String> {
    let mut random = Random::new(seed);
    let drives = 1 + random.below(4);
    let mut world = World {
        node: Node::new(random, fault, drives),
        known: BTreeMap::new(),
        deleted: BTreeSet::new(),
        may_be_deleted: BTreeSet::new(),
        may_be_discarded: BTreeSet::new(),
        retention: 0,
        clones: Vec::new(),
        rolled_back: BTreeSet::new(),
        destroyed: BTreeSet::new(),
    };
    for step in 1..=STEPS {
        world.node.injects_faults = true;
        world.step(step as u64);
        if !world.node.is_running {
            world.restart();
        }
        if world.node.is_running {
            world.node.sync();
        }
        world.check().map_err(|violation| format!("step {step}: {violation}"))?;
    }
    Ok(())
}

fn partitions(topic: &Topic) -> [LogId; 2] {
    [0, 1].map(|number| LogId { topic: topic.clone(), partition: RangeNumber::new(number).expect("small") })
}

impl World {
    fn pick<T: Clone>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let items = Vec::from_iter(items);
        items.get(self.node.random.below(items.len().max(1))).cloned()
    }

    fn has_retention_hold(&self) -> bool {
        self.node.layout.policies.definitions.contains_key(RETENTION_HOLD)
    }

    fn step(&mut self, step: u64) -> Option<()> {
        let topic = Topic::new(self.pick(["a", "b", "c"])?).expect("a name");
        let index = self.node.random.below(self.node.directories.len());
        let choice = self.node.random.below(20);
        match choice {
            0 => _ = self.node.mounted.remove(&index),
            1 | 2 => self.node.mounted.extend((!self.destroyed.contains(&index)).then_some(index)),
            3 => self.node.is_running = false,
            4 if !self.rolled_back.contains(&index) => self.clones.push((index, self.node.directories[index].clone())),
            _ if !self.node.is_running => {}
            5..=7 => partitions(&topic).iter().for_each(|id| self.append(id)),
            8 => self.restore()?,
            9 => self.retire()?,
            _ if !self.node.has_majority() || self.node.layout.transition.is_some() => {}
            10..=12 => self.create(&topic)?,
            13 => self.delete(&topic),
            14 | 15 => self.set_retention(step),
            16 => self.roll_back()?,
            17 => self.add_drive(),
            18 => self.move_partition(&partitions(&topic)[0])?,
            _ => self.recreate(),
        }
        Some(())
    }

    /// Restarts with some drives missing. An outdated copy is only detectable if an up-to-date drive is present.
    fn restart(&mut self) {
        let all = (0..self.node.directories.len()).filter(|index| !self.destroyed.contains(index));
        self.node.mounted = all.filter(|_| !self.node.random.one_in(4)).collect();
        let is_up_to_date = |index: &usize| {
            let copy = self.node.directories[*index].copy.as_ref();
            !self.rolled_back.contains(index) && copy.is_some_and(|copy| !copy.has_retired(*index as u128))
        };
        if self.node.mounted.iter().any(is_up_to_date) {
            self.node.start();
        }
    }

    fn append(&mut self, id: &LogId) {
        let Some((index, log)) = self.node.served(id) else { return };
        self.node.directories[index].logs.get_mut(id).expect("it is served").records += 1;
        // A minority of the drives may serve logs that were deleted or discarded while they were offline.
        match self.known.get_mut(id).filter(|known| known.incarnation == log.incarnation) {
            Some(known) => known.records = log.records + 1,
            None if self.node.is_confirmed => {
                let topic = self.node.layout.topics[&id.topic].id;
                let known = Known { incarnation: log.incarnation, records: log.records + 1, topic };
                self.known.insert(id.clone(), known);
            }
            None => {}
        }
    }

    /// Assigns a partition, without any records, to a random online drive.
    fn place_empty(&mut self, change: &mut Change, id: LogId) -> Option<()> {
        let is_ready =
            |number: &usize| !change.drives[*number].is_retired && !change.drives[*number].pending.has_deletions();
        let drive = self.pick(Vec::from_iter(self.node.online.keys().copied().filter(is_ready)))?;
        self.may_be_discarded.extend(self.node.layout.incarnation_of(&id));
        self.node.layout.place_empty(change, id, drive, self.node.random.bits().into());
        Some(())
    }

    fn create(&mut self, topic: &Topic) -> Option<()> {
        if self.node.layout.topics.contains_key(topic) {
            return None;
        }
        let mut change = self.node.layout.propose();
        partitions(topic).into_iter().try_for_each(|id| self.place_empty(&mut change, id))?;
        self.node.commit(change).then_some(())
    }

    fn delete(&mut self, topic: &Topic) {
        let drives = Vec::from_iter(self.node.layout.active().map(|(number, _)| number));
        let served = Vec::from_iter(partitions(topic).iter().filter_map(|id| self.node.served(id)));
        self.may_be_deleted.extend(self.node.layout.topics.get(topic).map(|record| record.id));
        let mut change = self.node.layout.propose();
        self.node.layout.delete_topic(&mut change, topic, "", &drives);
        if self.node.commit(change) {
            self.deleted.extend(served.iter().map(|(_, log)| log.incarnation));
            self.known.retain(|id, _| id.topic != *topic);
        }
    }

    /// Sets the retention. This also ends a retention hold, by which the operator accepts the drive layout.
    fn set_retention(&mut self, retention: u64) {
        if self.has_retention_hold() {
            self.known.clear();
            self.deleted.clear();
        }
        let policy = Policy { max_age_ms: Bound::Is(retention), ..Policy::default() };
        let hold = PolicyName::new(RETENTION_HOLD).expect("a name");
        let policies = vec![PolicyEdit::Global { policy }, PolicyEdit::Deleted { name: hold }];
        if self.node.commit(Change { policies, ..self.node.layout.propose() }) {
            self.retention = retention;
        }
    }

    /// Stops the node with all drives online, and replaces one with an older copy.
    fn roll_back(&mut self) -> Option<()> {
        let (index, clone) = self.pick(self.clones.clone())?;
        let is_complete = self.node.online.len() == self.node.layout.active().count() && self.node.online.len() > 1;
        self.node.online.values().find(|online| is_complete && **online == index)?;
        self.node.injects_faults = false;
        (0..2).for_each(|_| assert!(self.node.commit(self.node.layout.propose())));
        self.node.is_running = false;
        // A directory whose addition failed, or that was retired earlier, cannot detect the rollback.
        self.destroyed.extend(
            (0..self.node.directories.len()).filter(|other| !self.node.online.values().any(|online| online == other)),
        );
        self.node.directories[index] = clone;
        self.rolled_back.insert(index);
        Some(())
    }

    fn offline_drive(&mut self) -> Option<(usize, usize)> {
        let offline = self.node.layout.active().filter(|(number, _)| !self.node.online.contains_key(number));
        self.pick(Vec::from_iter(offline.map(|(number, drive)| (number, drive.store as usize))))
    }

    /// Forces a change without a majority. Two groups of drives that are both forced cannot be reconciled, so the
    /// operator never continues with a retired drive, and destroys those that the layout does not list.
    fn force(&mut self, change: Change) -> Option<Change> {
        let mut copies = self.node.directories.iter().flat_map(|directory| &directory.copy);
        if copies.any(|copy| self.node.online.values().any(|index| copy.has_retired(*index as u128))) {
            return None;
        }
        let is_listed = |index: &usize| self.node.layout.active().any(|(_, drive)| drive.store == *index as u128);
        self.destroyed.extend((0..self.node.directories.len()).filter(|index| !is_listed(index)));
        self.node.mounted.retain(|index| !self.destroyed.contains(index));
        Some(self.node.force(change))
    }

    /// Replaces an offline drive with an old copy, and accepts the loss.
    fn restore(&mut self) -> Option<()> {
        let (_, index) = self.offline_drive().filter(|(_, index)| !self.destroyed.contains(index))?;
        let (_, mut restored) =
            self.pick(Vec::from_iter(self.clones.iter().filter(|(own, _)| *own == index).cloned()))?;
        let change = self.node.layout.propose();
        let change = if self.node.has_majority() { change } else { self.force(change)? };
        self.node.commit(change).then_some(())?;
        for (id, log) in &mut restored.logs {
            log.has_new_epoch = true;
            let known = self.known.get_mut(id).filter(|known| known.incarnation == log.incarnation);
            known.into_iter().for_each(|known| known.records = known.records.min(log.records));
        }
        self.node.directories[index] = Directory { copy: Some(self.node.layout.clone()), ..restored };
        self.node.mounted.insert(index);
        self.rolled_back.remove(&index);
        Some(())
    }

    /// Discards an offline drive, or retires an empty one.
    fn retire(&mut self) -> Option<()> {
        let is_forced = !self.node.has_majority();
        let empty =
            self.node.online.keys().copied().find(|number| !is_forced && self.node.layout.count_on(*number) == 0);
        let number = self
            .offline_drive()
            .map(|(number, _)| number)
            .or(empty)
            .filter(|_| self.node.layout.active().count() > 1)?;
        let mut change = self.node.layout.propose();
        if is_forced {
            change = self.force(change)?;
        }
        change.transition.is_none().then_some(())?;
        change.drives[number].is_retired = true;
        change.drives[number].pending = Default::default();
        Vec::from_iter(self.node.layout.logs_on(number))
            .into_iter()
            .try_for_each(|id| self.place_empty(&mut change, id))?;
        if !is_forced {
            return self.node.change_members(number, change, None).then_some(());
        }
        let index = change.drives[number].store as usize;
        self.destroyed.insert(index);
        self.node.mounted.remove(&index);
        self.node.commit(change).then_some(())
    }

    fn add_drive(&mut self) {
        if self.node.layout.active().count() < 5 {
            let (index, mut change) = (self.node.directories.len(), self.node.layout.propose());
            self.node.directories.push(Directory::default());
            self.node.mounted.insert(index);
            change.drives.push(DriveRecord { store: index as u128, ..DriveRecord::default() });
            self.node.change_members(change.drives.len() - 1, change, Some(index));
        }
    }

    fn move_partition(&mut self, id: &LogId) -> Option<()> {
        let (source, log) = self.node.served(id)?;
        let (number, index) = self.pick(self.node.online.clone()).filter(|(_, index)| *index != source)?;
        let mut change = Some(self.node.layout.propose())
            .filter(|change| change.drives.iter().all(|drive| !drive.pending.has_deletions()))?;
        change.drives[number].pending.stale.insert(Partition(id.clone()));
        self.node.commit(change).then_some(())?;
        self.node.directories[index].logs.insert(id.clone(), log);
        let mut change = self.node.layout.propose();
        self.node.layout.move_partition(&mut change, id, number);
        self.node.is_confirmed = self.node.commit(change);
        Some(())
    }

    /// Replaces each partition that its online drive cannot serve with an empty one.
    fn recreate(&mut self) {
        let mut change = self.node.layout.propose();
        for number in self.node.online.keys() {
            for id in self
                .node
                .layout
                .logs_on(*number)
                .filter(|id| self.node.served(id).is_none() && !self.node.layout.is_pending(id))
            {
                self.may_be_discarded.extend(self.node.layout.incarnation_of(&id));
                change.drives[*number].pending.stale.insert(Partition(id.clone()));
                self.node.layout.place_empty(&mut change, id, *number, 0);
            }
        }
        self.node.commit(change);
    }

    fn check(&self) -> Result<(), String> {
        // A retention hold warns the operator that a forced layout may be outdated.
        if !self.node.is_running || self.has_retention_hold() {
            return Ok(());
        }
        let is_confirmed = self.node.is_confirmed;
        let retention =
            if let Bound::Is(retention) = self.node.layout.policies.global.max_age_ms { retention } else { 0 };
        if is_confirmed && retention < self.retention {
            return Err(format!("passes run under the outdated retention {retention}, not {}", self.retention));
        }
        for (id, known) in &self.known {
            let violation = match self.node.served(id).map(|(_, log)| log) {
                Some(log) if log.incarnation == known.incarnation && log.records < known.records => {
                    "lacks acknowledged records"
                }
                _ if !is_confirmed || self.may_be_deleted.contains(&known.topic) => continue,
                None if self.node.layout.drive_of(id).is_none() => "is forgotten",
                Some(log)
                    if log.incarnation != known.incarnation && !self.may_be_discarded.contains(&known.incarnation) =>
                {
                    "was silently recreated"
                }
                Some(log) if log.incarnation != known.incarnation && !log.has_new_epoch => {
                    "lost records without an epoch"
                }
                _ => continue,
            };
            return Err(format!("{id} {violation}"));
        }
        let ids = self.node.layout.topics.keys().flat_map(partitions);
        let mut revived = ids.filter(|id| {
            is_confirmed && self.node.served(id).is_some_and(|(_, log)| self.deleted.contains(&log.incarnation))
        });
        revived.next().map_or(Ok(()), |id| Err(format!("{id} is served although it was deleted")))
    }
}
