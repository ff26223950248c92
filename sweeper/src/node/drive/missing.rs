//! Finds segment files and topic keys that are gone or cut short, before a consumer or producer does.

use super::Drive;
use crate::node::clock;
use antidote::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline::id::SegmentId;
use strandline::pending::block_on;
use strandline::{LogInfo, Offset, ReadOptions, SegmentInfo, SegmentState, Topic, layout};

/// The time that one check may spend on sealed segments. The next continues from there.
const CHECK_TIME: Duration = Duration::from_millis(250);

/// How long the read of a suspect segment is waited for.
const READ_WAIT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Files {
    /// The index of the log whose sealed segments are checked next.
    next: Mutex<usize>,
    /// Files that are gone although they can still be read, through an open descriptor or a cache.
    pub unlinked: Mutex<BTreeMap<SegmentId, PathBuf>>,
    /// The topics whose keys were tried. Keys are loaded when the store opens, so once is enough.
    pub decrypted: Mutex<BTreeSet<Topic>>,
    /// The topics whose keys are only in memory.
    pub keyless: Mutex<Vec<Topic>>,
    /// The findings of recovery whose segments were repaired or deleted since.
    resolved: Mutex<BTreeSet<String>>,
}

fn is_absent(file: &Path) -> bool {
    file.symlink_metadata().is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
}

impl Drive {
    /// Reads from each segment whose file is suspect, so that it is listed with the failed reads until it is resolved.
    pub(in crate::node) fn check_files(&self, logs: &[&LogInfo]) {
        let unlinked = self.state.files.unlinked.lock().clone();
        for (id, _) in unlinked.iter().filter(|(id, file)| !self.has_lost(id, file)) {
            self.state.files.unlinked.lock().remove(id);
        }
        for log in logs {
            log.segments.last().into_iter().for_each(|segment| self.check_file(log, segment));
        }
        self.check_keys(logs);
        let keyless = self.store.topics_without_key_file();
        *self.state.files.keyless.lock() = keyless;
        self.forget_resolved_damage();
        let deadline = clock::now() + CHECK_TIME;
        let mut next = self.state.files.next.lock();
        for _ in logs.iter().take_while(|_| clock::now() < deadline) {
            *next = (*next + 1) % logs.len();
            let log = logs[*next];
            log.segments.iter().rev().skip(1).for_each(|segment| self.check_file(log, segment));
        }
    }

    /// Reads the oldest and the newest local batch of one log of each encrypted topic.
    fn check_keys(&self, logs: &[&LogInfo]) {
        let deadline = clock::now() + CHECK_TIME;
        let is_encrypted = self.store.config().key_provider().is_some();
        for log in logs.iter().take_while(|_| is_encrypted && clock::now() < deadline) {
            if let Some(oldest) = log.segments.iter().find(|segment| !segment.is_remote())
                && let start = oldest.base.max(log.bounds.start)
                && start < log.bounds.end
                && self.state.files.decrypted.lock().insert(log.id.topic.clone())
                && let Ok(Some(handle)) = block_on(self.store.find_for_reading(&log.id.topic, log.id.partition))
            {
                for offset in [Offset(log.bounds.end.0 - 1), start] {
                    let read = handle.read_with(offset, ReadOptions { bytes: 1, past_durable: true });
                    clock::block_for(read, READ_WAIT);
                }
            }
        }
    }

    /// The damage that recovery has found, and that is still there.
    pub(super) fn damage(&self) -> Vec<&String> {
        let resolved = self.state.files.resolved.lock();
        self.store.report().damaged.iter().filter(|finding| !resolved.contains(*finding)).collect()
    }

    pub(super) fn forget_resolved_damage(&self) {
        let mut findings = self.damage();
        findings.retain(|finding| finding.starts_with("segment "));
        let Some(Ok(inventory)) = (!findings.is_empty()).then(|| self.store.inventory()) else { return };
        // A failed log is a problem of its own.
        for log in inventory.values().flatten() {
            for segment in log.segments.iter().filter(|segment| segment.state == SegmentState::Damaged) {
                let subject = format!("segment {} ", SegmentId { log: log.id.clone(), seq: segment.seq });
                findings.retain(|finding| !finding.starts_with(&subject));
            }
        }
        self.state.files.resolved.lock().extend(findings.into_iter().cloned());
    }

    /// Whether the file of one of its local segments is gone.
    pub(in crate::node) fn lacks_file(&self, log: &LogInfo) -> bool {
        let file = |segment: &SegmentInfo| self.file_of(&SegmentId { log: log.id.clone(), seq: segment.seq }, segment);
        log.segments.iter().any(|segment| !segment.is_remote() && is_absent(&file(segment)))
    }

    fn file_of(&self, id: &SegmentId, segment: &SegmentInfo) -> PathBuf {
        let directory = self.store.config().root.join(layout::directory_name(id).as_str());
        directory.join(layout::data_file_name(segment.generation).as_str())
    }

    fn check_file(&self, log: &LogInfo, segment: &SegmentInfo) {
        if segment.is_remote() || segment.base.max(log.bounds.start) >= segment.end {
            return;
        }
        let id = SegmentId { log: log.id.clone(), seq: segment.seq };
        let file = self.file_of(&id, segment);
        // The end of an active segment may still be in the journal. The read then succeeds.
        let bytes = file.symlink_metadata().map_or(0, |found| found.len());
        if bytes >= segment.byte_size.max(1) || self.store.failed_reads().contains_key(&id) {
            return;
        }
        let Ok(Some(handle)) = self.store.find(&log.id.topic, log.id.partition) else { return };
        let lost = if bytes == 0 { segment.base.max(log.bounds.start) } else { Offset(segment.end.0 - 1) };
        let read = handle.read_with(lost, ReadOptions { bytes: 1, past_durable: true });
        if clock::block_for(read, READ_WAIT).is_some_and(|read| read.is_ok()) && self.has_lost(&id, &file) {
            self.state.files.unlinked.lock().insert(id, file);
            // Further appends must go to a file that has a name.
            if segment.state == SegmentState::Active {
                drop(handle.seal());
            }
        }
    }

    /// Whether `file` is absent, and its segment has not expired or moved since it was listed.
    fn has_lost(&self, id: &SegmentId, file: &Path) -> bool {
        let is_listed = |log: &LogInfo| {
            let is_same = |segment: &&SegmentInfo| segment.seq == id.seq && segment.end > log.bounds.start;
            log.segments
                .iter()
                .find(is_same)
                .is_some_and(|segment| !segment.is_remote() && self.file_of(id, segment) == file)
        };
        is_absent(file)
            && self.store.inventory_of([id.log.clone()].into()).is_ok_and(|logs| logs.values().flatten().any(is_listed))
    }
}
