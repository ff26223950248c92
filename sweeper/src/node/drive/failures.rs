//! The problems that make appends or reads fail. Listing them needs no request to the store.

use super::Drive;
use crate::count::count;
use crate::node::clock;
use crate::node::problem::{NAMES_MAX, Problem, Problems, listed, name};
use crate::passes::runtime::worker::{Pass, Worker};
use crate::units::bytes;
use antidote::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use strandline::id::SegmentId;
use strandline::pending::block_until;
use strandline::{AppendError, Offset, Pressure, ReadError, Reading, Stage, Store};

/// A segment takes a directory and a file.
const SEGMENT_INODES: u64 = 2;

/// How long repeated reads are waited for. Slower ones are evaluated by the next probe.
const PROBE_WAIT: Duration = Duration::from_millis(200);

/// Failed reads that are being repeated.
#[derive(Debug, Default)]
pub(super) struct Probes(Mutex<HashMap<SegmentId, Reading>>);

impl Drive {
    /// The problems that make appends, reads or background work fail. Does not block.
    pub(in crate::node) fn failures(&self) -> Vec<Problem> {
        let cause = self.failure().filter(|_| self.is_watched());
        let mut all = Problems::default();
        all.add(
            "drive_failed",
            cause.map(|cause| format!("The drive has failed, and is reopened as soon as it works: {cause}")),
        );
        if all.0.is_empty() || !self.can_go_offline() {
            all.0.extend(self.store_failures());
        }
        all.0
    }

    fn store_failures(&self) -> Vec<Problem> {
        let store = &self.store;
        let counters = store.counters();
        let mut all = Problems::default();
        let appends = store.failed_appends();
        add_space(&mut all, store, &appends, *self.state.lacked_inodes.lock());
        if counters.shards_gone > 0 && !self.is_watched() {
            all.add("shard_gone", ["A shard thread has died and its logs reject requests: check the log and restart."]);
        }
        self.add_keys(&mut all);
        let failed = store.failed_logs().into_iter().map(|(log, cause)| format!("{} ({cause})", name(&log)));
        all.add(
            "log_failed",
            listed(failed).map(|logs| {
                format!("Failed logs reject appends: {logs}. Fix the cause, and restart if they stay failed.")
            }),
        );
        all.add(
            "append_failed",
            listed(appends.iter().map(AppendError::to_string))
                .map(|errors| format!("The last append failed: {errors}")),
        );
        all.add(
            "read_failed",
            store
                .failed_reads()
                .iter()
                .take(NAMES_MAX)
                .map(|(segment, (offset, error))| self.describe_read(segment, *offset, error)),
        );
        let unlinked = listed(self.state.files.unlinked.lock().values().map(|file| file.display().to_string()));
        all.add("file_missing", unlinked.map(|files| {
            format!("Segment files were deleted while in use: {files}. Their records are lost at the next restart: read them now, or put the files back.")
        }));
        let keyless = listed(self.state.files.keyless.lock().iter().map(crate::topic_text::show));
        all.add("file_missing", keyless.map(|topics| {
            format!("The key files of these topics are gone: {topics}. Before a restart, run `strandline snapshot take keys`, and copy the missing files from snapshots/keys/strandline.keys to strandline.keys.")
        }));
        all.add("corruption", self.damage().iter().map(|found| format!("{found}: run `strandline verify`")));
        let what = if self.has_offsets() {
            "A change to topics or offsets is incomplete"
        } else {
            "Consumer offsets are unavailable"
        };
        all.add(
            "recovery_incomplete",
            self.state.lifecycle.error.lock().iter().map(|error| format!("{what}; retrying: {error}")),
        );
        let unfinished = self.intents().problem();
        all.add(
            "recovery_incomplete",
            unfinished.map(|why| format!("An atomic write is unfinished; retrying: {why}.")),
        );
        if counters.descriptors_refused > 0 {
            let requests = count(counters.descriptors_refused, "request");
            all.add(
                "descriptors",
                [format!("File descriptors ran out for {requests}: raise the open file limit (LimitNOFILE=).")],
            );
        }
        all.add("worker_unhealthy", self.unhealthy_workers());
        all.0
    }

    fn add_keys(&self, all: &mut Problems) {
        let store = &self.store;
        if store.lacks_master_key() {
            all.add(
                "master_key_missing",
                ["Encrypted topics cannot be read or compacted without their master key: set encryption.key_file."],
            );
        }
        all.add(
            "master_key_changed",
            self.state.key_error.lock().iter().map(|error| {
                format!(
                    "The next start will fail: {error}. Put the key back into its file; do not restart before that."
                )
            }),
        );
    }

    fn unhealthy_workers(&self) -> Vec<String> {
        let Some(sweeper) = self.sweeper() else { return Vec::new() };
        let workers = [
            unhealthy(sweeper.retention()),
            sweeper.orphans().and_then(unhealthy),
            sweeper.compaction().and_then(unhealthy),
            sweeper.scrub().and_then(unhealthy),
            sweeper.tiering().and_then(unhealthy),
        ];
        workers.into_iter().flatten().collect()
    }

    /// Reads the key file and counts the free inodes, for [`Drive::failures`] to report.
    pub(in crate::node) fn check_host(&self) {
        let lacks = lacks_inodes(&self.store);
        *self.state.lacked_inodes.lock() = lacks;
        let error = self.store.master_key_error().map(|error| error.to_string());
        *self.state.key_error.lock() = error;
    }

    fn describe_read(&self, segment: &SegmentId, offset: Offset, error: &ReadError) -> String {
        let advice = match error {
            ReadError::Key { .. } => "Run `strandline verify`, and look for the key in a backup",
            ReadError::Disk { .. } if self.store.tiers().is_used() => {
                "Run `strandline verify --remote`; `strandline trim` skips what is lost"
            }
            _ => "Run `strandline verify`, then `strandline repair`",
        };
        format!("Consumers of {} are stuck at offset {offset}: {error}. {advice}.", name(&segment.log))
    }

    /// Repeats the failed reads that are listed, and forgets those that are resolved.
    pub(super) fn probe_reads(&self) {
        let mut probes = self.state.probes.0.lock();
        let deadline = clock::now() + PROBE_WAIT;
        let is_unresolved = |(segment, (offset, _)): &(SegmentId, (Offset, ReadError))| {
            let found = self.store.find_for_reading(&segment.log.topic, segment.log.partition);
            let Ok(log) = strandline::pending::block_on(found) else { return true };
            if let Some(log) = log {
                let reading = probes.entry(segment.clone()).or_insert_with(|| log.read(*offset, 1));
                let Some(result) = block_until(reading, Some(deadline)) else { return true };
                if result.is_err_and(|error| !matches!(error, ReadError::OutOfRange { .. } | ReadError::Deleted { .. }))
                {
                    probes.remove(segment);
                    return true;
                }
            }
            probes.remove(segment);
            self.store.forget_failed_read(segment);
            false
        };
        self.store.failed_reads().into_iter().filter(is_unresolved).take(NAMES_MAX).for_each(drop);
    }
}

fn lacks_inodes(store: &Store) -> bool {
    rustix::fs::statvfs(&store.config().root).is_ok_and(|found| found.f_files > 0 && found.f_favail < SEGMENT_INODES)
}

fn add_space(all: &mut Problems, store: &Store, appends: &[AppendError], lacked_inodes: bool) {
    let Pressure { stage, free, marks, .. } = store.pressure();
    let is_refused = stage != Stage::Calm || appends.iter().any(|error| matches!(error, AppendError::DiskFull { .. }));
    // Query the file system only if a lack of inodes is suspected, because the call could block.
    if (is_refused || lacked_inodes) && lacks_inodes(store) {
        let message = "New segments cannot be created because the file system has no free inodes (`df -i`). Delete other files, \
             tighten retention or raise the segment size.";
        return all.add(if is_refused { "disk_full" } else { "disk_filling" }, [message]);
    }
    let low = |what: &str, mark: u64| {
        let needed = bytes(mark.saturating_add(mark / 4));
        [format!(
            "{what}: {} free, {needed} needed. Free space or tighten retention; `strandline du` shows usage.",
            bytes(free)
        )]
    };
    match stage {
        Stage::Hard => all.add("disk_full", low("Appends are rejected because the disk is almost full", marks.hard)),
        Stage::Soft => all.add("disk_filling", low("The disk is filling up", marks.soft)),
        Stage::Calm => {}
    }
}

fn unhealthy<P: Pass>(worker: &Worker<P>) -> Option<String> {
    let health = (!worker.is_well()).then(|| worker.health())?;
    let cause = match health.last_skip {
        _ if !health.is_alive || health.last_panicked => "it crashed: check the log".to_owned(),
        _ if health.is_overdue => "its pass is stuck: check the disk".to_owned(),
        skip => skip.map_or("check the log".to_owned(), |skip| skip.to_string()),
    };
    Some(format!("The {} worker is unhealthy: {cause}", P::NAME))
}
