//! Adds to a commit what lets the group's next consumer notice a gap: the partitions that the topic had when the group
//! began, and the tombstones that the group does not need.

use super::rows::HAS_NO_KEYS;
use super::{Author, Committed};
use crate::node::drive::Drive;
use crate::node::rows::Row;
use crate::passes::inputs::node_link::NodeLink;
use antidote::Mutex;
use std::collections::HashMap;
use strandline::outlined::boxed_send;
use strandline::{Log, LogId, RangeNumber, Topic};

#[derive(Debug, Default)]
pub(super) struct Gaps {
    /// The offset of each consumer's latest commit, with its clean end. A replicated commit gets its row only once it is
    /// decided, from a link that has just the offset.
    announced: Mutex<HashMap<(String, LogId), (u64, u64)>>,
    /// The last topic that was listed, the store's count of log changes before that, and the topic's last partition. A
    /// group's first commit would otherwise list the topic for each of its partitions.
    listed: Mutex<Option<(Topic, u64, RangeNumber)>>,
}

impl Gaps {
    pub(super) fn forget(&self, topic: &Topic) {
        self.announced.lock().retain(|(_, log), _| log.topic != *topic);
    }
}

impl Drive {
    /// The row for a change to a group's position. A position that another drive has stored keeps what it has.
    pub(in crate::node) async fn position_row(
        &self,
        group: &str,
        (log, new): &(Log, Option<Committed>),
        author: Author,
    ) -> Row {
        let mut new = new.clone();
        if let Some(new) = new.as_mut().filter(|new| new.offset >= 0 && new.stamp.is_none()) {
            new.clean_end = self.clean_end_at(group, log, new.offset as u64);
            new.last_partition = match self.last_partition_for(group, &log.id().topic) {
                Some(known) => Some(known),
                None => boxed_send(self.last_partition(&log.id().topic)).await.map(RangeNumber::get),
            };
        }
        self.offset_row(group, &(log.clone(), new), author)
    }

    /// Whether a group had committed in a partition's topic before that partition was added.
    pub(in crate::node) fn precedes(&self, group: &str, log: &LogId) -> bool {
        self.last_partition_for(group, &log.topic).is_some_and(|last| last < log.partition.get())
    }

    /// A topic's last partition when a group first committed in it on this drive. Each later row copies that.
    fn last_partition_for(&self, group: &str, topic: &Topic) -> Option<u32> {
        let state = self.state.offsets.state.lock();
        let first = LogId { topic: topic.clone(), partition: Default::default() };
        state.with_groups(|groups| {
            let mut rows = groups.rows.get(group)?.range(first..).take_while(|(id, _)| id.topic == *topic);
            rows.find_map(|(id, row)| row.last_partition.and_then(|_| row.in_log(state.log(id)?)?.last_partition))
        })
    }

    /// `None` if the store cannot list the topic now. The group's next commit tries again.
    async fn last_partition(&self, topic: &Topic) -> Option<RangeNumber> {
        if let Some(last) = NodeLink::of(&self.store).last_partition(topic) {
            return Some(last);
        }
        let changes = self.store.log_changes();
        let listed = self.state.offsets.gaps.listed.lock().clone();
        if let Some((_, _, last)) = listed.filter(|(other, seen, _)| other == topic && *seen == changes) {
            return Some(last);
        }
        let last = self.store.unless_offline(self.store.partitions(topic)).await?.ok()?.pop()?;
        *self.state.offsets.gaps.listed.lock() = Some((topic.clone(), changes, last));
        Some(last)
    }

    pub(in crate::node) fn announce_clean_end(&self, group: &str, log: &Log, offset: u64, clean_end: u64) {
        if tombstone_floor(log) == 0 {
            return;
        }
        let mut announced = self.state.offsets.gaps.announced.lock();
        announced.insert((group.to_owned(), log.id().clone()), (offset, clean_end));
    }

    /// Unless a consumer has announced another, a commit accepts the loss of the tombstones that are gone by now.
    fn clean_end_at(&self, group: &str, log: &Log, offset: u64) -> u64 {
        let floor = tombstone_floor(log);
        if floor == 0 {
            return 0;
        }
        let announced = self.state.offsets.gaps.announced.lock().get(&(group.to_owned(), log.id().clone())).copied();
        match announced {
            Some((at, clean_end)) if at == offset => clean_end,
            _ if offset <= log.earliest().0 => HAS_NO_KEYS,
            // A replica may copy the commit long after the group has read.
            _ if log.check_leader().is_err() => 0,
            _ => floor,
        }
    }

    pub(super) fn forget_announced(&self, group: &str, log: &LogId) {
        self.state.offsets.gaps.announced.lock().remove(&(group.to_owned(), log.clone()));
    }
}

fn tombstone_floor(log: &Log) -> u64 {
    log.provenance().tombstone_floor.0
}
