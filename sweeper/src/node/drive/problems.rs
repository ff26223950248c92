//! The problems of one drive.

use super::Drive;
use crate::count::count;
use crate::node::problem::{Problem, Problems, listed, name};
use crate::passes::decide::{LogExplained, WhyHeld, stamp_ahead};
use crate::passes::inputs::clock::{SharedClock, read_of, save};
use crate::passes::schedule::{Schedule, Sweeper};
use crate::units::{bytes, duration};
use strandline::policy::RETENTION_HOLD;
use strandline::{LogInfo, ReclaimStatus};

/// A file that is pending removal for this long is reported.
const PENDING_AGE_MAX_MS: u64 = 60_000;

/// The age of the upload backlog that is worth a warning. The alert uses the same.
const BACKLOG_WARNING_MS: u64 = 15 * 60_000;

impl Drive {
    /// The most urgent come first.
    pub(in crate::node) fn problems(&self) -> Vec<Problem> {
        let logs = self.sweeper().map_or(Ok(Vec::new()), |sweeper| sweeper.explain_all());
        let schedule = self.sweeper().map(|sweeper| sweeper.schedule()).unwrap_or_default();
        let quarantined = self.store.held_orphans().map_or(0, |orphans| orphans.len());
        let mut all = Problems(self.problems_of(&schedule, logs.as_deref().unwrap_or_default(), quarantined));
        all.add("pass_failed", logs.err().map(|skip| skip.to_string()));
        all.0
    }

    /// Like `problems`, for a caller that has explained the logs and counted the quarantined orphans already.
    pub(in crate::node) fn problems_of(
        &self,
        schedule: &Schedule,
        logs: &[(LogInfo, LogExplained)],
        quarantined: usize,
    ) -> Vec<Problem> {
        self.check_files(&Vec::from_iter(logs.iter().map(|(info, _)| info)));
        self.probe_reads();
        self.check_host();
        let store = &self.store;
        let mut all = Problems(self.failures());
        if store.counters().scrub.damaged > 0 {
            all.add(
                "corruption",
                ["Scrubbing has found corruption since the store was opened: run `strandline verify`."],
            );
        }
        all.add("pass_failed", self.sweeper().iter().flat_map(|sweeper| worker_warnings(sweeper)));
        all.add("reclaim", reclaim_warnings(&store.reclaim_status(), store.counters().removal.resting));
        all.add("tiering", self.tier_warnings(logs));
        all.add("retention", self.retention_warnings(schedule, logs));
        all.add("replica_unverified", listed(store.unverified_replicas().iter().map(name)).map(|logs| {
            format!("These replicas may differ from their leader, because comparing them needs its master key: {logs}. Reset them, so that they are copied again.")
        }));
        all.add("orphans", self.orphan_warnings(quarantined));
        all.add("backup", listed(crate::passes::inputs::backups::abandoned_snapshots(&store.config().root).into_iter()).map(|names| {
            format!("A backup that was killed has left snapshots, which keep deleted data on the disk: {names}. Run it again with the same destination, or remove them from snapshots/.")
        }));
        all.add("open", &store.report().warnings);
        for (_, log) in logs {
            all.add("policy", log.warnings.iter().map(|warning| format!("{}: {warning}", name(&log.log))));
        }
        all.0
    }

    /// What keeps data from expiring.
    fn retention_warnings(&self, schedule: &Schedule, logs: &[(LogInfo, LogExplained)]) -> Vec<String> {
        let now = SharedClock::of(&self.store).look(read_of(&self.store));
        save(&self.store);
        let mut all = Vec::from_iter(
            now.held.map(|hold| format!("Clock hold: {hold}. If the time is right, run `strandline clock confirm`.")),
        );
        let ahead = logs.iter().flat_map(|(info, _)| {
            let is_ahead = |segment: &&strandline::SegmentInfo| {
                segment.sealed_at_ms.and_then(|ms| stamp_ahead(ms, &now)).is_some()
            };
            info.segments.iter().filter(is_ahead).map(|segment| {
                strandline::layout::directory_name(&strandline::id::SegmentId {
                    log: info.id.clone(),
                    seq: segment.seq,
                })
                .to_string()
            })
        });
        all.extend(listed(ahead).map(|segments| {
            format!("Seal times in the future delay expiry: {segments}. Run `strandline restamp SEGMENT`.")
        }));
        let stuck = logs.iter().filter_map(|(info, log)| {
            Some(format!("{} ({})", name(&info.id), super::stuck::cause(info, log, now.ms)?))
        });
        all.extend(listed(stuck).map(|logs| format!("Data is kept past its retention limit: {logs}.")));
        if self.store.policies().stored().definitions.contains_key(RETENTION_HOLD) {
            all.push(format!("Retention is on hold, so nothing expires. To end that, run `strandline policy delete {RETENTION_HOLD}`."));
        }
        if self.store.policies().are_unenforced() {
            all.push("No sweeper is running, so data will not expire.".to_owned());
        }

        let dry_runs = [
            ("retention", schedule.retention.limits.dry_run),
            ("compaction", schedule.compaction.is_some_and(|every| every.limits.dry_run)),
        ];
        let dry_runs = dry_runs.into_iter().filter(|(_, is_on)| *is_on);
        all.extend(dry_runs.map(|(job, _)| format!("{job}.dry_run is on, so background {job} deletes nothing.")));
        all
    }

    fn orphan_warnings(&self, quarantined: usize) -> Vec<String> {
        let mut all = Vec::new();
        if let Some(report) = self.sweeper().and_then(|sweeper| sweeper.orphans()?.health().last_report) {
            all.extend(
                report.brake.as_ref().map(|brake| format!("orphans: {brake} with `strandline orphans confirm`")),
            );
            let reported = report.held.iter().filter(|held| matches!(held.why, WhyHeld::ReportOnly));
            all.extend(listed(reported.map(|held| held.candidate.name.to_string())).map(|names| {
                format!("orphans: {names} found and kept: check them, then set orphans.mode = \"delete\"")
            }));
            let unclear = report.reported.iter().map(|(name, why)| format!("{name} ({why})"));
            all.extend(listed(unclear).map(|names| format!("orphans: never removed automatically: {names}")));
            let failed = report.failures.iter().map(|failure| format!("{} ({})", failure.name, failure.error));
            let kept = report.let_go.kept.iter().map(|(uid, why)| format!("trash/{uid} ({why})"));
            all.extend(listed(failed.chain(kept)).map(|names| format!("orphans: cannot remove {names}")));
        } else {
            let root = &self.store.config().root;
            let strays = self.store.report().strays.iter().filter(|name| root.join(name).exists()).cloned();
            all.extend(listed(strays).map(|names| format!("orphans: the manifest does not list {names}: check them")));
        }
        if quarantined > 0 {
            let directories = count(quarantined as u64, "directory");
            all.push(format!("orphans: {directories} in quarantine, awaiting deletion: see `strandline orphans list`"));
        }
        all
    }

    fn tier_warnings(&self, logs: &[(LogInfo, LogExplained)]) -> Vec<String> {
        if self.store.config().bucket().is_none() {
            let remote = logs.iter().flat_map(|(info, _)| &info.segments).filter(|segment| segment.is_remote());
            let size = Some(remote.map(|segment| segment.byte_size).sum()).filter(|size| *size > 0).map(bytes);
            return Vec::from_iter(size.map(|size| {
                format!("{size} is only in a bucket and cannot be read: set remote.url to what `strandline du` shows.")
            }));
        }
        let Some(status) = self.sweeper().and_then(|sweeper| sweeper.tier_status()) else {
            return Vec::new();
        };
        let mut all = Vec::from_iter(status.error.map(|error| format!("Tiered storage is failing: {error}")));
        let age_ms = status.total.backlog_age_ms(self.store.now().wall_ms);
        if age_ms >= BACKLOG_WARNING_MS {
            let (size, age) = (bytes(status.total.backlog_bytes), duration(age_ms / 60_000 * 60_000));
            all.push(format!(
                "{size} is waiting for upload, the oldest for {age}. It stays on the local disk until then."
            ));
        }
        if status.missing > 0 {
            let segments = count(status.missing, "evicted segment");
            all.push(format!("The bucket lacks objects of {segments}. Run `strandline verify --remote`, and check its lifecycle rules."));
        }
        if status.leftovers > 0 {
            let segments = count(status.leftovers, "segment");
            all.push(format!(
                "orphans: the bucket holds {segments} that the manifest does not list; orphans.mode applies"
            ));
        }
        all
    }
}

fn reclaim_warnings(status: &ReclaimStatus, failed_files: u64) -> Vec<String> {
    let mut all = Vec::from_iter(status.append_limit.map(|limit| {
        format!(
            "Appends are slowed to {}/s because deletion, compaction or uploads cannot keep up: `strandline du` shows what is waiting.",
            bytes(limit)
        )
    }));
    if failed_files > 0 || status.pending_age_ms >= PENDING_AGE_MAX_MS {
        let advice = match failed_files {
            0 => "check the log, or raise removal_bytes_per_second_min".to_owned(),
            files => format!("{} cannot be removed; check the log", count(files, "file")),
        };
        let pending = bytes(status.pending_bytes);
        all.push(format!(
            "{pending} is deleted but not yet freed, the oldest for {}: {advice}.",
            duration(status.pending_age_ms)
        ));
    }
    all
}

fn worker_warnings(sweeper: &Sweeper) -> Vec<String> {
    let mut all = Vec::new();
    let failed = listed(sweeper.retention_status.lock().failures.iter().map(ToString::to_string));
    all.extend(failed.map(|failed| format!("retention: {failed}")));
    let compaction = sweeper.compaction().and_then(|worker| worker.health().last_report);
    if let Some(report) = compaction.filter(|report| report.failed_logs > 0) {
        let logs = count(report.failed_logs as u64, "log");
        all.push(format!("compaction: failed for {logs}: `strandline explain TOPIC` gives the cause"));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reclaiming_is_reported_only_when_it_is_late_or_slows_appends() {
        let mut status = ReclaimStatus::default();
        status.pending_bytes = 1 << 30;
        assert_eq!(reclaim_warnings(&status, 0), [""; 0]);
        status.pending_age_ms = PENDING_AGE_MAX_MS;
        status.append_limit = Some(8 << 20);
        let [slowed, late] = &reclaim_warnings(&status, 0)[..] else { panic!("two warnings") };
        assert!(slowed.contains(&bytes(8 << 20)) && late.contains(&bytes(1 << 30)), "{slowed} {late}");
    }
}
