//! What the sweeper's `Node` needs from a store beyond its public API.

use super::{Audited, Log, Snapshot, Store};
use crate::audit::{self, AuditRecord};
use crate::config::LogOptions;
use crate::error::{AppendError, LogError, OperationError, ReadError, SnapshotError};
use crate::format::manifest::{Edit, PolicyEdit};
use crate::id::{Epoch, LogId, Offset, SegmentId, Topic};
use crate::pending::Pending;
use crate::policy::Policies;
use crate::segment::time::{Latest, Time};
use crate::shard::protocol::{Class, Command};
use arc_swap::ArcSwapOption;
use futures_util::future::BoxFuture;
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

pub(super) const ENTRIES_PER_COMMIT: usize = 64;

/// Checks with the node whether a store may open or create a log. `None` allows it at once.
type Claim = Box<dyn Fn(&LogId, LogOptions) -> Option<BoxFuture<'static, Result<(), LogError>>> + Send + Sync>;

pub use crate::claimant::{ATOMIC_TOPIC, JOBS_PREFIX};

/// Takes a snapshot with this name and actor, between two atomic writes. `None` leaves it to the store.
type TakeSnapshot = fn(&Store, &str, &str) -> Option<Result<Audited<Snapshot>, SnapshotError>>;

/// What a node has attached to its store.
#[derive(Default)]
pub(super) struct NodeHooks {
    state: OnceLock<Arc<dyn Any + Send + Sync>>,
    consumers: OnceLock<Arc<dyn Any + Send + Sync>>,
    pub claim: OnceLock<Claim>,
    pub snapshot: OnceLock<TakeSnapshot>,
    /// The policies to enforce while the manifest cannot take them.
    pub unstored_policies: ArcSwapOption<Policies>,
}

impl std::fmt::Debug for NodeHooks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeHooks").finish_non_exhaustive()
    }
}

#[doc(hidden)]
impl Store {
    /// Keeps callers from tearing the node's atomic writes with a snapshot, and from appending to their log.
    pub fn protect_atomic_writes(&self, snapshot: TakeSnapshot) {
        self.node.snapshot.get_or_init(|| snapshot);
        for queue in self.queues() {
            queue.has_node.store(true, Ordering::Relaxed);
        }
    }

    /// Makes every log open wait for `claim`, which keeps two stores of a node from having the same log.
    pub fn set_claim(&self, claim: Claim) {
        self.node.claim.get_or_init(|| claim);
    }

    /// Makes [`PolicyAdmin::list`](super::PolicyAdmin::list) return these policies instead of the stored ones.
    pub fn override_policies(&self, policies: Option<Arc<Policies>>) {
        if self.node.unstored_policies.load_full() != policies {
            self.node.unstored_policies.store(policies);
            self.reopen_state.policies.note_recovery();
        }
    }

    /// Durably marks every log as [rewound](Log::was_rewound). The store must be closed before it is used.
    pub fn mark_rewound(&self, is_affected: impl Fn(&LogId) -> bool) -> Result<(), OperationError> {
        let (_, state) = self.tiers().state().wait()?;
        let logs = state.logs.into_iter().filter(|(id, log)| log.epoch == Epoch(0) && is_affected(id));
        let edits = logs.map(|(id, log)| Edit::StartOffset { log: id, start: log.start, epoch: Epoch(1) });
        Vec::from_iter(edits).chunks(ENTRIES_PER_COMMIT).try_for_each(|some| self.commit(some.to_vec()))
    }

    pub(super) fn commit(&self, entries: Vec<Edit>) -> Result<(), OperationError> {
        let commit = |reply, admitted| Command::Commit { entries, reply, admitted };
        self.manifest_queue().request(Class::Control, commit).wait()
    }

    /// The state that all `Node` handles of this store share.
    pub fn node_state<T: Any + Default + Send + Sync>(&self) -> Arc<T> {
        self.node.state.get_or_init(|| Arc::new(T::default())).clone().downcast().expect("only Node has such state")
    }

    /// Through this, retention finds the node's consumer offsets.
    pub fn consumer_link<T: Any + Default + Send + Sync>(&self) -> Arc<T> {
        self.node.consumers.get_or_init(|| Arc::new(T::default())).clone().downcast().expect("only the sweeper has one")
    }

    /// Durably applies all edits or none, without validating or auditing them.
    pub fn edit_policies(&self, edits: impl IntoIterator<Item = PolicyEdit>) -> Result<(), OperationError> {
        self.submit_policy_edits(edits.into_iter().collect()).wait()
    }

    /// The non-blocking form of [`Store::edit_policies`]. Edits apply in the order of the calls.
    pub fn submit_policy_edits(&self, edits: Vec<PolicyEdit>) -> Pending<Result<(), OperationError>> {
        let entries = edits.into_iter().map(Edit::Policy).collect();
        self.manifest_queue().request(Class::Control, |reply, admitted| Command::Commit { entries, reply, admitted })
    }

    /// The definitions and bindings that may have changed since a snapshot of the stored policies, if that is known.
    pub fn policy_edits_since(&self, old: &Arc<Policies>) -> Option<(Vec<crate::PolicyName>, Vec<Topic>)> {
        self.published_policies()?.edited_since(old)
    }

    /// Rises whenever a log is created or deleted.
    pub fn log_changes(&self) -> u64 {
        self.reopen_state.log_changes.count()
    }

    /// The topics whose logs have changed, and those whose policies have.
    pub fn topic_changes(&self) -> [&crate::manifest::changes::TopicChanges; 2] {
        let logs = &self.reopen_state.log_changes;
        [logs, self.published_policies().map_or(logs, |policies| policies.topics())]
    }

    /// The topics that the store itself has bound to a policy.
    pub fn bound_to(&self, name: &crate::PolicyName) -> Vec<Topic> {
        self.published_policies().map(|policies| policies.bound_to(name)).unwrap_or_default()
    }

    /// Whether any log has copied from a leader since the store was opened.
    pub fn has_replicas(&self) -> bool {
        self.queues().any(|queue| queue.has_replicas.load(Ordering::Acquire))
    }

    /// Includes the logs that are being created.
    pub fn log_count(&self) -> usize {
        self.common().log_count()
    }

    pub fn owns(&self, log: &Log) -> bool {
        self.queues().any(|queue| Arc::ptr_eq(queue, &log.queue))
    }

    pub fn failed_appends(&self) -> Vec<AppendError> {
        self.queues().flat_map(|queue| queue.faults.appends()).collect()
    }

    pub fn failed_logs(&self) -> Vec<(LogId, strandline_disk::DiskError)> {
        self.queues().flat_map(|queue| queue.faults.logs()).map(|(log, cause, _)| (log, cause)).collect()
    }

    /// Those of the failed logs that accept no appends until the store is reopened.
    pub fn unresumable_logs(&self) -> Vec<(LogId, strandline_disk::DiskError)> {
        let failed = self.queues().flat_map(|queue| queue.faults.logs());
        failed.filter_map(|(log, cause, is_resumable)| (!is_resumable).then_some((log, cause))).collect()
    }

    pub fn unverified_replicas(&self) -> Vec<LogId> {
        self.queues().flat_map(|queue| queue.faults.unverified()).collect()
    }

    pub fn failed_reads(&self) -> BTreeMap<SegmentId, (Offset, ReadError)> {
        self.queues().flat_map(|queue| queue.faults.reads()).collect()
    }

    /// The segments in which a read or a scrub has found corruption since the opening, each with the offset after it.
    pub fn corrupt_segments(&self) -> BTreeMap<SegmentId, Offset> {
        self.queues().flat_map(|queue| queue.faults.corruptions()).collect()
    }

    pub fn forget_corruption(&self, segment: &SegmentId) {
        self.queue_of(&segment.log).faults.forget_corruption(segment);
    }

    pub fn forget_failed_read(&self, segment: &SegmentId) {
        self.queue_of(&segment.log).faults.forget_read(segment);
    }

    /// The latest times of each segment of `logs`. Record timestamps are unknown until the segment's footer has been
    /// read, as a search by time does.
    pub fn newest_timestamps(&self, logs: Arc<[LogId]>) -> Result<BTreeMap<SegmentId, Latest>, OperationError> {
        let mut all = BTreeMap::new();
        for queue in self.queues() {
            let command = |reply, admitted| Command::Timestamps { logs: logs.clone(), reply, admitted };
            all.extend(queue.request(Class::Maintenance, command).wait()?);
        }
        Ok(all)
    }
}

/// No deletion takes this long. Later records come from a release that ignores the marker.
const DELETION_MS_MAX: u64 = 600_000;

impl Store {
    /// Completes the deletions that a crash has interrupted, before anything can append to what is left.
    pub(super) fn finish_deletions(&self) {
        let policies = self.policies().stored();
        for topic in policies.bindings.keys() {
            if let Some(at_ms) = policies.deleted_at_ms(topic)
                && let Err(error) = self.finish_deletion(topic, at_ms)
            {
                tracing::warn!(%error, %topic, "cannot complete the deletion of a topic");
            }
        }
    }

    fn finish_deletion(&self, topic: &Topic, at_ms: u64) -> Result<(), OperationError> {
        for partition in self.topics()?.remove(topic).unwrap_or_default() {
            if let Some(log) = self.find(topic, partition)?
                && log
                    .offset_at(Time::Store(at_ms.saturating_add(DELETION_MS_MAX)))
                    .wait()
                    .is_ok_and(|offset| offset < log.latest())
            {
                tracing::warn!(%topic, "the topic was used after an interrupted deletion, so it stays: bind it to a policy again");
                // Under an undefined policy nothing expires.
                let name = crate::PolicyName::new("deletion-cancelled").expect("a valid name");
                let marker =
                    self.policies().stored().bindings.get(topic).cloned().map(|name| PolicyEdit::Deleted { name });
                return self
                    .edit_policies(marker.into_iter().chain([PolicyEdit::Bound { topic: topic.clone(), name }]));
            }
        }
        let name = Some(audit::text(&crate::shard::topic_text(topic)));
        self.audited(
            "node",
            || self.delete_topic(topic),
            |_, base| AuditRecord { event: "topic_deleted", topic: name, ..base },
        )
        .map(drop)
    }
}
