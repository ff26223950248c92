//! The state of each drive, and the problems of all.

use super::Drives;
use super::member::Member;
use crate::count::count;
use crate::node::failures::{Problems, listed, name};
use crate::node::{Node, Problem, lock};
use crate::series::{self, Publisher, Pulse};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::atomic::Ordering::SeqCst;
use strandline::Stage;

/// Whether a drive serves its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DriveStatus {
    /// It does.
    Online,
    /// It does, and gets no new ones.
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
    /// Whether it serves.
    pub status: DriveStatus,
    /// Why it is offline.
    pub cause: Option<String>,
    /// The count of its partitions.
    pub partitions: usize,
    /// How many of those it lacks, as after a restore.
    pub missing_partitions: usize,
    /// The size of its file system at the last measurement, or 0.
    pub total_bytes: u64,
    /// The free part of that.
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
        let Some(drives) = self.several() else { return vec![self.drive_info(false)] };
        let layout = drives.layout();
        let info = |(number, record): (usize, &super::layout::DriveRecord)| {
            let own = drives.member(number).ok()?.node().drive_info(record.is_cordoned);
            let missing_partitions = drives.snapshot().missing.iter().filter(|(drive, _)| *drive == number).count();
            Some(DriveInfo { number, missing_partitions, partitions: layout.logs_on(number).count(), ..own })
        };
        layout.active().filter_map(info).collect()
    }

    fn drive_info(&self, is_cordoned: bool) -> DriveInfo {
        let store = self.store();
        let pressure = store.pressure();
        let cause = self.drive.failure();
        DriveInfo {
            number: 0,
            path: store.config().root.to_string_lossy().into_owned().into(),
            status: match cause {
                Some(_) => DriveStatus::Offline,
                None if pressure.stage == Stage::Hard => DriveStatus::Full,
                None if is_cordoned => DriveStatus::Cordoned,
                None => DriveStatus::Online,
            },
            cause,
            partitions: store.log_count(),
            missing_partitions: 0,
            total_bytes: pressure.total,
            free_bytes: pressure.free,
            appended_bytes: store.counters().bytes,
            recoveries: self.drive.state.watched.recoveries.load(SeqCst),
            remote_url: store.config().bucket().map(|bucket| bucket.url().to_owned()),
        }
    }

    /// Like [`Pulse::start_with_bytes_out`], for the totals of all drives.
    #[doc(hidden)]
    pub fn pulse(
        &self,
        every: std::time::Duration,
        bytes_out: impl Fn() -> Option<u64> + Send + 'static,
    ) -> std::io::Result<Pulse> {
        let drives = |store: &std::sync::Arc<strandline::Store>| {
            Node::attach(store.clone(), None).parts().iter().map(|part| part.store().clone()).collect()
        };
        Pulse::start_summing(self.store(), drives, every, bytes_out)
    }

    /// Sends the totals of all stores and sweepers to the current recorder, and the series of each drive.
    #[doc(hidden)]
    pub fn publish_drives(&self, publisher: &mut Publisher) {
        let parts = self.parts();
        publisher.publish_all(
            parts.iter().map(|part| (&**part.store(), part.sweeper().map(|own| &**own))),
            self.inventory(),
        );
        for drive in self.drives() {
            for (series, value) in [
                (series::DRIVE_ONLINE, u64::from(drive.status != DriveStatus::Offline)),
                (series::DRIVE_PARTITIONS, drive.partitions as u64),
                (series::DRIVE_FREE, drive.free_bytes),
                (series::DRIVE_SIZE, drive.total_bytes),
                (series::DRIVE_APPENDED, drive.appended_bytes),
                (series::DRIVE_RECOVERIES, drive.recoveries),
            ] {
                series.is(value, &[&drive.number.to_string()]);
            }
        }
    }
}

impl Drives {
    /// The problems of all drives. Those of one are critical only if no other drive works.
    pub fn problems(&self, of: impl Fn(&Member) -> Vec<Problem>) -> Vec<Problem> {
        let each = Vec::from_iter(self.members().iter().map(|member| (member.name(), of(member))));
        let is_down = each.iter().all(|(_, problems)| problems.iter().any(Problem::is_critical));
        let mut all = Problems::default();
        for is_critical in [true, false] {
            for (drive, problems) in &each {
                for Problem { code, message } in problems.iter().filter(|problem| problem.is_critical() == is_critical)
                {
                    let code = match *code {
                        code if is_down || !is_critical => code,
                        "drive_failed" => "drive_offline",
                        "disk_full" => "drive_full",
                        _ => "drive_unhealthy",
                    };
                    all.add(code, [format!("{drive}: {message}")]);
                }
            }
            if is_critical {
                self.add_layout_problems(&mut all);
            }
        }
        all.0
    }

    fn add_layout_problems(&self, all: &mut Problems) {
        if !self.has_majority() {
            let held =
                if self.is_confirmed.load(SeqCst) { "" } else { ", and retention, compaction and uploads are paused" };
            all.add("no_majority", [format!("Too few drives are online: topics and policies cannot change{held}. Bring a drive back, restore it or retire it.")]);
        }
        let snapshot = self.snapshot();
        let layout = self.layout();
        for member in self.members() {
            let drive = member.name();
            let own = |logs: &[(usize, strandline::LogId)]| {
                listed(logs.iter().filter(|(on, _)| *on == member.number).map(|(_, log)| name(log)))
            };
            all.add("partition_missing", own(&snapshot.missing).map(|logs| {
                format!("{drive}: These partitions are missing: {logs}. Restore a later backup, or run `strandline drive recreate {}` to start them empty.", member.number)
            }));
            all.add(
                "partition_duplicate",
                own(&snapshot.duplicates).map(|logs| {
                    format!(
                        "{drive}: Unused copies of partitions that live on other drives stay until they expire: {logs}."
                    )
                }),
            );
            let deletions = layout.drives.get(member.number).map_or(0, |record| record.pending.deleted_topics.len());
            if member.drive.store.is_available() {
                let error = lock(&member.progress).error.clone();
                all.add(
                    "drive_behind",
                    error.map(|error| format!("{drive}: A change cannot be applied; retrying: {error}")),
                );
            } else if deletions > 0 {
                let topics = count(deletions as u64, "deleted topic");
                all.add(
                    "drive_behind",
                    [format!("{drive}: Any records and keys of {topics} stay on it until it returns.")],
                );
            }
        }
    }
}
