//! Copies the consumer offsets of one partition from its leader to a replica.

use super::{Author, Committed};
use crate::node::drive::Drive;
use crate::node::error::Result;
use crate::sync::lock;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use strandline::Log;
use strandline::outlined;

#[doc(hidden)]
impl Drive {
    /// The position of each group in one log, with every commit that is durable.
    pub async fn offsets_of(&self, log: &Log) -> Result<BTreeMap<String, Committed>> {
        if !self.has_offsets() {
            self.call_in_order(Drive::require_offsets).await?;
        }
        self.check_offsets_final()?;
        let Some(table) = self.offsets_table().filter(|table| table.log.is_open()) else { return Ok(BTreeMap::new()) };
        table.catch_up().await?;
        let is_current = lock(&self.state.offsets.state).log(log.id()).is_some_and(|known| known.is_same(log));
        let groups = &lock(&table.view).rows;
        let position = |group: &String| Some((group.clone(), groups.rows.get(group)?.get(log.id())?.in_log(log)?));
        Ok(groups.logs.get(log.id()).filter(|_| is_current).into_iter().flatten().filter_map(position).collect())
    }

    /// Durably makes a replica's positions equal to these.
    pub async fn replace_offsets(&self, log: &Log, mut new: BTreeMap<String, Committed>) -> Result<()> {
        let old = self.offsets_of(log).await?;
        let groups: BTreeSet<_> = outlined::collect(old.keys().chain(new.keys()).cloned());
        let content = |row: &Committed| (row.offset, row.leader_epoch, row.metadata.clone());
        let changes = Vec::from_iter(groups.into_iter().filter_map(|group| {
            let position = new.remove(&group);
            // A stamp from before a truncation may name epochs that the log no longer has.
            let is_outdated =
                old.get(&group).and_then(|row| row.stamp).is_some_and(|stamp| log.has_changed_since(&stamp, false));
            (is_outdated || old.get(&group).map(content) != position.as_ref().map(content))
                .then(|| (group, [(log.clone(), position)]))
        }));
        let commits = Vec::from_iter(changes.iter().map(|(group, change)| self.commit(group, change, Author::Copy)));
        join_all(commits).await.into_iter().collect()
    }
}
