//! Reads the update of one partition for one replica.

use super::messages::{GroupOffset, OffsetChanges};
use super::partition::{assign_floor, assign_id, check_whole};
use super::rules::ages;
use super::rules::copy::LeaderState;
use super::term::Offer;
use super::{Replication, Term, is_reserved_group, unless_offline, versions};
use crate::node::drive::{Drive, GroupCursor};
use crate::node::error::{Reason, Result};
use std::pin::pin;
use std::sync::Arc;
use strandline::format::provenance::Provenance;
use strandline::{Log, Offset, ReplicaPosition, ReplicaUpdate, SealAge};

pub(super) struct Read {
    pub term: Arc<Term>,
    pub offer: Offer,
    pub position: ReplicaPosition,
    pub is_verified: bool,
    /// Whether the replica has no space for records.
    pub is_paused: bool,
    pub bytes: usize,
    /// The leader's time. Without it, the update has no ages.
    pub now_ms: Option<u64>,
    /// The log's drive, if the replica lacks changes to the offsets, and which of them it has.
    pub drive: Option<Result<Drive>>,
    pub cursor: Option<GroupCursor>,
}

pub(super) struct Contents {
    pub records: ReplicaUpdate,
    pub leader: LeaderState,
    pub offsets: Option<OffsetChanges>,
    pub cursor: Option<GroupCursor>,
    pub ages: Vec<SealAge>,
}

/// The wall time of a log's drive, unless its clock is in doubt.
pub(super) fn trusted_time_ms(replication: &Replication, log: &Log) -> Option<u64> {
    let store = replication.drive_of(log.id()).ok()?.store;
    let now = store.now();
    store.clock().believes(now).then_some(now.wall_ms)
}

impl Read {
    pub(crate) async fn run(mut self) -> Result<Contents> {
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
            Box::pin(assign_floor(log)).await?;
        }
        let end = self.offer.progress.end;
        let limit = if self.is_paused { end.min(self.position.end) } else { end };
        let (mut records, mut provenance) = self.fetch(limit).await?;
        let mut ages = Vec::new();
        if let Some(now_ms) = self.now_ms
            && self.needs_ages(&records, now_ms)
        {
            let all = self.seal_ages(now_ms).await?;
            let from = self.position.end.max(records.leader_start());
            let update_end = ages::update_end(&all, from..records.end());
            if update_end < records.end() {
                (records, provenance) = Box::pin(self.fetch(update_end)).await?;
            }
            if records.matched().is_some() {
                ages = ages::to_send(&all, from..records.end(), !self.is_verified);
            }
        }
        let leader = LeaderState {
            end: log.latest().0,
            watermark: self.offer.watermark.0,
            prior_epoch: log.epoch_before(records.first()),
            id: provenance.id,
            tombstone_floor: provenance.tombstone_floor.0,
            is_in_sync: self.offer.is_in_sync,
        };
        let Some(drive) = drive.filter(|_| records.matched().is_some()) else {
            return Ok(Contents { records, leader, offsets: None, cursor: None, ages });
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
        Ok(Contents { records, leader, offsets: Some(offsets), cursor: changed.cursor, ages })
    }

    async fn fetch(&self, limit: Offset) -> Result<(ReplicaUpdate, Provenance)> {
        let log = &self.term.log;
        // The floor must cover each tombstone that the records lack, and none whose value they still have.
        loop {
            let floor = log.provenance().tombstone_floor;
            let records = log.try_update(self.position, self.bytes, limit, self.is_verified).await?;
            let provenance = log.provenance();
            check_whole(log)?;
            if provenance.tombstone_floor == floor {
                return Ok((records, provenance));
            }
        }
    }

    /// A replica that keeps up seals its segments in time by itself.
    fn needs_ages(&self, records: &ReplicaUpdate, now_ms: u64) -> bool {
        let is_late = records.first_store_time_ms().is_some_and(|time_ms| ages::is_late(time_ms, now_ms));
        let has_records = records.end() > records.leader_start();
        records.matched().is_some() && has_records && (is_late || !self.is_verified)
    }

    async fn seal_ages(&self, now_ms: u64) -> Result<Vec<SealAge>> {
        let info = self.term.log.inspect().await?;
        let mut ages = Vec::new();
        for segment in &info.segments {
            // A time of 0 means unknown.
            if let Some(sealed_at_ms @ 1..) = segment.sealed_at_ms
                && segment.end > info.bounds.start
            {
                ages.push(SealAge { end: segment.end, age_ms: now_ms.saturating_sub(sealed_at_ms) });
            }
        }
        Ok(ages)
    }
}
