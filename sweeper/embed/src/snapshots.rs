//! Takes and lists the snapshots of all drives.

use crate::policies::ACTOR;
use crate::{Error, Result, Strandline};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use strandline::{LogId, OperationError, Snapshot, SnapshotError};
use strandline_sweeper::backups::{SnapshotDirectory, list_snapshots};
use strandline_sweeper::node::Drive;

/// The result of [`Strandline::snapshot`].
#[derive(Debug, Default)]
#[must_use = "a snapshot can lack drives or records: check `is_complete`"]
#[non_exhaustive]
pub struct SnapshotReport {
    /// The snapshot's directory on each drive that took it, by drive number.
    pub directories: BTreeMap<usize, PathBuf>,
    /// Why each of the other drives did not take it.
    pub failed_drives: BTreeMap<usize, Error>,
    /// The partitions that those directories lack, wholly or in part.
    pub partial: Vec<PartialCopy>,
}

/// A partition whose records are not all in a snapshot.
#[derive(Debug)]
#[non_exhaustive]
pub struct PartialCopy {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The offset at which the copy ends, or `None` if the partition was left out.
    pub end: Option<u64>,
    /// Why records are missing.
    pub cause: Error,
}

/// One drive's part of a snapshot, as [`Strandline::snapshots`] lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotInfo {
    /// The snapshot's name.
    pub name: String,
    /// The drive's number.
    pub drive: usize,
    /// The directory. Remove it to delete this part.
    pub path: PathBuf,
    /// When it was finished. `None` if it is being taken or was interrupted, and so cannot be restored.
    pub taken_at: Option<SystemTime>,
    /// The space that deleting it would free now.
    pub held_bytes: u64,
}

impl SnapshotReport {
    /// Whether the snapshot has every drive, and every partition in full.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.failed_drives.is_empty() && self.partial.is_empty()
    }

    fn add(&mut self, drive: &Drive, taken: Snapshot) {
        self.directories.insert(drive.number(), drive.store().config().root.join(taken.path));
        for (log, cause) in taken.left_out {
            self.partial.push(PartialCopy::new(&log, None, cause));
        }
        for (log, end, cause) in taken.cut_short {
            self.partial.push(PartialCopy::new(&log, Some(end.0), cause));
        }
    }
}

impl PartialCopy {
    fn new(log: &LogId, end: Option<u64>, cause: OperationError) -> PartialCopy {
        let topic = String::from_utf8_lossy(log.topic.as_bytes()).into_owned();
        PartialCopy { topic, partition: log.partition.get(), end, cause: cause.into() }
    }
}

impl Strandline {
    /// Seals the active segments, and hard-links all segments into `snapshots/NAME` on every drive. Each partition is
    /// captured at its own time, but an atomic write is in all of its partitions or in none. For that, atomic writes
    /// and changes to topics pause at the end. Each drive records it in its audit log.
    ///
    /// If a drive is offline or fails, the others still take the snapshot, and the report is not
    /// [complete](SnapshotReport::is_complete). Retry with a new name, since parts from different calls do not match.
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// store.log("events", 0)?.append("hello")?;
    /// assert!(store.snapshot("monday")?.is_complete());
    ///
    /// // A snapshot keeps expired segments on disk until its directories are removed.
    /// for part in store.snapshots()? {
    ///     if part.name == "monday" {
    ///         std::fs::remove_dir_all(part.path)?;
    ///     }
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if no drive took the snapshot. [`Invalid`](crate::ErrorKind::Invalid) for a name that is in use, starts
    /// with a dot, or is not 1 to 64 letters, digits, dots, dashes and underscores. [`Full`](crate::ErrorKind::Full)
    /// if the snapshot's manifest does not fit.
    pub fn snapshot(&self, name: &str) -> Result<SnapshotReport> {
        let services = self.services()?;
        let drives = services.node.all_drives();
        let mut report = SnapshotReport::default();
        for (drive, result) in drives.iter().zip(services.node.snapshot_drives(&drives, name, ACTOR)) {
            match result {
                Ok(taken) => report.add(drive, taken.done),
                Err(error) => _ = report.failed_drives.insert(drive.number(), snapshot_error(drive, error)),
            }
        }
        if report.directories.is_empty() {
            // An offline drive must not hide an error that a retry would meet again.
            return Err(report.failed_drives.into_values().min_by_key(Error::is_retryable).unwrap_or(Error::Closed));
        }
        Ok(report)
    }

    /// The non-blocking form of [`Strandline::snapshot`]. Once polled, it finishes even if the future is dropped.
    pub async fn snapshot_async(&self, name: &str) -> Result<SnapshotReport> {
        let name = name.to_owned();
        self.unblock_slow(move |handle| handle.snapshot(&name)).await
    }

    /// The snapshots, with one entry for each drive that has a part: the unfinished ones, and then the others from the
    /// oldest. Offline drives are omitted. It does not check their contents, as `strandline verify` does.
    ///
    /// # Errors
    ///
    /// [`Error::Io`] if a directory cannot be read.
    pub fn snapshots(&self) -> Result<Vec<SnapshotInfo>> {
        let services = self.services()?;
        let mut all = Vec::new();
        for drive in services.node.all_drives().iter() {
            let listed = match drive.call(|drive| Ok(list_snapshots(&drive.store().config().root)?)) {
                Err(_) if !drive.store().is_available() => continue,
                listed => listed?,
            };
            for SnapshotDirectory { name, path, taken_at_ms, held_bytes } in listed {
                let taken_at = taken_at_ms.map(|ms| UNIX_EPOCH + Duration::from_millis(ms));
                all.push(SnapshotInfo { name, drive: drive.number(), path, taken_at, held_bytes });
            }
        }
        all.sort_by_key(|part| part.taken_at);
        Ok(all)
    }

    /// The non-blocking form of [`Strandline::snapshots`].
    pub async fn snapshots_async(&self) -> Result<Vec<SnapshotInfo>> {
        self.unblock_slow(Strandline::snapshots).await
    }
}

fn snapshot_error(drive: &Drive, error: SnapshotError) -> Error {
    match error {
        SnapshotError::Name { .. } | SnapshotError::Taken { .. } => Error::Invalid(error.to_string()),
        SnapshotError::Operation(_) if !drive.store().is_available() => {
            Error::DriveOffline(format!("drive {} is offline", drive.number()))
        }
        SnapshotError::Operation(error) => error.into(),
    }
}
