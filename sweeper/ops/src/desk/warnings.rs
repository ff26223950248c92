//! Everything that an operator must act on. `doctor`, `GET /warnings` and the dashboard show this list.

use super::Desk;
use crate::commands::doctor::advice;
use crate::error::OpsError;
use crate::text::{bytes, count, duration};
use crate::topic_text::show;
use strandline::policy::Levels;
use strandline::{LogInfo, Pressure, ReclaimStatus, Stage};
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::decide::{LogExplained, WhyHeld, stamp_ahead};
use strandline_sweeper::schedule::Sweeper;
use strandline_sweeper::worker::{Pass, Worker};

/// The most names that one warning lists.
const NAMES_MAX: usize = 5;
/// A file that is pending removal for this long is reported.
const PENDING_AGE_MAX_MS: u64 = 60_000;

impl Desk {
    pub(super) fn warnings(&self) -> Result<Vec<String>, OpsError> {
        let (logs, quarantined) = match self.explain_all() {
            Ok(logs) => (logs, self.store.held_orphans()?.len()),
            // The other warnings matter most when the store does not respond.
            Err(skip) => return Ok([self.warnings_of(&[], 0), vec![skip.to_string()]].concat()),
        };
        Ok(self.warnings_of(&logs, quarantined))
    }

    /// The most urgent come first.
    pub(crate) fn warnings_of(&self, logs: &[(LogInfo, LogExplained)], quarantined: usize) -> Vec<String> {
        let mut all = self.failures(logs);
        all.extend(self.sweeper.iter().flat_map(|sweeper| worker_warnings(sweeper)));
        all.extend(reclaim_warnings(&self.store.reclaim_status(), self.store.counters().removal.resting));
        all.extend(self.tier_warnings(logs));
        if self.store.lacks_master_key() {
            all.push(
                "Encrypted topics cannot be read or compacted without their master key: set encryption.key_file."
                    .to_owned(),
            );
        }
        all.extend(self.retention_warnings(logs));
        all.extend(self.orphan_warnings(quarantined));
        let levels = self.store.policies().stored().levels;
        if levels != Levels::CURRENT {
            all.push(
                "The store still has an older format, which lacks features and may be slower. When you no longer need to \
                 roll back, run `strandline upgrade --finalize`."
                    .to_owned(),
            );
        }
        all.extend(advice::of_the_host(self.store.capabilities()).iter().map(advice::Advice::line));
        all.extend(self.store.report().warnings.iter().cloned());
        for (_, log) in logs {
            all.extend(log.warnings.iter().map(|warning| format!("{}: {warning}", name(&log.log))));
        }
        all
    }

    /// What rejects appends or reads.
    fn failures(&self, logs: &[(LogInfo, LogExplained)]) -> Vec<String> {
        let (counters, mut all) = (self.store.counters(), Vec::new());
        if counters.shards_gone > 0 {
            all.push("A shard thread has died and its logs reject requests: check the log and restart.".to_owned());
        }
        let Pressure { stage, free, marks, .. } = self.store.pressure();
        let low = |what: &str, mark: u64| {
            let (free, needed) = (bytes(free), bytes(mark.saturating_add(mark / 4)));
            format!(
                "{what}: {free} free, {needed} needed. Free space or tighten retention; `strandline du` shows usage."
            )
        };
        match stage {
            Stage::Hard => all.push(low("Appends are rejected because the disk is almost full", marks.hard)),
            Stage::Soft => all.push(low("The disk is filling up", marks.soft)),
            Stage::Calm => {}
        }
        let failed =
            logs.iter().filter_map(|(info, _)| Some(format!("{} ({})", name(&info.id), info.failed.as_ref()?.source)));
        all.extend(
            listed(failed).map(|logs| format!("Failed logs reject appends: {logs}. Fix the cause and restart.")),
        );
        all.extend(self.store.report().damaged.iter().map(|found| format!("{found}: run `strandline verify`")));
        if counters.scrub.damaged > 0 {
            all.push("Scrubbing has found corruption since the store was opened: run `strandline verify`.".to_owned());
        }
        if counters.descriptors_refused > 0 {
            let requests = count(counters.descriptors_refused, "request");
            all.push(format!("File descriptors ran out for {requests}: raise the open file limit (LimitNOFILE=)."));
        }
        all
    }

    /// What keeps data from expiring.
    fn retention_warnings(&self, logs: &[(LogInfo, LogExplained)]) -> Vec<String> {
        let now = SharedClock::of(&self.store).look(read_of(&self.store));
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
        if self.store.policies().are_unenforced() {
            all.push("No sweeper is running, so data will not expire.".to_owned());
        }
        let schedule = self.schedule();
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
        if let Some(report) = self.orphan_report() {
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
    let unhealthy = [
        unhealthy(sweeper.retention()),
        sweeper.orphans().and_then(unhealthy),
        sweeper.compaction().and_then(unhealthy),
        sweeper.scrub().and_then(unhealthy),
        sweeper.tiering().and_then(unhealthy),
    ];
    let mut all: Vec<String> = unhealthy.into_iter().flatten().collect();
    if let Some(report) = sweeper.retention().health().last_report {
        all.extend(
            listed(report.failures.iter().map(ToString::to_string)).map(|failed| format!("retention: {failed}")),
        );
    }
    let compaction = sweeper.compaction().and_then(|worker| worker.health().last_report);
    if let Some(report) = compaction.filter(|report| report.failed_logs > 0) {
        let logs = count(report.failed_logs as u64, "log");
        all.push(format!("compaction: failed for {logs}: `strandline explain TOPIC` gives the cause"));
    }
    all
}

fn unhealthy<P: Pass>(worker: &Worker<P>) -> Option<String> {
    let health = (!worker.is_well()).then(|| worker.health())?;
    let cause = match health.last_skip {
        _ if !health.is_alive || health.last_panicked => "it crashed: check the log".to_owned(),
        _ if health.is_overdue => "its pass is stuck: check the disk".to_owned(),
        skip => skip?.to_string(),
    };
    Some(format!("The {} worker is unhealthy: {cause}", P::NAME))
}

fn name(log: &strandline::LogId) -> String {
    format!("{}-r{}", show(&log.topic), log.range.get())
}

/// The first few names and a count of the rest, or `None` if there are none.
fn listed(mut names: impl Iterator<Item = String>) -> Option<String> {
    let first: Vec<String> = names.by_ref().take(NAMES_MAX).collect();
    let more = match names.count() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    (!first.is_empty()).then(|| first.join(", ") + &more)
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
