//! Handles requests about one log or segment, snapshots, the clock and upgrades.

use super::{AdminService, done, topic};
use crate::error::{Exit, OpsError};
use crate::text::instant;
use crate::wire::{Done, Repaired, SnapshotTaken};
use strandline::id::{RangeNumber, SegmentId};
use strandline::layout::candidate_ids;
use strandline::{AuditEvent, Audited, FORMAT, LogId, Offset};

impl AdminService {
    /// Parses a topic name and a partition number.
    pub(super) fn log_id(name: &str, range: u32) -> Result<LogId, OpsError> {
        let refused =
            || OpsError::new(Exit::Usage, "bad_range", format!("invalid range {range}: the maximum is 2147483647"));
        Ok(LogId { topic: topic(name)?, partition: RangeNumber::new(range).ok_or_else(refused)? })
    }

    pub(super) fn no_such_log(id: &LogId) -> OpsError {
        OpsError::new(Exit::Refused, "no_such_log", format!("no log {id}: run `strandline ls` to list topics"))
    }

    /// Fails for a partition whose drive is offline, since not even its offsets are known.
    pub(super) fn log(&self, topic: &str, range: u32) -> Result<strandline::Log, OpsError> {
        let id = AdminService::log_id(topic, range)?;
        let log = strandline::pending::block_on(self.node().find(&id.topic, id.partition))?
            .ok_or_else(|| AdminService::no_such_log(&id))?;
        if !log.is_available() {
            let message = format!("the drive of partition {id} is offline: run `strandline drive list`");
            return Err(OpsError::new(Exit::Failed, "drive_offline", message));
        }
        Ok(log)
    }

    pub(super) fn trim(&self, topic: &str, range: Option<u32>, before: u64, actor: &str) -> Result<Done, OpsError> {
        let partitions = self.node().catalog()?.get(&super::topic(topic)?).map_or(0, |entry| entry.partitions.len());
        // An offset is meaningful in only one partition.
        if range.is_none() && partitions > 1 {
            let message =
                format!("topic {topic} has {partitions} partitions: choose one with --partition, or `range` over HTTP");
            return Err(OpsError::new(Exit::Usage, "bad_range", message));
        }
        let log = self.log(topic, range.unwrap_or(0))?;
        let Audited { done: start, unaudited } = self.node().trim(&log, Offset(before), false, actor)?;
        Ok(done(format!("log {} now starts at offset {start}", log.id()), unaudited))
    }

    pub(super) fn restamp(&self, name: &str, actor: &str) -> Result<Done, OpsError> {
        let segment = segment(name)?;
        let restamped = match &self.sweeper {
            Some(sweeper) => sweeper.restamp_seal(&segment, actor)?,
            None => self.store.restamp_seal(&segment, actor)?,
        };
        let (before, now) = (instant(restamped.before_ms), instant(restamped.sealed_at_ms));
        let message = format!("changed the seal time of segment {name} from {before} to {now}");
        Ok(done(message, restamped.unaudited))
    }

    pub(super) fn repair(&self, name: &str, actor: &str) -> Result<Repaired, OpsError> {
        let segment = segment(name)?;
        let store = if self.is_pinned_to_drive { self.store.clone() } else { self.on_drive_of(&segment.log)?.store };
        let published = strandline_sweeper::tiering::published_predecessor(&store, &segment);
        let Audited { done, unaudited } = store.repair_segment(&segment, published, actor)?;
        // While other segments of the offsets are corrupt, this fails, and they stay unknown.
        _ = self.node().hold_queues();
        Ok(Repaired::new(name, done, unaudited.map(|error| error.to_string())))
    }

    pub(super) fn take_snapshot(&self, name: &str, actor: &str) -> Result<SnapshotTaken, OpsError> {
        let Audited { done, unaudited } = match self.is_pinned_to_drive {
            true => self.node.snapshot_drives(std::slice::from_ref(self.node.home()), name, actor).swap_remove(0),
            false => self.node.snapshot(name, actor),
        }?;
        Ok(SnapshotTaken::new(done, unaudited.map(|error| error.to_string())))
    }

    pub(super) fn confirm_clock(&self, actor: &str) -> Result<Done, OpsError> {
        let now_ms = self.store.now().wall_ms;
        let confirm_one = move |drive: &strandline_sweeper::node::Drive| {
            match drive.sweeper() {
                Some(sweeper) => sweeper.confirm_time(),
                None => drive.store().confirm_time(),
            }
            // Persist the confirmed time for the next open.
            Ok(drive.store().keep_sure_time(now_ms)?)
        };
        let confirm = || self.node().on_each_drive(confirm_one).into_iter().collect::<Result<(), _>>();
        let Audited { unaudited, .. } =
            self.store.audited(actor, confirm, |_, base| AuditEvent::ClockConfirmed.record(base))?;
        Ok(done(format!("clock confirmed at {}: age-based expiry resumes", instant(now_ms)), unaudited))
    }

    pub(super) fn reset_replica(&self, topic: &str, partition: u32, actor: &str) -> Result<Done, OpsError> {
        let log = self.log(topic, partition)?;
        let Audited { unaudited, .. } = self.node().reset_replica(&log, actor)?;
        Ok(done(format!("replica {} is empty, and copies its leader from the start", log.id()), unaudited))
    }

    pub(super) fn accept_loss(&self, topic: &str, partition: u32, actor: &str) -> Result<Done, OpsError> {
        let log = self.log(topic, partition)?;
        let Audited { unaudited, .. } = self.node().accept_loss(&log, actor)?;
        Ok(done(format!("this copy of {} can lead", log.id()), unaudited))
    }

    pub(super) fn format_status(&self) -> Done {
        let mut message = format!("the store is current: it has format {FORMAT}");
        let drives = self.node.all_drives();
        if let Some(format) = drives.iter().filter_map(|drive| drive.store().report().migrated_from).min() {
            message += &format!(", and was migrated from format {format} when it was opened");
        }
        done(message, None)
    }
}

/// Parses a segment directory name.
pub(crate) fn segment(name: &str) -> Result<SegmentId, OpsError> {
    candidate_ids(name.as_bytes()).into_iter().next().ok_or_else(|| {
        let message = format!("invalid segment name {name:?}: use a name from `strandline ls TOPIC`");
        OpsError::new(Exit::Usage, "bad_segment", message)
    })
}
