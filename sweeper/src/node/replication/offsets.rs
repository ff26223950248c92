//! Stores a leader's consumer offsets and links on a replica, in an order of which a crash may keep any prefix.

use super::messages::{GroupOffset, OffsetChanges};
use super::{Replication, is_reserved_group, links, membership, versions};
use crate::node::drive::{Committed, Drive, GroupChange};
use crate::node::error::Result;
use crate::node::members::{NO_OFFSET, OWN_NO_OFFSET};
use std::collections::HashSet;
use strandline::{Log, outlined};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Order {
    /// A released link must never look missing.
    LastReleased,
    /// The latest goes first, so that no write stays without one that it follows.
    RemovedLink(std::cmp::Reverse<u64>),
    PendingLink(u64),
    /// From here on, changes follow the records.
    Commit,
    /// A decided link has applied its commits.
    DecidedLink(u64),
    /// It must not claim a commit that the copy lacks.
    History,
}

/// The part that precedes the update's records.
pub(super) async fn store_links(replication: &Replication, log: &Log, changes: &OffsetChanges) -> Result<()> {
    store(replication, log, changes, |order| order < Order::Commit).await
}

/// The part that follows them.
pub(super) async fn store_commits(replication: &Replication, log: &Log, changes: &OffsetChanges) -> Result<()> {
    store(replication, log, changes, |order| order >= Order::Commit).await
}

async fn store(replication: &Replication, log: &Log, changes: &OffsetChanges, is_due: fn(Order) -> bool) -> Result<()> {
    let drive = replication.drive_of(log.id())?;
    drive.catch_up_offsets().await?;
    let mut all = Vec::from_iter(changes.removed.iter().map(|group| (group.clone(), None)));
    if changes.is_complete {
        let kept = HashSet::<&String>::from_iter(changes.changed.iter().map(|row| &row.group));
        let own = drive.changed_groups(log, None).await?.changes;
        for (group, row) in own {
            if !kept.contains(&group) && row.is_none_or(|row| row.offset != OWN_NO_OFFSET) {
                all.push((group, None));
            }
        }
    }
    for GroupOffset { group, offset, leader_epoch, metadata } in &changes.changed {
        let mut row = Committed::new(NO_OFFSET.max(*offset));
        row.leader_epoch = *leader_epoch;
        row.metadata.clone_from(metadata);
        all.push((group.clone(), Some(row)));
    }
    all.retain(|(group, _)| group != versions::CONFIRMED);
    let mut due = Vec::new();
    for change in all {
        let order = order_of(&drive, log, &change);
        if is_due(order) && !drive.has_copied(log, &change) {
            due.push((order, change));
        }
    }
    outlined::sort_by_key(&mut due, |(order, _)| *order);
    let due = Vec::from_iter(due.into_iter().map(|(_, change)| change));
    let removed = membership::removed_groups(&drive, log, changes, &due);
    for (group, _) in due.iter().filter(|(group, row)| row.is_none() && !is_reserved_group(group)) {
        // Otherwise the leader may only lack a first commit that was never acknowledged.
        if changes.removed.contains(group) {
            replication.host().note_deletion(log, group);
        }
    }
    // Members go before their rows, or a crash would leave one that no update removes.
    replication.remove_members(log, &removed).await;
    drive.change_groups(log, due.clone()).await?;
    // The background work may have adopted a group again just before its row went.
    replication.remove_members(log, &removed).await;
    if let Err(error) = replication.adopt_copied(log, &due).await {
        tracing::debug!(%error, log = %log.id(), "a group that was copied becomes a member later");
    }
    Ok(())
}

fn order_of(drive: &Drive, log: &Log, (group, row): &GroupChange) -> Order {
    if !is_reserved_group(group) {
        return Order::Commit;
    }
    if group == versions::HISTORY {
        return Order::History;
    }
    let Some(row) = row else {
        let old = drive.committed(group, log.id()).as_ref().and_then(links::decode);
        // The leader may have back, as pending, a link that this copy had released.
        return old.map_or(Order::PendingLink(u64::MAX), |link| Order::RemovedLink(std::cmp::Reverse(link.sequence)));
    };
    match links::decode(row) {
        Some(link) if link.decided => Order::DecidedLink(link.sequence),
        Some(link) => Order::PendingLink(link.sequence),
        None if row.metadata.parse().is_ok_and(|new: u64| new < links::last_released(drive, log.id())) => {
            Order::PendingLink(u64::MAX)
        }
        None => Order::LastReleased,
    }
}
