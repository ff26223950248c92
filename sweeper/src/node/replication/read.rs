//! Reads the update of one partition for one replica.

use super::messages::{GroupOffset, OffsetChanges};
use super::partition::{assign_id, check_whole};
use super::rules::copy::LeaderState;
use super::term::Offer;
use super::{Term, is_reserved_group, unless_offline, versions};
use crate::node::drive::{Drive, GroupCursor};
use crate::node::error::{Reason, Result};
use std::pin::pin;
use std::sync::Arc;
use strandline::{ReplicaPosition, ReplicaUpdate};

pub(super) struct Read {
    pub term: Arc<Term>,
    pub offer: Offer,
    pub position: ReplicaPosition,
    pub is_verified: bool,
    /// Whether the replica has no space for records.
    pub is_paused: bool,
    pub bytes: usize,
    /// The log's drive, if the replica lacks changes to the offsets, and which of them it has.
    pub drive: Option<Result<Drive>>,
    pub cursor: Option<GroupCursor>,
}

pub(super) struct Contents {
    pub records: ReplicaUpdate,
    pub leader: LeaderState,
    pub offsets: Option<OffsetChanges>,
    pub cursor: Option<GroupCursor>,
}

impl Read {
    pub async fn run(mut self) -> Result<Contents> {
        // The end of a log whose drive is offline may be outdated.
        if !self.term.log.has_current_bounds() {
            return Err(Reason::DriveOffline.because("its drive is offline"));
        }
        let drive = self.drive.take().transpose()?;
        unless_offline(&self.term.log, pin!(self.contents(drive))).await
    }

    async fn contents(&self, drive: Option<Drive>) -> Result<Contents> {
        let log = &self.term.log;
        if !self.is_verified {
            Box::pin(assign_id(log, self.term.epoch, false)).await?;
        }
        let end = self.offer.progress.end;
        let limit = if self.is_paused { end.min(self.position.end) } else { end };
        // The floor must cover each tombstone that the records lack, and none whose value they still have.
        let (records, provenance) = loop {
            let floor = log.provenance().tombstone_floor;
            let records = log.fetch_update(self.position, self.bytes, limit, self.is_verified).await?;
            let provenance = log.provenance();
            check_whole(log)?;
            if provenance.tombstone_floor == floor {
                break (records, provenance);
            }
        };
        let leader = LeaderState {
            end: log.latest().0,
            watermark: self.offer.watermark.0,
            prior_epoch: log.epoch_before(records.first()),
            id: provenance.id,
            tombstone_floor: provenance.tombstone_floor.0,
            is_in_sync: self.offer.is_in_sync,
        };
        let Some(drive) = drive.filter(|_| records.matched().is_some()) else {
            return Ok(Contents { records, leader, offsets: None, cursor: None });
        };
        // The replica drops the groups that were lost, so it gets the hold with them. The loss may be recorded, or
        // replaced by its rows, while the groups are read.
        let hold = drive.pending_hold(log);
        let mut changed = Box::pin(drive.changed_groups(log, self.cursor)).await?;
        if let Some(hold) = hold.or_else(|| drive.pending_hold(log)) {
            changed.changes.retain(|(group, _)| *group != hold.0);
            changed.changes.push(hold);
        }
        // Send the consumer offsets only once the replica will have the records below them.
        let mut rows = changed.changes.iter().filter_map(|(_, row)| row.as_ref());
        let has_only_links = records.end() < end && rows.any(|row| row.offset > records.end().0 as i64);
        let mut offsets =
            OffsetChanges { is_complete: changed.is_complete, has_only_links, ..OffsetChanges::default() };
        for (group, row) in changed.changes {
            match row {
                _ if group == versions::CONFIRMED => {}
                _ if has_only_links && !is_reserved_group(&group) => {}
                Some(row) => offsets.changed.push(GroupOffset {
                    group,
                    offset: row.offset,
                    leader_epoch: row.leader_epoch,
                    metadata: row.metadata,
                }),
                None => offsets.removed.push(group),
            }
        }
        Ok(Contents { records, leader, offsets: Some(offsets), cursor: changed.cursor })
    }
}
