//! Applies the drive layout to one drive's store, on that drive's thread. Every step can be repeated.

use super::Sweeping;
use super::minority::Ends;
use crate::node::catalog::Catalog;
use crate::node::drive::{Drive, EDITS_PER_COMMIT, Exclusive, Purge, is_unused, may_be_queue, record_lost_offsets};
use crate::node::error::{Reason, Result};
use crate::node::layout::policies::{self, Key};
use crate::node::layout::{Layout, Name, Partition, Role};
use crate::node::markers;
use crate::node::topic::ACTOR;
use crate::node::topic::OldTopic;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use strandline::format::manifest::PolicyEdit;
use strandline::outlined::boxed;
use strandline::pending::block_on;
use strandline::{Log, LogId, LogOptions, Offset, Policies, Topic};

pub(super) struct Task {
    pub layout: Arc<Layout>,
    /// If false, the drive's logs are only listed.
    pub is_confirmed: bool,
    pub is_reopened: bool,
    pub workers: Option<Sweeping>,
    /// The policies that may be out of date on the drive. `None` means all.
    pub behind: Option<BTreeSet<Key>>,
    /// Its logs when they were last listed.
    pub logs: Arc<Catalog>,
    /// Logs to create, which the layout then adopts.
    pub wanted: Vec<(LogId, LogOptions)>,
}

/// A store's change counters and policies just after a task.
#[derive(Debug)]
pub(super) struct StoreVersions {
    pub opens: u64,
    pub log_changes: u64,
    pub policies: Arc<Policies>,
}

pub(super) struct Outcome {
    pub logs: Arc<Catalog>,
    pub changed: BTreeSet<Topic>,
    pub followed: StoreVersions,
    /// After a reopening: the owner epoch of its bucket prefix, and the device of its file system.
    pub opened: Option<(u16, Option<u64>)>,
    /// The steps that are complete.
    pub has_deleted: bool,
    pub has_created: bool,
    pub has_policies: bool,
    pub result: Result<()>,
}

fn by_node(topic: &Topic) -> OldTopic {
    OldTopic { topic: topic.clone(), actor: ACTOR.to_owned() }
}

impl Task {
    pub(crate) fn run(self, drive: &Drive) -> Result<Outcome> {
        let store = &drive.store;
        let opens = drive.opens().0;
        if self.behind.as_ref().is_none_or(|keys| !keys.is_empty()) {
            store.set_passes_suspended(true);
        }
        let mut opened = None;
        if self.is_reopened {
            drive.recover();
            let term = block_on(crate::passes::tiering::claim_of(store))?.map_or(0, |claim| claim.term);
            opened = Some((term, store.config().root.metadata().ok().map(|root| root.dev())));
        }
        let exclusive = drive.exclusive();
        // Deleting comes first, since it makes space for the rest.
        let deleted = self.is_confirmed.then(|| self.delete(&exclusive));
        let created = matches!(deleted, Some(Ok(()))).then(|| self.create(&exclusive));
        let log_changes = store.log_changes();
        let logs = drive.catalog()?;
        let is_alone = !self.is_confirmed && !store.config().is_dry_run();
        let recorded = is_alone.then(|| Ok(Ends::record(&store.config().root, &logs)?));
        let changed = self.logs.changes_to(&logs, drive.changed_since(&self.logs));
        let stored = self.is_confirmed.then(|| self.store_policies(drive, &logs, &changed));
        let followed = StoreVersions { opens, log_changes, policies: store.policies().stored() };
        let tidied = self.is_confirmed.then(|| self.delete_unused_duplicates(drive, &logs, &changed));
        drop(exclusive);
        // Even after an error, since a step may be waiting for the space that passes free.
        store.set_passes_suspended(!self.is_confirmed);
        let started = self.workers.map(|sweeping| drive.start(sweeping));
        let [has_deleted, has_created, has_policies] =
            [&deleted, &created, &stored].map(|step| matches!(step, Some(Ok(()))));
        let result = [recorded, deleted, created, stored, tidied, started].into_iter().flatten().collect();
        Ok(Outcome { logs, changed, followed, opened, has_deleted, has_created, has_policies, result })
    }

    fn role(&self, drive: &Drive, log: &Log) -> Role {
        self.layout.role(drive.number, log.id(), log.identity().1)
    }

    fn delete(&self, drive: &Exclusive<'_>) -> Result<()> {
        let pending = &self.layout.drives[drive.number].pending;
        let kept = self.kept(drive)?;
        let mut whole = Vec::new();
        for Name(topic) in &pending.deleted_topics {
            if !kept.iter().any(|log| log.id().topic == *topic) {
                whole.push(by_node(topic));
                continue;
            }
            // The topic's keys stay too.
            for log in block_on(drive.open_partitions(topic))? {
                if !kept.iter().any(|kept| kept.id() == log.id()) {
                    log.delete_copy()?;
                }
            }
        }
        drive.delete(&whole)?;
        if !pending.stale.is_empty() {
            let stale = drive.find_all(pending.stale.iter().map(|Partition(id)| id.clone()))?;
            stale.iter().try_for_each(Log::delete_copy)?;
            drive.store.discard_import()?;
            drive.load_offsets()?;
            drive.purge_offsets(Purge::All)?;
        }
        Ok(())
    }

    /// The logs of deleted partitions that took appends while the drive had [no majority](super::minority).
    fn kept(&self, drive: &Drive) -> Result<Vec<Log>> {
        let config = drive.store.config();
        let Some(ends) = Ends::read(&config.root)? else { return Ok(Vec::new()) };
        let catalog = drive.catalog()?;
        let logs = catalog.topics().flat_map(|(_, entry)| entry.partitions.values());
        let kept =
            Vec::from_iter(logs.filter(|log| self.role(drive, log) == Role::Deleted && ends.has_moved(log)).cloned());
        if !config.is_dry_run() {
            ends.narrow(&config.root, &kept)?;
        }
        Ok(kept)
    }

    fn create(&self, drive: &Exclusive<'_>) -> Result<()> {
        let pending = self.layout.drives[drive.number].pending.new.iter();
        let mut new =
            Vec::from_iter(pending.map(|Partition(id)| (id.clone(), LogOptions::default())).chain(self.wanted.clone()));
        for (id, options) in &mut new {
            drive.settle(&id.topic)?;
            self.delete_predecessor(drive, id)?;
            options.segment_bytes =
                options.segment_bytes.or(drive.segment_bytes(&self.layout.policies.get(&id.topic).fields));
        }
        // A group may have committed only in the partition that is replaced.
        if new
            .iter()
            .any(|(id, _)| self.layout.incarnation_of(id).is_some() && may_be_queue(&self.layout.policies, &id.topic))
        {
            record_lost_offsets(&drive.store)?;
        }
        let mut replacements = drive.open_all(new)?;
        replacements.retain(|log| self.layout.incarnation_of(log.id()).is_some() && log.latest() == Offset(0));
        // This marks them as rewound, for a broker that starts later.
        replacements.iter().try_for_each(|log| log.reset(Offset(0)).wait().map(drop))?;
        drive.begin_epochs_in(&replacements)
    }

    /// Deletes what a restore has brought back under the name of a new partition.
    fn delete_predecessor(&self, drive: &Exclusive<'_>, id: &LogId) -> Result<()> {
        let logs = if self.is_reopened { drive.catalog()? } else { self.logs.clone() };
        let Some(entry) = logs.get(&id.topic) else { return Ok(()) };
        let is_deleted = |log: &Log| log.is_open() && self.role(drive, log) == Role::Deleted;
        let kept = if entry.partitions.values().any(is_deleted) { self.kept(drive)? } else { Vec::new() };
        if kept.iter().any(|log| log.id() == id) {
            let number = drive.number;
            return Err(Reason::BadDrive.because(format!(
                "drive {number} keeps records of a deleted partition {id}: save them with `strandline dump --this-drive`, and run `strandline drive recreate {number}`"
            )));
        }
        let has_kept = kept.iter().any(|log| log.id().topic == id.topic);
        if !has_kept && self.layout.incarnation_of(id).is_none() && entry.partitions.values().all(is_deleted) {
            return drive.delete(&[by_node(&id.topic)]);
        }
        Ok(logs.log(id).filter(|log| is_deleted(log)).map_or(Ok(()), Log::delete_copy)?)
    }

    /// A drive that fails while it creates a log can return with it after another has created it too.
    fn delete_unused_duplicates(&self, drive: &Drive, logs: &Catalog, changed: &BTreeSet<Topic>) -> Result<()> {
        for log in changed.iter().filter_map(|topic| logs.get(topic)).flat_map(|entry| entry.partitions.values()) {
            if self.layout.drive_of(log.id()).is_some_and(|placed| placed != drive.number) && is_unused(log)? {
                log.delete_copy()?;
            }
        }
        Ok(())
    }

    /// A topic that the layout does not know keeps its policy and members. What cannot be stored is enforced from memory.
    fn store_policies(&self, drive: &Drive, logs: &Catalog, changed: &BTreeSet<Topic>) -> Result<()> {
        let wanted = &self.layout.policies;
        let stored = drive.store.policies().stored();
        let mut edits = match self.behind.clone() {
            None => policies::difference(&stored, wanted),
            Some(mut keys) => {
                keys.extend(
                    changed.iter().flat_map(|topic| policies::of_topic(wanted, topic)).map(|edit| Key::of(&edit)),
                );
                policies::difference_in(keys, &stored, wanted)
            }
        };
        let is_known = |topic: &Topic| self.layout.topics.contains_key(topic);
        edits.retain(|edit| match edit {
            PolicyEdit::Bound { topic, .. } => logs.get(topic).is_some(),
            PolicyEdit::Unbound { topic } => is_known(topic),
            PolicyEdit::Deleted { name } if name.is_group_marker() => {
                let topic = stored.definitions.get(name).and_then(markers::topic_of);
                topic.is_none_or(|topic| is_known(&topic) || logs.get(&topic).is_none())
            }
            PolicyEdit::Deleted { name } => drive.store.bound_to(name).iter().all(is_known),
            _ => true,
        });
        drop(stored);
        let commits = Vec::from_iter(edits.chunks(EDITS_PER_COMMIT));
        let result =
            drive.try_all(&commits, |some| boxed(async { Ok(drive.store.submit_policy_edits(some.to_vec()).await?) }));
        drive.store.override_policies(result.is_err().then(|| {
            let mut unstored = drive.store.policies().stored();
            policies::apply(&mut unstored, edits);
            unstored
        }));
        result
    }
}
