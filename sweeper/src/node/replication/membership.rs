//! Passes a topic's [members](crate::node::members) from a leader to its replicas, among the consumer offsets.
//!
//! A leader sends each declared member that has no row as a row without an offset. A replica makes members of the groups
//! that it copies. It does not declare them, so no removal echoes back through the partitions that it leads.
//!
//! A replica removes a member only if its leader has known that group. A new leader may never have learned of it.

use super::messages::{GroupOffset, OffsetChanges};
use super::{Replication, is_reserved_group, versions};
use crate::node::drive::{Drive, GroupChange};
use crate::node::error::Result;
use crate::node::members::{self, NO_OFFSET};
use std::collections::BTreeSet;
use strandline::Log;
use strandline::policy::LOST_OFFSETS;

/// What a row without an offset has as its `leader_epoch`: the epoch of the last leader that has listed it.
fn listing_epoch(log: &Log) -> i32 {
    log.stored_role().map_or(0, |role| (role.epoch & i32::MAX as u64) as i32)
}

/// The groups that a leader has removed, among those whose rows are `due` for deletion in a replica.
pub(super) fn removed_groups(drive: &Drive, log: &Log, leaders: &OffsetChanges, due: &[GroupChange]) -> Vec<String> {
    let had_commits = || {
        let own = versions::history(drive, log).latest();
        own.zip(versions::history_in(leaders)).is_some_and(|(own, history)| history.includes(own))
    };
    let mut removed = Vec::new();
    for (group, _) in due.iter().filter(|(group, new)| new.is_none() && !is_reserved_group(group)) {
        let was_known = match drive.committed(group, log.id()) {
            _ if leaders.removed.contains(group) => true,
            Some(row) if row.offset < 0 => row.leader_epoch == listing_epoch(log),
            _ => had_commits(),
        };
        if was_known {
            removed.push(group.clone());
        }
    }
    removed
}

impl Replication {
    /// Completes the offsets that were just read from a leader.
    pub(super) fn add_declared(&self, log: &Log, offsets: &mut OffsetChanges) {
        if offsets.has_only_links || (!offsets.is_complete && offsets.removed.is_empty()) {
            return;
        }
        let mut missing = BTreeSet::from_iter(members::declared(&self.host().policies(), &log.id().topic));
        let leader_epoch = listing_epoch(log);
        for row in &mut offsets.changed {
            missing.remove(&row.group);
            if row.offset < 0 && members::contains(&self.host().policies(), &log.id().topic, &row.group) {
                row.leader_epoch = leader_epoch;
            }
        }
        if !offsets.is_complete {
            missing.retain(|group| offsets.removed.contains(group));
        }
        offsets.removed.retain(|group| !missing.contains(group));
        for group in missing {
            offsets.changed.push(GroupOffset { group, offset: NO_OFFSET, leader_epoch, metadata: String::new() });
        }
    }

    /// Makes members of the groups that have these rows in a replica.
    pub(super) async fn adopt_copied(&self, log: &Log, rows: &[GroupChange]) -> Result<()> {
        if rows.is_empty() || !members::follow_commits(&self.host().policies(), &log.id().topic) {
            return Ok(());
        }
        let mut groups = Vec::new();
        for (group, row) in rows {
            if row.is_some() && !is_reserved_group(group) && group != LOST_OFFSETS {
                groups.push(group.clone());
            }
        }
        self.host().add_members(log, groups).await
    }

    /// Removes members. One that has rows in other partitions is adopted again later.
    pub(super) async fn remove_members(&self, log: &Log, groups: &[String]) {
        for group in groups {
            if members::contains(&self.host().policies(), &log.id().topic, group)
                && let Err(error) = self.host().remove_member(log, group).await
            {
                // A member too many only keeps records, so replication goes on.
                tracing::warn!(log = %log.id(), group, %error, "cannot remove a group that the leader has removed");
            }
        }
    }
}
