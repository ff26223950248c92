//! A node that stores its drive layout (the assignment of partitions to drives) on drives in memory. Writes fail and
//! the process dies at random.

use std::collections::{BTreeMap, BTreeSet};
use strandline::{LogId, Policies};
use strandline_sweeper::node::layout::{self, Change, DriveRecord, Layout, Name, Partition, Role};
use strandline_testkit::Random;

/// A rule that the node skips, as a negative control.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fault {
    OpensOlderCopies,
    ForgetsDeletions,
    ForcesWithoutHold,
    ChangesMembersAtOnce,
    BeginsNoEpoch,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Log {
    pub incarnation: u64,
    pub records: u64,
    pub has_new_epoch: bool,
}

/// A drive's directory. Its index is also its store ID.
#[derive(Clone, Debug, Default)]
pub(crate) struct Directory {
    /// This drive's copy of the drive layout.
    pub copy: Option<Layout>,
    pub logs: BTreeMap<LogId, Log>,
}

pub(crate) struct Node {
    pub random: Random,
    pub fault: Option<Fault>,
    pub directories: Vec<Directory>,
    pub mounted: BTreeSet<usize>,
    pub is_running: bool,
    /// Whether to inject write failures and crashes.
    pub injects_faults: bool,
    pub layout: Layout,
    /// Whether a majority of the drives has confirmed that `layout` is current.
    pub is_confirmed: bool,
    /// The directory of each online drive.
    pub online: BTreeMap<usize, usize>,
}

impl Node {
    pub(crate) fn new(random: Random, fault: Option<Fault>, drives: usize) -> Node {
        let mut layout = Layout::default();
        let records = (0..drives).map(|store| DriveRecord { store: store as u128, ..DriveRecord::default() });
        layout.apply(&Change { term: 1, drives: records.collect(), ..Change::default() });
        Node {
            random,
            fault,
            directories: vec![Directory { copy: Some(layout.clone()), ..Directory::default() }; drives],
            mounted: (0..drives).collect(),
            is_running: false,
            injects_faults: false,
            layout,
            is_confirmed: false,
            online: BTreeMap::new(),
        }
    }

    fn copies(&self, directories: impl Iterator<Item = usize>) -> Vec<layout::StoredCopy<'_>> {
        directories.filter_map(|index| Some((index as u128, self.directories[index].copy.as_ref()?))).collect()
    }

    pub(crate) fn start(&mut self) {
        let Some(latest) = layout::latest(&self.copies(self.mounted.iter().copied())) else { return };
        self.layout = latest.clone();
        self.is_running = true;
        self.is_confirmed = false;
        self.sync();
    }

    fn open_drives(&mut self) {
        let may_open = |number: usize, index: usize| {
            let copy = self.directories[index].copy.as_ref().map(Layout::number).unwrap_or_default();
            self.mounted.contains(&index)
                && (self.fault == Some(Fault::OpensOlderCopies) || !self.layout.is_rolled_back(number, copy))
        };
        let drives = self.layout.active().map(|(number, drive)| (number, drive.store as usize));
        self.online = drives.filter(|(number, index)| may_open(*number, *index)).collect();
    }

    pub(crate) fn has_majority(&self) -> bool {
        self.is_running && self.is_confirmed && self.layout.is_majority(&Vec::from_iter(self.online.keys().copied()))
    }

    /// Commits a change, and returns whether it was acknowledged.
    pub(crate) fn commit(&mut self, mut change: Change) -> bool {
        if !self.is_running {
            return false;
        }
        change.tombstones.retain(|_| self.fault != Some(Fault::ForgetsDeletions));
        self.layout.number_next(&mut change);
        let mut next = self.layout.clone();
        next.apply(&change);
        let dies = self.injects_faults && self.random.one_in(12);
        let mut stored = Vec::new();
        for (number, index) in self.online.clone() {
            let fails = self.injects_faults && self.random.one_in(if dies { 2 } else { 12 });
            // A failed write may still have taken effect.
            if !fails || self.random.one_in(3) {
                self.directories[index].copy = Some(next.clone());
            }
            stored.extend((!fails).then_some(number));
        }
        self.is_running = !dies;
        self.is_running && self.layout.conclude(&change, &stored)
    }

    pub(crate) fn change_members(&mut self, drive: usize, change: Change, joins_from: Option<usize>) -> bool {
        let [announcement, change] = self.layout.change_members(drive, change);
        if self.fault != Some(Fault::ChangesMembersAtOnce) && !self.commit(announcement) {
            return false;
        }
        self.online.extend(joins_from.map(|index| (drive, index)));
        self.commit(change)
    }

    pub(crate) fn force(&self, change: Change) -> Change {
        self.layout.force(change, self.is_confirmed || self.fault == Some(Fault::ForcesWithoutHold))
    }

    pub(crate) fn sync(&mut self) {
        self.open_drives();
        if !self.is_confirmed {
            let later = layout::latest(&self.copies(self.online.values().copied()));
            if let Some(later) = later.filter(|copy| copy.number() > self.layout.number()).cloned() {
                self.layout = later;
                return self.sync();
            }
            let read = Vec::from_iter(self.online.keys().copied());
            let changes = self.layout.confirm(&read, &self.copies(self.online.values().copied()));
            self.is_confirmed = changes.is_some_and(|changes| changes.into_iter().all(|change| self.commit(change)));
        }
        while self.layout.repair().filter(|_| self.has_majority()).is_some_and(|change| self.commit(change)) {}
        if self.is_running && self.is_confirmed {
            let mut change = self.layout.propose();
            self.online.clone().into_iter().for_each(|(number, index)| self.apply_pending(number, index, &mut change));
            if change != self.layout.propose() && self.has_majority() {
                self.commit(change);
            }
        }
    }

    /// Carries out a drive's pending deletions and creations, and adds the results to `change`.
    fn apply_pending(&mut self, number: usize, index: usize, change: &mut Change) {
        let Node { layout, random, fault, .. } = self;
        let logs = &mut self.directories[index].logs;
        let pending = &layout.drives[number].pending;
        logs.retain(|id, log| {
            let is_replaced = pending.new.contains(&Partition(id.clone()))
                && layout.role(number, id, log.incarnation) == Role::Deleted;
            !is_replaced
                && !pending.deleted_topics.contains(&Name(id.topic.clone()))
                && !pending.stale.contains(&Partition(id.clone()))
        });
        change.drives[number].pending.clear_deletions();
        for Partition(id) in &pending.new {
            let has_new_epoch = layout.incarnation_of(id).is_some() && *fault != Some(Fault::BeginsNoEpoch);
            logs.entry(id.clone()).or_insert(Log { incarnation: random.bits(), records: 0, has_new_epoch });
        }
        for (id, log) in logs {
            layout.adopt(change, number, id, log.incarnation, log.incarnation.into(), &Policies::default());
        }
    }

    /// The directory and the log that serve a partition.
    pub(crate) fn served(&self, id: &LogId) -> Option<(usize, Log)> {
        let number = self.layout.drive_of(id).filter(|_| self.is_running && !self.layout.is_pending(id))?;
        let index = *self.online.get(&number)?;
        let log = *self.directories[index].logs.get(id)?;
        let may_have_moved = !self.is_confirmed
            && self.layout.drives.iter().any(|drive| drive.pending.stale.contains(&Partition(id.clone())));
        (!may_have_moved && self.layout.role(number, id, log.incarnation) == Role::Current).then_some((index, log))
    }
}
