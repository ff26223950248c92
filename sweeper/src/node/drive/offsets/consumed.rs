//! What a drive's offsets say about retention by consumption.

use crate::node::clock;
use crate::node::drive::Drive;
use crate::node::members;
use crate::passes::decide::{Consumed, Holder};
use std::collections::BTreeSet;
use std::time::Duration;
use strandline::{Log, LogId, Offset, Topic};

/// The pass of another drive waits no longer for this one.
const CATCH_UP_WAIT: Duration = Duration::from_secs(1);

impl Drive {
    /// Applies all durable commits. Returns false if the offsets are unknown, or are copied from another store as a log.
    pub(in crate::node) fn has_current_offsets(&self) -> bool {
        if !self.store.is_available()
            || !self.has_offsets()
            || self.has_lost_offsets()
            || self.check_offsets_final().is_err()
        {
            return false;
        }
        let Some(table) = self.offsets_table() else { return true };
        let is_applied = matches!(clock::block_for(table.catch_up(), CATCH_UP_WAIT), Some(Ok(())));
        is_applied && !self.state.offsets.state.lock().may_follow()
    }

    /// Adds the groups that have a row for any of its partitions of a topic.
    pub(in crate::node) fn add_groups_of(&self, topic: &Topic, all: &mut BTreeSet<String>) {
        let state = self.state.offsets.state.lock();
        let first = LogId { topic: topic.clone(), partition: Default::default() };
        state.with_groups(|groups| {
            for (id, names) in groups.logs.range(first..).take_while(|(id, _)| id.topic == *topic) {
                if state.log(id).is_some() {
                    all.extend(names.iter().cloned());
                }
            }
        });
    }

    /// The lowest position of `groups` in a partition.
    pub(in crate::node) fn consumed(&self, id: &LogId, groups: &BTreeSet<String>) -> Consumed {
        let position = |group: &String| match self.committed(group, id) {
            // A commit past the end says nothing about the records that came later.
            Some(row) if row.reached => Offset(row.offset.max(0) as u64),
            _ => Offset(0),
        };
        match groups.iter().map(|group| (position(group), group)).min() {
            Some((end, group)) => Consumed { end, holder: Holder::Group(group.clone()) },
            None => Consumed { end: Offset(0), holder: Holder::NoGroup },
        }
    }

    /// How many of a log's records its topic's members and all groups with a row in it have committed. Only the plan
    /// knows whether they may go.
    pub(in crate::node) fn consumed_records(&self, log: &Log) -> u64 {
        let members = Vec::from_iter(members::of(&self.store.policies().stored(), &log.id().topic));
        let lowest = self.state.offsets.state.lock().with_groups(|groups| {
            let names = groups.logs.get(log.id())?.iter().filter(|name| !name.starts_with('\0'));
            let offset = |name: &String| Some(groups.rows.get(name)?.get(log.id())?.offset);
            names.chain(&members).map(offset).min().flatten()
        });
        (lowest.unwrap_or(0).max(0) as u64).saturating_sub(log.earliest().0)
    }

    /// Call it when a commit has taken effect in a queue. Producers that may be waiting get a pass for that log alone.
    pub(in crate::node) fn note_consumption(&self, log: &Log) {
        let sweeps = &self.store.scheduler().sweeps;
        if (log.has_long_backlog() || !sweeps.has_consumption()) && self.consumed_records(log) > 0 {
            sweeps.note_consumption();
            if log.has_long_backlog() {
                sweeps.request_pass_for(log.id());
            }
        }
    }

    pub(in crate::node::drive) fn forget_doubts(&self, topic: &Topic) {
        self.state.offsets.state.lock().in_doubt.retain(|(_, log)| log.topic != *topic);
        self.state.offsets.ends.lock().retain(|log, _| log.topic != *topic);
        self.state.offsets.gaps.forget(topic);
    }
}
