//! What readers see of the drive layout and of the drives' logs.

use super::{Controller, Session};
use crate::internal::has_internal_name;
use crate::node::catalog::{Catalog, Defaults, TopicEntry, TopicId, TopicSettings, TopicState};
use crate::node::error::{Reason, Result};
use crate::node::layout::{Layout, Partition, Role, policies};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use strandline::format::manifest::PolicyEdit;
use strandline::outlined;
use strandline::{Log, LogId, Topic};

#[derive(Clone, Debug, Default)]
pub(super) struct View {
    pub catalog: Arc<Catalog>,
    /// The second part of its catalogs' versions. It exceeds all versions from when the node had one drive.
    pub base: u64,
    /// Every drive has its own internal topics. The catalog shows those of this drive.
    pub internal: HashMap<Topic, usize>,
    anomalies: BTreeMap<Topic, Vec<(Anomaly, usize, LogId)>>,
}

/// Why a partition or a log on a drive is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Anomaly {
    /// The partition waits for its drive to create it, or for a majority.
    Waiting,
    /// The drive lacks the partition.
    Missing,
    /// The layout lists a different log under this name.
    Duplicate,
    /// The log is that of a deleted topic.
    Deleted,
}

impl View {
    pub(crate) fn starting_at(base: u64) -> View {
        View { base, ..View::default() }
    }

    /// Returns a partition's handle. Fails if the partition is waiting, since that handle would never work.
    pub(crate) fn open(&self, id: &LogId) -> Result<Option<Log>> {
        if self
            .anomalies
            .get(&id.topic)
            .into_iter()
            .flatten()
            .any(|(kind, _, log)| (*kind, log) == (Anomaly::Waiting, id))
        {
            return Err(
                Reason::DriveOffline.because(format!("partition {id} waits for a drive: see `strandline drive list`"))
            );
        }
        Ok(self.catalog.log(id).cloned())
    }

    pub(crate) fn anomalies(&self, kind: Anomaly, drive: usize) -> impl Iterator<Item = &LogId> {
        self.anomalies.values().flatten().filter(move |(own, on, _)| (*own, *on) == (kind, drive)).map(|(.., log)| log)
    }
}

impl Controller {
    pub(super) fn view(&self) -> Arc<View> {
        self.view.lock().clone()
    }
}

impl Session<'_> {
    /// Replaces the view if anything has changed.
    pub(super) fn publish(&mut self) {
        let Some(defaults) = self.drives().first().map(|drive| drive.defaults()) else { return };
        let old = self.view();
        let dirty = self.state.dirty.replace(BTreeSet::new()).filter(|_| old.catalog.defaults == defaults);
        match &dirty {
            Some(topics) if topics.is_empty() => return,
            Some(topics) => topics.iter().for_each(|topic| self.changes.note(Some(topic))),
            None => self.changes.note(None),
        }
        let dirty = dirty.unwrap_or_else(|| {
            let catalogs = self.state.drives.values().map(|progress| &progress.logs).chain([&old.catalog]);
            let listed = catalogs.flat_map(|catalog| catalog.topics()).map(|(topic, _)| topic);
            outlined::collect(listed.chain(self.layout().topics.keys()).chain(old.anomalies.keys()).cloned())
        });
        let mut next = View::clone(&old);
        let mut catalog = Catalog::clone(&old.catalog);
        for topic in dirty.iter().cloned() {
            let entry = match has_internal_name(&topic) {
                true => self.internal_entry(&mut next, &topic, defaults),
                false => self.entry(&mut next, &self.layout(), &topic, defaults),
            };
            catalog.set(topic, entry);
        }
        catalog.version = Some([self.changes.count(), next.base]);
        catalog.defaults = defaults;
        *self.view.lock() = Arc::new(View { catalog: Arc::new(catalog), ..next });
        for topic in &dirty {
            self.claims.note_topic(topic);
        }
    }

    /// The entry of an internal topic. Also adds its policy to the layout's policies, in memory only.
    fn internal_entry(&self, view: &mut View, topic: &Topic, defaults: Defaults) -> Option<TopicEntry> {
        let found = self.state.drives.iter().find_map(|(number, own)| Some((*number, own.logs.get(topic)?)));
        let stored = found.and_then(|(number, _)| self.drive(number).ok()).map(|drive| drive.store.policies().stored());
        let edits = stored.iter().flat_map(|stored| policies::of_topic(stored, topic));
        let unbound = PolicyEdit::Unbound { topic: topic.clone() };
        for edit in [unbound].into_iter().chain(edits) {
            Arc::make_mut(&mut self.layout.lock()).edit_policy(edit);
        }
        view.internal.remove(topic);
        let (number, entry) = found?;
        view.internal.insert(topic.clone(), number);
        Some(TopicEntry {
            settings: TopicSettings::resolve(&self.layout().policies, topic, defaults),
            ..TopicEntry::clone(entry)
        })
    }

    fn entry(&self, view: &mut View, layout: &Layout, topic: &Topic, defaults: Defaults) -> Option<TopicEntry> {
        let role = |drive: usize, log: &Log| match log.identity() {
            (0, _) => Role::Current, // Its drive has not opened yet.
            (_, incarnation) => layout.role(drive, log.id(), incarnation),
        };
        let mut anomalies = Vec::new();
        for (number, progress) in
            self.state.drives.iter().filter(|(number, _)| !layout.drives[**number].pending.has_deletions())
        {
            for log in progress.logs.get(topic).into_iter().flat_map(|entry| entry.partitions.values()) {
                match role(*number, log) {
                    Role::Duplicate => anomalies.push((Anomaly::Duplicate, *number, log.id().clone())),
                    Role::Deleted => anomalies.push((Anomaly::Deleted, *number, log.id().clone())),
                    Role::Current | Role::Unknown => {}
                }
            }
        }
        let record = layout.topics.get(topic);
        let mut partitions = BTreeMap::new();
        for (id, number) in record.into_iter().flat_map(|record| record.logs(topic)) {
            // A later layout may have completed its move.
            let may_have_moved = !self.is_confirmed()
                && layout.drives.iter().any(|drive| drive.pending.stale.contains(&Partition(id.clone())));
            let found = self.state.drives.get(&number).and_then(|progress| progress.logs.log(&id));
            let served = match found.filter(|log| matches!(role(number, log), Role::Current | Role::Unknown)) {
                _ if may_have_moved || layout.is_pending(&id) => Err(Anomaly::Waiting),
                found => found.cloned().ok_or(Anomaly::Missing),
            };
            let unavailable = |anomaly| {
                anomalies.push((anomaly, number, id.clone()));
                self.drives()[0].store.unavailable_log(&id)
            };
            partitions.insert(id.partition, served.unwrap_or_else(unavailable));
        }
        view.anomalies.remove(topic);
        view.anomalies.extend((!anomalies.is_empty()).then(|| (topic.clone(), anomalies)));
        let settings = TopicSettings::resolve(&layout.policies, topic, defaults);
        Some(TopicEntry { id: TopicId(record?.id), state: TopicState::Ready, partitions, settings })
    }
}
