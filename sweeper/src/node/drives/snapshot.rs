//! What readers see of the layout and of the drives' logs.

use super::Drives;
use super::layout::{Name, Partition};
use crate::node::topics::has_internal_name;
use crate::node::{Catalog, Reason, Result, TopicEntry, TopicId, TopicSettings, TopicState, lock};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use strandline::{Log, LogId, Policies, RangeNumber, Topic};

#[derive(Debug, Default)]
pub(in crate::node) struct Snapshot {
    pub catalog: Arc<Catalog>,
    pub policies: Arc<Policies>,
    /// Every drive has its own internal topics. The catalog shows those of this drive.
    pub(super) internal: BTreeMap<Topic, usize>,
    /// Partitions that their drive should have and has not.
    pub(super) missing: Vec<(usize, LogId)>,
    /// Logs on another drive than their partition's. They are neither served nor deleted.
    pub(super) duplicates: Vec<(usize, LogId)>,
    /// Partitions that wait for their drive to create them, or for a majority.
    waiting: std::collections::BTreeSet<LogId>,
    /// What it was made from.
    layout: (u64, u64),
    listings: Vec<Arc<BTreeMap<LogId, Log>>>,
}

impl Drives {
    pub fn snapshot(&self) -> Arc<Snapshot> {
        lock(&self.snapshot).clone()
    }

    /// Replaces the snapshot if anything has changed.
    pub(super) fn publish(&self) {
        let layout = self.layout();
        let members = self.members();
        let Some(defaults) = members.first().map(|member| member.node().defaults()) else { return };
        let listings = Vec::from_iter(members.iter().map(|member| member.logs()));
        let old = self.snapshot();
        let has_same_logs = listings.iter().map(Arc::as_ptr).eq(old.listings.iter().map(Arc::as_ptr));
        if has_same_logs && old.layout == layout.number() && old.catalog.defaults == defaults {
            return;
        }
        let mut next = Snapshot { policies: layout.policies.clone(), layout: layout.number(), ..Snapshot::default() };
        let mut topics = BTreeMap::<Topic, BTreeMap<RangeNumber, Log>>::new();
        for (member, logs) in members.iter().zip(&listings) {
            let pending = &layout.drives[member.number].pending;
            for id in layout.logs_on(member.number) {
                let is_new = pending.new.contains(&Partition(id.clone()));
                // A new one takes no records while a replacement of its drive would still create it.
                let log = logs.get(&id).filter(|log| !is_new && layout.is_current(log)).cloned();
                next.missing.extend((log.is_none() && !is_new).then(|| (member.number, id.clone())));
                // A later layout may have completed its move.
                let may_have_moved = !self.is_confirmed.load(SeqCst)
                    && layout.drives.iter().any(|drive| drive.pending.stale.contains(&Partition(id.clone())));
                next.waiting.extend((is_new || may_have_moved).then(|| id.clone()));
                let log = log.filter(|_| !may_have_moved).unwrap_or_else(|| member.drive.store.unavailable_log(&id));
                topics.entry(id.topic).or_default().insert(id.range, log);
            }
            for (id, log) in logs.iter() {
                if has_internal_name(&id.topic) && !topics.contains_key(&id.topic) {
                    next.add_internal(&id.topic, member.number, &member.drive.store.policies().stored());
                    topics.insert(id.topic.clone(), [(id.range, log.clone())].into());
                } else if layout.drive_of(id).is_some_and(|drive| drive != member.number)
                    && *pending == Default::default()
                {
                    next.duplicates.push((member.number, id.clone()));
                }
            }
        }
        let entries = topics.into_iter().filter_map(|(topic, partitions)| {
            let recorded = layout.topics.get(&Name(topic.clone())).map(|record| TopicId(record.id));
            let id = recorded.or(partitions.values().next().map(TopicId::of))?;
            let settings = TopicSettings::resolve(&next.policies, &topic, defaults);
            Some((topic, TopicEntry { id, state: TopicState::Ready, partitions, settings }))
        });
        next.catalog = Arc::new(old.catalog.succeeded_by(entries, self.version() + 1, defaults));
        *lock(&self.snapshot) = Arc::new(Snapshot { listings, ..next });
        self.version.fetch_add(1, SeqCst);
    }
}

impl Snapshot {
    fn add_internal(&mut self, topic: &Topic, drive: usize, stored: &Policies) {
        self.internal.insert(topic.clone(), drive);
        if let Some((name, policy)) = stored.bindings.get(topic).and_then(|name| stored.definitions.get_key_value(name))
        {
            let policies = Arc::make_mut(&mut self.policies);
            policies.bindings.insert(topic.clone(), name.clone());
            policies.definitions.insert(name.clone(), policy.clone());
        }
    }

    /// Like [`Snapshot::log`], for a caller that keeps the handle. That of a waiting partition would never work.
    pub fn open(&self, topic: &Topic, partition: RangeNumber) -> Result<Option<Log>> {
        match self.log(topic, partition) {
            Some(log) if self.waiting.contains(log.id()) => Err(Reason::DriveOffline
                .because(format!("partition {} waits for a drive: see `strandline drive list`", log.id()))),
            log => Ok(log),
        }
    }

    pub fn log(&self, topic: &Topic, partition: RangeNumber) -> Option<Log> {
        self.catalog.get(topic)?.partitions.get(&partition).cloned()
    }
}
