//! Lists and changes the drives, and runs calls on them.

use super::Node;
use crate::node::controller::copy_logs;
use crate::node::drive::Drive;
use crate::node::error::Result;
use crate::passes::series::{self, Publisher, Pulse};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline::{Audited, LogId, Rotated, Snapshot, SnapshotError, Stage, Store};

/// Whether a drive serves its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DriveStatus {
    /// It serves reads and appends.
    Online,
    /// It serves its partitions, but gets no new ones.
    Cordoned,
    /// It serves reads, and rejects appends.
    Full,
    /// It is missing, failing or hung, and is reopened when that ends.
    Offline,
}

/// One drive of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DriveInfo {
    /// Its permanent number.
    pub number: usize,
    /// Its data directory.
    pub path: PathBuf,
    /// Whether it serves its partitions.
    pub status: DriveStatus,
    /// Why it is offline.
    pub cause: Option<String>,
    /// The count of its partitions.
    pub partitions: usize,
    /// How many of those it lacks, as after a restore.
    pub missing_partitions: usize,
    /// The size of its file system at the last measurement, or 0.
    pub total_bytes: u64,
    /// The free space of its file system at that measurement.
    pub free_bytes: u64,
    /// Payload appended since the node was opened.
    pub appended_bytes: u64,
    /// How often it has recovered from a failure since then.
    pub recoveries: u64,
    /// Its own URL in the bucket, from which it can be restored.
    pub remote_url: Option<String>,
}

impl Node {
    /// The drives that are not retired. Does not block.
    #[must_use]
    pub fn drives(&self) -> Vec<DriveInfo> {
        self.controller.drives().iter().map(|drive| self.drive_info(drive)).collect()
    }

    fn drive_info(&self, drive: &Drive) -> DriveInfo {
        let store = &drive.store;
        let pressure = store.pressure();
        let cause = drive.failure();
        DriveInfo {
            number: drive.number,
            path: store.config().root.to_string_lossy().into_owned().into(),
            status: match cause {
                Some(_) => DriveStatus::Offline,
                None if pressure.stage == Stage::Hard => DriveStatus::Full,
                None if self.controller.is_cordoned(drive) => DriveStatus::Cordoned,
                None => DriveStatus::Online,
            },
            cause,
            partitions: self.controller.count_on(drive),
            missing_partitions: self.controller.count_missing(drive),
            total_bytes: pressure.total,
            free_bytes: pressure.free,
            appended_bytes: store.counters().bytes,
            recoveries: drive.opens().1,
            remote_url: store.config().bucket().map(|bucket| bucket.url().to_owned()),
        }
    }

    /// Adds a drive, and returns its number. The node's existing store becomes drive 0, and nothing is copied.
    ///
    /// The directory is new or empty, or holds an offline drive of this node that was restored, rolled back or moved
    /// there. Handles of such a drive's partitions have to be opened again.
    pub fn add_drive(&self, path: &Path, actor: &str) -> Result<Audited<usize>> {
        self.controller.add_drive(&self.home, path, false, actor)
    }

    /// Sets whether a drive is kept from getting new partitions.
    pub fn cordon_drive(&self, number: usize, is_cordoned: bool, actor: &str) -> Result<Audited<()>> {
        let event = if is_cordoned { "drive_cordoned" } else { "drive_uncordoned" };
        self.controller
            .change_drive(&self.home, event, number, actor, |session, drive| session.cordon(&drive, is_cordoned))
    }

    /// Cordons a drive and moves its partitions to the others, with their offsets, seal times, keys and objects. Returns
    /// their count, or fails after the rest if some are missing or have failed. The node must not be started, and
    /// nothing may append. Repeat the call after an interruption.
    pub fn drain_drive(&self, number: usize, actor: &str) -> Result<Audited<usize>> {
        self.controller.change_drive(&self.home, "drive_drained", number, actor, |session, drive| session.drain(&drive))
    }

    /// Removes a drive that has no partitions. With `discards`, it may have some if it is offline or they have all
    /// failed: they lose their records and offsets, and start empty on other drives. That needs no majority.
    pub fn retire_drive(&self, number: usize, discards: bool, actor: &str) -> Result<Audited<()>> {
        self.controller
            .change_drive(&self.home, "drive_retired", number, actor, |session, drive| session.retire(drive, discards))
    }

    /// Accepts the loss of the partitions that a restored drive lacks, creates them empty and returns their count. It
    /// also deletes the drive's logs of deleted topics.
    pub fn recreate_partitions(&self, number: usize, actor: &str) -> Result<Audited<usize>> {
        self.controller
            .change_drive(&self.home, "partitions_recreated", number, actor, |session, drive| session.recreate(&drive))
    }

    /// Takes a [snapshot](strandline::Store::snapshot) in which every topic is whole. Several drives take one each,
    /// and this returns that of the first, or the first error.
    pub fn snapshot(&self, name: &str, actor: &str) -> std::result::Result<Audited<Snapshot>, SnapshotError> {
        let all = self.snapshot_drives(&self.all_drives(), name, actor);
        all.into_iter().collect::<std::result::Result<Vec<_>, _>>().map(|mut all| all.swap_remove(0))
    }

    /// [Rotates the keys](strandline::Store::rotate_keys) of every drive. If one is offline this fails after the others,
    /// and that drive rotates when it returns.
    pub fn rotate_keys(&self, actor: &str) -> Result<Audited<Rotated>> {
        let actor = actor.to_owned();
        let results = self.on_each_drive(move |drive| Ok(drive.store.rotate_keys(&actor)?));
        let mut all = results.into_iter().collect::<Result<Vec<_>>>()?;
        all[0].done.keys = all.iter().map(|rotated| rotated.done.keys).sum();
        Ok(all.swap_remove(0))
    }

    /// Runs a call on every drive, and fails only if it fails on all. The others report their own problems.
    pub(super) fn try_each(&self, call: fn(&Drive) -> Result<()>) -> Result<()> {
        self.on_each_drive(call).into_iter().reduce(Result::or).unwrap_or(Ok(()))
    }
}

impl Node {
    /// All drives, online or not, in the order of [`Node::drives`].
    pub fn all_drives(&self) -> Arc<[Drive]> {
        self.controller.drives()
    }

    /// The node's ID, which stays the same when drives are added, retired or restored.
    pub fn id(&self) -> strandline::id::StoreId {
        self.controller.id()
    }

    /// Like [`Node::add_drive`], but discards newer records, in the bucket or on the drive, instead of refusing.
    pub fn add_drive_discarding(&self, path: &Path, actor: &str) -> Result<Audited<usize>> {
        self.controller.add_drive(&self.home, path, true, actor)
    }

    /// The drive that this handle was opened on.
    pub fn home(&self) -> &Drive {
        &self.home
    }

    /// A handle whose [store](Node::store) and audit log are those of this drive.
    #[must_use]
    pub fn on(&self, drive: &Drive) -> Node {
        Node { sweeper: drive.sweeper(), home: drive.clone(), ..self.clone() }
    }

    /// This handle's drive or, if it has failed, one that works.
    pub fn lead(&self) -> Drive {
        self.controller.lead(&self.home)
    }

    /// The drive of a partition.
    pub fn drive_of(&self, log: &LogId) -> Result<Drive> {
        self.controller.drive_of(log)
    }

    /// Runs a blocking call on each drive in turn. It fails on one that is or goes offline.
    pub fn on_each_drive<T: Send + 'static>(
        &self,
        call: impl Fn(&Drive) -> Result<T> + Clone + Send + 'static,
    ) -> Vec<Result<T>> {
        self.controller.drives().iter().map(|drive| drive.call(call.clone())).collect()
    }

    /// Takes a snapshot of each of these drives. They have the same topics and the same atomic writes.
    pub fn snapshot_drives(
        &self,
        drives: &[Drive],
        name: &str,
        actor: &str,
    ) -> Vec<std::result::Result<Audited<Snapshot>, SnapshotError>> {
        self.controller.snapshot(drives, name, actor)
    }

    /// Copies partitions from another store into this one. Neither may be started.
    pub fn import(&self, source: &Node, logs: &[LogId]) -> Result<()> {
        copy_logs(&source.home, &self.home, logs)
    }

    /// Like [`Pulse::start`], for the totals of all drives. `bytes_out` is the application's total of bytes sent to
    /// consumers.
    pub fn pulse(
        &self,
        every: std::time::Duration,
        bytes_out: impl Fn() -> Option<u64> + Send + 'static,
    ) -> std::io::Result<Pulse> {
        let stores = |store: &Arc<Store>| {
            Node::attach(store.clone(), None).all_drives().iter().map(|drive| drive.store.clone()).collect()
        };
        Pulse::start_summing(self.store(), stores, every, bytes_out)
    }

    /// Sends the totals of all stores and sweepers to the current recorder, and the series of each drive.
    pub fn publish_drives(&self, publisher: &mut Publisher) {
        let drives = Vec::from_iter(self.all_drives().iter().map(|drive| (drive.store.clone(), drive.sweeper())));
        publisher.publish_all(drives.iter().map(|(store, sweeper)| (&**store, sweeper.as_deref())), self.inventory());
        for drive in self.drives() {
            for (series, value) in [
                (series::DRIVE_ONLINE, u64::from(drive.status != DriveStatus::Offline)),
                (series::DRIVE_PARTITIONS, drive.partitions as u64),
                (series::DRIVE_FREE, drive.free_bytes),
                (series::DRIVE_SIZE, drive.total_bytes),
                (series::DRIVE_APPENDED, drive.appended_bytes),
                (series::DRIVE_RECOVERIES, drive.recoveries),
            ] {
                series.set(value, &[&drive.number.to_string()]);
            }
        }
    }
}
