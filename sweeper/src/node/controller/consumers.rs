//! Tells retention how far a topic's groups have read, across the drives and replicas of its partitions.

use super::Controller;
use crate::inputs::consumers::{Consumed, Consumers, Holder};
use crate::node::drive::Drive;
use crate::node::replication::is_reserved_group;
use std::collections::{BTreeSet, HashMap};
use strandline::{LogId, Store, Topic};

impl Controller {
    /// The groups of a topic, if the offsets of all its partitions are known. `current` remembers that for each drive.
    fn groups_of(&self, topic: &Topic, current: &mut HashMap<usize, bool>) -> Option<BTreeSet<String>> {
        let mut drives = Vec::<Drive>::from_iter(self.only().cloned());
        if drives.is_empty() {
            for log in self.view().catalog.get(topic)?.partitions.values() {
                let drive = self.drive_of(log.id()).ok().filter(|drive| drive.store.owns(log))?;
                if drives.iter().all(|other| other.number != drive.number) {
                    drives.push(drive);
                }
            }
        }
        let mut groups = BTreeSet::new();
        for drive in drives {
            if !*current.entry(drive.number).or_insert_with(|| drive.has_current_offsets()) {
                return None;
            }
            drive.add_groups_of(topic, &mut groups);
        }
        groups.retain(|group| !is_reserved_group(group));
        Some(groups)
    }
}

impl Consumers for Controller {
    fn consumed(&self, store: &Store, logs: &[&LogId], is_pass: bool) -> Vec<Consumed> {
        let mut current = HashMap::new();
        let mut all = Vec::new();
        let mut handles = Vec::new();
        for ids in logs.chunk_by(|one, next| one.topic == next.topic) {
            let groups = self.groups_of(&ids[0].topic, &mut current);
            for id in ids {
                // Another drive may have a stale copy.
                let drive = self.drive_of(id).ok().filter(|drive| std::ptr::eq(&*drive.store, store));
                handles.push(drive.as_ref().and_then(|drive| drive.log_with_offsets(id)));
                all.push(
                    drive.zip(groups.as_ref()).map(|(drive, groups)| drive.consumed(id, groups)).unwrap_or_default(),
                );
            }
        }
        let mut leaders = Vec::new();
        for (log, consumed) in handles.into_iter().zip(&mut all) {
            match log {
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
        self.replication.limit_to_replicated(leaders, is_pass);
        all
    }
}
