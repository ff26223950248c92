//! Lists the changes to one partition's consumer offsets for its replicas, and stores them there.

use super::feed::GroupCursor;
use super::{Author, Committed, OnSubmit};
use crate::node::drive::Drive;
use crate::node::error::Result;
use crate::node::rows::batch_ranges;
use std::ops::Bound;
use strandline::outlined::boxed_send;
use strandline::{Log, LogId};

/// A group's new position in some partition. `None` deletes it.
pub(in crate::node) type GroupChange = (String, Option<Committed>);

pub(in crate::node) struct ChangedGroups {
    pub changes: Vec<GroupChange>,
    /// Whether these are all groups of the partition, changed or not.
    pub is_complete: bool,
    pub cursor: Option<GroupCursor>,
}

impl Drive {
    /// Applies every commit that is durable. Fails while an interrupted atomic write may add more.
    pub(in crate::node) async fn catch_up_offsets(&self) -> Result<()> {
        if !self.has_offsets() {
            self.call_in_order(Drive::require_offsets).await?;
        }
        self.check_offsets_final()?;
        let Some(table) = self.offsets_table().filter(|table| table.log.is_open()) else { return Ok(()) };
        table.catch_up().await
    }

    /// The groups whose positions in a log have changed `since`, or all if that is no longer known.
    pub(in crate::node) async fn changed_groups(&self, log: &Log, since: Option<GroupCursor>) -> Result<ChangedGroups> {
        self.catch_up_offsets().await?;
        let is_current = self.log_with_offsets(log.id()).is_some_and(|known| known.is_same(log));
        let Some(table) = self.offsets_table().filter(|table| table.log.is_open() && is_current) else {
            return Ok(ChangedGroups { changes: Vec::new(), is_complete: true, cursor: None });
        };
        let groups = &mut table.view.write().rows;
        let feed = groups.feeds.entry(log.id().clone()).or_default();
        let changed = since.and_then(|since| feed.since(since));
        let is_complete = changed.is_none();
        let names = changed.unwrap_or_else(|| groups.logs.get(log.id()).into_iter().flatten().collect());
        let position = |group: &String| groups.rows.get(group)?.get(log.id())?.in_log(log);
        let changes = names.into_iter().map(|group| (group.clone(), position(group))).collect();
        Ok(ChangedGroups { changes, is_complete, cursor: Some(feed.cursor()) })
    }

    /// Makes the next update of each of a partition's replicas list all groups.
    pub(in crate::node) fn resend_groups(&self, log: &Log) {
        if let Some(table) = self.offsets_table() {
            table.view.write().rows.feeds.remove(log.id());
        }
        log.note_commit();
    }

    /// The log that a partition's rows are about. Does not block.
    pub(in crate::node) fn log_with_offsets(&self, log: &LogId) -> Option<Log> {
        self.state.offsets.state.lock().log(log).cloned()
    }

    /// A partition's rows of the groups whose names start with `prefix`. Does not block.
    pub(in crate::node) fn committed_under(&self, prefix: &str, id: &LogId) -> Vec<Committed> {
        let state = self.state.offsets.state.lock();
        let Some(log) = state.log(id) else { return Vec::new() };
        state.with_groups(|groups| {
            let Some(names) = groups.logs.get(id) else { return Vec::new() };
            let names = names.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
            let names = names.take_while(|group| group.starts_with(prefix));
            names.filter_map(|group| groups.rows.get(group)?.get(id)?.in_log(log)).collect()
        })
    }

    /// Whether a replica has a change of its leader already.
    pub(in crate::node) fn has_copied(&self, log: &Log, (group, new): &GroupChange) -> bool {
        match (self.committed(group, log.id()), new) {
            (Some(old), Some(new)) => {
                // A stamp from before a truncation may name epochs that the log no longer has.
                !old.stamp.is_some_and(|stamp| log.has_changed_since(&stamp, false))
                    && (old.offset, old.leader_epoch, &old.metadata) == (new.offset, new.leader_epoch, &new.metadata)
            }
            (old, new) => old.is_none() && new.is_none(),
        }
    }

    /// Durably makes changes to one partition, whatever its role. A failure or a crash keeps a prefix of them.
    pub(in crate::node) async fn change_groups(&self, log: &Log, changes: Vec<GroupChange>) -> Result<()> {
        self.change_groups_with(log, changes, &|| Ok(Vec::new())).await
    }

    /// Like [`Drive::change_groups`], and calls `on_submit` for each batch.
    pub(in crate::node) async fn change_groups_with(
        &self,
        log: &Log,
        changes: Vec<GroupChange>,
        on_submit: OnSubmit<'_>,
    ) -> Result<()> {
        let mut rows = Vec::new();
        for (group, row) in changes {
            rows.push(self.position_row(&group, &(log.clone(), row), Author::Copy).await);
        }
        let partition = [(log.clone(), None)];
        for range in batch_ranges(&rows) {
            let append = boxed_send(self.append_offset_rows(&rows[range], &partition, on_submit));
            log.unless_offline(append).await.ok_or_else(|| self.offline())??;
        }
        Ok(())
    }
}
