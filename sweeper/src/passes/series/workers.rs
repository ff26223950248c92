//! Publishes the metrics of the sweeper's workers.

use super::durations;
use super::table as s;
use super::topics::{TopicCounts, TopicLabels};
use crate::passes::runtime::metrics::Histogram;
use crate::passes::runtime::worker::{Pass, Worker};
use crate::passes::schedule::Sweeper;
use std::collections::HashMap;

/// The values last published for one store's workers.
#[derive(Debug, Default)]
pub(super) struct Workers {
    durations: HashMap<&'static str, Histogram>,
    expired: TopicCounts,
    unresolved: TopicCounts,
}

impl Workers {
    pub(super) fn publish(&mut self, sweeper: &Sweeper, labels: &TopicLabels, now_ms: u64) {
        self.retention(sweeper, labels);
        if let Some((worker, status)) = sweeper.tiering().zip(sweeper.tier_status()) {
            let counts = self.worker(worker);
            for (series, value) in [
                (s::REMOTE_BYTES, status.total.uploaded_bytes),
                (s::REMOTE_ONLY, status.total.remote_only_bytes),
                (s::UPLOAD_BACKLOG, status.total.backlog_bytes),
                (s::UPLOAD_BACKLOG_AGE, status.total.backlog_age_ms(now_ms) / 1_000),
                (s::UPLOADED, counts.uploaded_bytes),
                (s::EVICTED, counts.evicted),
                (s::REMOTE_DELETED, counts.deleted),
                (s::REMOTE_TO_DELETE, status.pending_deletions),
                (s::REMOTE_LEFTOVERS, status.leftovers),
                (s::REMOTE_FAILING, status.error.is_some().into()),
            ] {
                series.set(value, &[]);
            }
        }
        if let Some(worker) = sweeper.orphans() {
            let counts = self.worker(worker);
            s::GIVEN_UP.set(counts.given_up, &[]);
            s::ORPHANS_REMOVED.set(counts.removed, &[]);
            s::ORPHANS_FAILED.set(counts.failed, &[]);
            counts.left.iter().for_each(|(reason, count)| s::ORPHANS.set(*count as u64, &[reason]));
        }
        if let Some(worker) = sweeper.compaction() {
            let counts = self.worker(worker);
            s::COMPACTED.set(counts.logs, &[]);
            s::COMPACT_READ.set(counts.read_bytes, &[]);
            s::COMPACT_FREED.set(counts.freed_bytes, &[]);
            s::COMPACT_FAILED.set(counts.failed_logs as u64, &[]);
        }
        if let Some(worker) = sweeper.scrub() {
            let counts = self.worker(worker);
            s::SCRUB_NEXT.set(counts.next_round_ms / 1_000, &[]);
        }
    }

    fn retention(&mut self, sweeper: &Sweeper, labels: &TopicLabels) {
        let counts = self.worker(sweeper.retention());
        let expired = counts.expired.iter().map(|(topic, expired)| (topic, [expired.segments, expired.bytes]));
        for (topic, &[segments, bytes]) in self.expired.update(labels, expired) {
            s::EXPIRED.set(segments, &[topic]);
            s::EXPIRED_BYTES.set(bytes, &[topic]);
        }
        let deleted = sweeper.retention_status.lock().deleted.clone();
        for reason in ["age", "size", "consumed"] {
            let own = deleted.get(reason).copied().unwrap_or_default();
            s::DELETED_OFFSETS.set(own.offsets, &[reason]);
            s::DELETED_BYTES.set(own.bytes, &[reason]);
        }
        let unresolved = counts.unresolved.iter().map(|(topic, passes)| (topic, [*passes, 0]));
        for (topic, &[passes, _]) in self.unresolved.update(labels, unresolved) {
            s::UNRESOLVED_PASSES.set(passes, &[topic]);
        }
        counts.failures.iter().for_each(|(reply, count)| s::EXPIRY_FAILED.set(*count, &[&reply.to_string()]));
        s::ROLLED_BY_AGE.set(counts.rolled, &[]);
        s::BACKLOG.set(counts.backlog_bytes.try_into().unwrap_or(u64::MAX), &[]);
        let last = sweeper.retention().health().last_report;
        s::CLOCK_HELD.set(last.is_some_and(|report| report.clock_held.is_some()).into(), &[]);
    }

    /// Publishes the metrics common to all workers, and returns the job-specific counters.
    fn worker<P: Pass>(&mut self, worker: &Worker<P>) -> P::Counts {
        let (health, metrics) = (worker.health(), worker.metrics());
        let published = self.durations.entry(P::NAME).or_default();
        for seconds in durations::since(published, &metrics.durations) {
            s::PASS.record(seconds, &[P::NAME]);
        }
        *published = metrics.durations;
        s::PASS_DONE.set(health.last_done_at_ms.unwrap_or_default() / 1_000, &[P::NAME]);
        s::WELL.set(worker.is_well().into(), &[P::NAME]);
        s::PANICKED.set(metrics.panicked, &[P::NAME]);
        metrics.skipped.iter().for_each(|(cause, count)| s::SKIPPED.set(*count, &[P::NAME, cause]));
        metrics.counts
    }
}
