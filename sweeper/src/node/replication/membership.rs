//! Passes a topic's [members](crate::node::members) from a leader to its replicas, among the consumer offsets.
//!
//! A leader sends each declared member that has no row as a row without an offset. A replica makes members of the groups
//! that it copies, and removes those whose rows its leader deletes. It does not declare them, so no removal echoes back
//! through the partitions that it leads.

use super::messages::{GroupOffset, OffsetChanges};
use super::{Replication, is_reserved_group};
use crate::node::drive::GroupChange;
use crate::node::error::Result;
use crate::node::members::{self, NO_OFFSET};
use std::collections::BTreeSet;
use strandline::Log;
use strandline::policy::LOST_OFFSETS;

impl Replication {
    /// Completes the offsets that were just read from a leader.
    pub(super) fn add_declared(&self, log: &Log, offsets: &mut OffsetChanges) {
        if offsets.has_only_links || (!offsets.is_complete && offsets.removed.is_empty()) {
            return;
        }
        let mut missing = BTreeSet::from_iter(members::declared(&self.host().policies(), &log.id().topic));
        for row in &offsets.changed {
            missing.remove(&row.group);
        }
        if !offsets.is_complete {
            missing.retain(|group| offsets.removed.contains(group));
        }
        offsets.removed.retain(|group| !missing.contains(group));
        for group in missing {
            offsets.changed.push(GroupOffset { group, offset: NO_OFFSET, leader_epoch: -1, metadata: String::new() });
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

    /// Removes the members whose rows these changes delete. One that has rows in other partitions is adopted again later.
    pub(super) async fn remove_deleted(&self, log: &Log, changes: &[GroupChange]) {
        for (group, row) in changes {
            if row.is_none()
                && members::contains(&self.host().policies(), &log.id().topic, group)
                && let Err(error) = self.host().remove_member(log, group).await
            {
                // A member too many only keeps records, so replication goes on.
                tracing::warn!(log = %log.id(), group, %error, "cannot remove a group that the leader has removed");
            }
        }
    }
}
