//! The problems of all drives, and those of the drive layout.

use super::view::Anomaly;
use super::{Controller, SavedLayout};
use crate::count::count;
use crate::node::drive::Drive;
use crate::node::error::{Reason, Result};
use crate::node::problem::{Problem, Problems, listed, name};
use std::collections::{BTreeMap, HashMap};
use strandline::LogId;

#[derive(Debug, Default)]
pub(super) struct Health {
    pub drives: BTreeMap<usize, DriveHealth>,
    /// What the only drive lacks, if it was restored from one of several.
    lacking: Option<(String, SavedLayout)>,
}

#[derive(Debug, Default)]
pub(super) struct DriveHealth {
    /// Why it could not apply the drive layout.
    pub error: Option<String>,
    pub device: Option<u64>,
}

impl Controller {
    /// Merges the problems of the drives. Those of one are critical only if no other drive works.
    pub(crate) fn problems(&self, of: impl Fn(&Drive) -> Vec<Problem>) -> Vec<Problem> {
        if let Some(drive) = self.only() {
            let mut all = Problems(of(drive));
            all.add("partition_missing", self.health.lock().lacking.as_ref().map(|(text, _)| text.clone()));
            return all.0;
        }
        let each = Vec::from_iter(self.drives().iter().map(|drive| (drive.name(), of(drive))));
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
            let held = if self.is_confirmed() { "" } else { ", and retention, compaction and uploads are paused" };
            all.add("no_majority", [format!("Too few drives are online: topics and policies cannot change{held}. Bring a drive back, restore it or retire it.")]);
        }
        let view = self.view();
        for drive in self.drives().iter() {
            let (number, subject) = (drive.number, drive.name());
            let logs = |kind| listed(view.anomalies(kind, number).map(name));
            all.add("partition_missing", logs(Anomaly::Missing).map(|logs| {
                format!("{subject}: These partitions are missing: {logs}. Restore a later backup, or run `strandline drive recreate {number}` to start them empty.")
            }));
            all.add("partition_deleted", logs(Anomaly::Deleted).map(|logs| {
                format!("{subject}: These deleted partitions are kept but not served, since a restore has brought them back or they took appends without a majority of drives: {logs}. Save what you need with `strandline dump --this-drive` on that drive, and run `strandline drive recreate {number}` to delete them.")
            }));
            all.add("partition_duplicate", logs(Anomaly::Duplicate).map(|logs| {
                format!("{subject}: These logs are not served, since their partitions have other logs: {logs}. They stay until they expire, or `strandline drive recreate` replaces them. Save what you need with `strandline dump` first.")
            }));
            let deletions = self.layout().drives.get(number).map_or(0, |record| record.pending.deleted_topics.len());
            let error = self.health.lock().drives.get(&number).and_then(|health| health.error.clone());
            let behind = match drive.store.is_available() {
                true => error.map(|error| format!("A change cannot be applied; retrying: {error}")),
                false => (deletions > 0).then(|| {
                    format!(
                        "Any records and keys of {} stay on it until it returns.",
                        count(deletions as u64, "deleted topic")
                    )
                }),
            };
            all.add("drive_behind", behind.map(|behind| format!("{subject}: {behind}")));
        }
    }

    /// The problems that leave the node healthy. Does not block.
    pub(crate) fn warnings(&self) -> Vec<Problem> {
        let mut all = Problems::default();
        let mut by_device = HashMap::new();
        for (number, health) in &self.health.lock().drives {
            all.add("drives_shared", health.device.and_then(|device| by_device.insert(device, *number)).map(|other| {
                format!("Drives {other} and {number} are on one file system, so they fail and fill up together. Check that both are mounted, or drain and retire one.")
            }));
        }
        all.0
    }

    pub(crate) fn count_missing(&self, drive: &Drive) -> usize {
        self.view().anomalies(Anomaly::Missing, drive.number).count()
    }

    pub(crate) fn is_cordoned(&self, drive: &Drive) -> bool {
        self.layout.lock().drives.get(drive.number).is_some_and(|record| record.is_cordoned)
    }

    /// Checks whether the only drive was restored from a multi-drive node, and notes which partitions it lacks.
    pub(crate) fn check_saved_layout(&self) {
        let Some(drive) = self.only() else { return };
        let root = &drive.store.config().root;
        let lacking =
            SavedLayout::read(root).ok().flatten().and_then(|saved| Some((saved.lacking(drive.store.id().0)?, saved)));
        self.health.lock().lacking = lacking.map(|(lacking, saved)| {
            let file = root.join(SavedLayout::FILE);
            (format!("This store is {lacking}. Restore the other drives, and start the node with all directories. To go on without them, delete {}.", file.display()), saved)
        });
    }

    pub(super) fn lacking(&self) -> Option<String> {
        self.check_saved_layout();
        self.health.lock().lacking.as_ref().map(|(text, _)| text.clone())
    }

    /// Whether the only drive was restored without the one that has this partition. Does not block.
    pub(super) fn is_elsewhere(&self, log: &LogId) -> bool {
        let own = self.drives().first().map(|drive| drive.store.id().0);
        let lacking = &self.health.lock().lacking;
        lacking.as_ref().is_some_and(|(_, SavedLayout(saved))| {
            saved.drive_of(log).is_some_and(|number| Some(saved.drives[number].store) != own)
        })
    }

    /// Refuses to create partitions that belong to a drive which was not restored.
    pub(super) fn check_not_elsewhere(&self, mut logs: impl Iterator<Item = LogId>) -> Result<()> {
        let missing = logs.find(|log| self.is_elsewhere(log)).and_then(|log| Some((name(&log), self.lacking()?)));
        missing.map_or(Ok(()), |(log, why)| Err(Reason::DriveOffline.because(format!("cannot create {log}: {why}"))))
    }
}
