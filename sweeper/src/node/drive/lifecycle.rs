//! The steps of creating and deleting a topic, and their recovery. One change runs at a time.
//!
//! A change may cover several topics. Their steps run concurrently, and so share commits. Those steps must not block.

use super::Drive;
use super::intent::{self, Creation, Intent};
use super::offsets::Purge;
use crate::internal::has_internal_name;
use crate::node::error::{NodeError, Result};
use crate::node::members;
use crate::node::topic::{ACTOR, NewPolicy, NewTopic, OldTopic, audit_event, own_policy};
use crate::sync::lock;
use antidote::{Mutex, MutexGuard};
use futures_util::future::{LocalBoxFuture, join};
use futures_util::{StreamExt, stream};
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Condvar;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use strandline::error::ManifestError;
use strandline::format::manifest::PolicyEdit;
use strandline::outlined::boxed;
use strandline::pending::block_on;
use strandline::{
    Fields, Log, LogError, LogId, LogOptions, Offset, OperationError, PolicyChange, PolicyError, RangeNumber, Topic,
};

/// A manifest commit has room for this many of the largest policy edits.
pub(in crate::node) const EDITS_PER_COMMIT: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Lifecycle {
    exclusive: Mutex<()>,
    changing: Mutex<BTreeSet<Topic>>,
    /// The topics that have a [`Deletion`].
    deleting: std::sync::Mutex<BTreeSet<Topic>>,
    deleted: Condvar,
    /// Why the last recovery is incomplete.
    pub error: Mutex<Option<String>>,
    has_begun_epochs: AtomicBool,
}

/// Exclusive access to a drive, for one change.
pub(in crate::node) struct Exclusive<'a> {
    drive: &'a Drive,
    _guard: MutexGuard<'a, ()>,
}

impl Deref for Exclusive<'_> {
    type Target = Drive;

    fn deref(&self) -> &Drive {
        self.drive
    }
}

impl Drop for Exclusive<'_> {
    fn drop(&mut self) {
        self.state.lifecycle.changing.lock().clear();
    }
}

/// Reserves topics, so that their logs can be deleted while other topics change.
pub(in crate::node) struct Deletion {
    drive: Drive,
    topics: Vec<OldTopic>,
}

impl Deletion {
    /// Completes what [`Exclusive::delete`] has left. After an error, the drive's recovery does.
    pub(crate) fn finish(self) -> Result<()> {
        let mut topics = self.topics.clone();
        // Without a marker, the drive has either missed the deletion or completed it.
        topics.retain(|old| self.drive.is_marked_deleted(&old.topic));
        if topics.is_empty() {
            return Ok(());
        }
        self.drive.call(move |drive| {
            drive.try_all(&topics, |old| boxed(async { Ok(drive.store.delete_topic_async(&old.topic).await?) }))?;
            let drive = drive.exclusive();
            drive.try_all(&topics, |old| boxed(drive.remove_settings(&old.topic, &old.actor)))?;
            drive.try_purge();
            Ok(())
        })
    }
}

impl Drop for Deletion {
    fn drop(&mut self) {
        for old in &self.topics {
            lock(&self.drive.state.lifecycle.deleting).remove(&old.topic);
        }
        self.drive.state.lifecycle.deleted.notify_all();
    }
}

type Step<'a> = LocalBoxFuture<'a, Result<()>>;

impl Drive {
    /// Runs steps concurrently, each to its end.
    fn run_all(&self, steps: Vec<Step<'_>>) -> Vec<Result<()>> {
        block_on(stream::iter(steps).buffered(self.requests_at_once()).collect())
    }

    /// Runs a step for each item concurrently, and returns the first error.
    pub(in crate::node) fn try_all<'a, T>(&self, items: &'a [T], step: impl Fn(&'a T) -> Step<'a>) -> Result<()> {
        self.run_all(items.iter().map(step).collect()).into_iter().collect()
    }

    fn is_marked_deleted(&self, topic: &Topic) -> bool {
        intent::is_deleting(&self.store.policies().stored(), topic)
    }

    pub(in crate::node) fn reserve_for_deletion(&self, topics: &[OldTopic]) -> Deletion {
        lock(&self.state.lifecycle.deleting).extend(topics.iter().map(|old| old.topic.clone()));
        Deletion { drive: self.clone(), topics: topics.to_vec() }
    }

    pub(in crate::node) fn is_reserved(&self, topic: &Topic) -> bool {
        lock(&self.state.lifecycle.deleting).contains(topic)
    }

    /// Waits until the topic has no [`Deletion`].
    pub(in crate::node) fn await_deletion(&self, topic: &Topic) {
        let Lifecycle { deleting, deleted, .. } = &self.state.lifecycle;
        drop(deleted.wait_while(lock(deleting), |topics| topics.contains(topic)));
    }

    pub(in crate::node) fn exclusive(&self) -> Exclusive<'_> {
        Exclusive { drive: self, _guard: self.state.lifecycle.exclusive.lock() }
    }

    pub(in crate::node) fn is_changing(&self, topic: &Topic) -> bool {
        if self.state.lifecycle.changing.lock().contains(topic) || self.is_reserved(topic) {
            return true;
        }
        let policies = self.store.policies().stored();
        intent::is_deleting(&policies, topic) || intent::creation(&policies, topic).is_some()
    }

    /// Completes or undoes interrupted topic changes, and loads the consumer offsets. Failures become problems.
    pub(in crate::node) fn recover(&self) {
        let drive = self.exclusive();
        let policies = self.store.policies().stored();
        let interrupted = intent::all(&policies).filter(|(topic, _)| !self.is_reserved(topic));
        let mut results = Vec::from_iter(interrupted.map(|(topic, _)| drive.settle(&topic)));
        let has_begun_epochs = &self.state.lifecycle.has_begun_epochs;
        if !self.can_go_offline() && self.rolls_like_kafka() && !has_begun_epochs.load(SeqCst) {
            results.push(self.begin_epochs().map(|()| has_begun_epochs.store(true, SeqCst)));
        }
        results.push(drive.load_offsets().and_then(|()| drive.purge()));
        *self.state.lifecycle.error.lock() = results.into_iter().find_map(|result| Some(result.err()?.to_string()));
    }

    /// Deletes the logs of the topics that are marked as deleted, and appends nothing.
    pub(in crate::node) fn delete_marked_logs(&self) -> Result<()> {
        let policies = self.store.policies().stored();
        let mut marked = intent::all(&policies).filter(|(topic, _)| intent::is_deleting(&policies, topic));
        marked.try_for_each(|(topic, _)| self.exclusive().remove(&topic, ACTOR))
    }

    pub(in crate::node) fn is_unreadable(&self, topic: &Topic) -> bool {
        let failed = self.store.failed_reads();
        failed.iter().any(|(segment, (_, error))| segment.log.topic == *topic && !error.is_retryable())
    }
}

impl Exclusive<'_> {
    /// Starts a change to a topic, after completing or undoing an interrupted one.
    pub(crate) fn begin_change(&self, topic: &Topic) -> Result<()> {
        self.state.lifecycle.changing.lock().insert(topic.clone());
        self.settle(topic)
    }

    /// Creates all of each topic's new partitions, or none of them.
    pub(crate) fn create(&self, topics: &[NewTopic<'_>]) -> Vec<Result<()>> {
        // A topic of this name may have been deleted directly in the store. Background work retries a failure.
        if topics.iter().any(|new| self.had_offsets(new.topic)) {
            let _ = self.purge_offsets(Purge::All);
        }
        let results = self.run_all(topics.iter().map(|new| boxed(self.build(new))).collect());
        let mut conclusions = Vec::new();
        for (new, result) in topics.iter().zip(results) {
            let mut recorded = intent::creation(&self.store.policies().stored(), new.topic);
            if result.is_err()
                && let Err(error) = self.undo(new.topic, new.existing, &Creation::of(new), new.actor)
            {
                tracing::warn!(%error, topic = %new.topic, "cannot remove a partly created topic yet");
                recorded = None;
            }
            conclusions.push(boxed(async move {
                let Some(creation) = recorded else { return result };
                result.and(Intent::Create(creation).clear(&self.store, new.topic).await.map_err(Into::into))
            }));
        }
        self.run_all(conclusions)
    }

    async fn build(&self, new: &NewTopic<'_>) -> Result<()> {
        let mut edits = Vec::new();
        if new.existing.is_empty() {
            edits =
                members::for_new_topic(&self.store.policies().stored(), new.topic, new.groups, new.declared, new.mark);
        }
        // One log without settings is whole or absent by itself.
        let creation = Creation::of(new);
        if creation != Creation::ONE_LOG || !edits.is_empty() {
            Intent::Create(creation.clone()).record(&self.store, new.topic).await?;
        }
        let define = async {
            let NewPolicy::Own(fields) = new.policy else { return Ok(()) };
            let define = PolicyChange::Define { name: own_policy(new.topic), fields: fields.clone() };
            self.store.policies().change(define, new.actor).await.map(drop)
        };
        // Together, so that they can share a commit.
        let (marked, defined) = join(self.edit_members(edits), define).await;
        marked?;
        defined?;
        self.complete(new.topic, &creation, new.actor).await
    }

    async fn complete(&self, topic: &Topic, creation: &Creation, actor: &str) -> Result<()> {
        // A snapshot that is held across a commit may have to be copied.
        let policies = || self.store.policies().stored();
        let is_bound = policies().bindings.contains_key(topic);
        if !is_bound && let Some(name) = creation.policy.clone() {
            // Only an existing topic can be bound, and the policy sizes the first segments.
            let segment_bytes = policies().definitions.get(name.as_str()).and_then(|policy| self.segment_bytes(policy));
            let first = LogId { topic: topic.clone(), partition: RangeNumber::default() };
            self.open_all_async(vec![(first, LogOptions { segment_bytes, ..LogOptions::default() })]).await?;
            self.store.policies().change(PolicyChange::Bind { topic: topic.clone(), name }, actor).await?;
        }
        self.open_sized(topic, (0..creation.partitions).filter_map(RangeNumber::new).collect()).await
    }

    /// Deletes the partitions that a creation has added, unless they were written to directly through the store.
    fn undo(&self, topic: &Topic, existing: &[RangeNumber], creation: &Creation, actor: &str) -> Result<()> {
        for log in self.logs(topic)?.iter().rev().filter(|log| existing.binary_search(&log.id().partition).is_err()) {
            if is_unused(log)? {
                self.store.delete_log(topic, log.id().partition)?;
            }
        }
        if creation.policy == Some(own_policy(topic)) {
            block_on(self.delete_own_policy(topic, actor))?;
        }
        block_on(self.remove_members(topic))
    }

    /// Durably makes edits in order. A failure or a crash keeps a prefix of them.
    pub(crate) async fn edit_members(&self, edits: Vec<PolicyEdit>) -> Result<()> {
        for some in edits.chunks(EDITS_PER_COMMIT) {
            self.store.submit_policy_edits(some.to_vec()).await?;
        }
        Ok(())
    }

    /// Removes the members of a topic that has no logs. On a supervised drive, the drive layout decides that.
    pub(super) async fn remove_members(&self, topic: &Topic) -> Result<()> {
        let edits = members::removal_of_all(&self.store.policies().stored(), topic);
        if edits.is_empty() || self.can_go_offline() || !self.store.partitions(topic).await?.is_empty() {
            return Ok(());
        }
        self.edit_members(edits).await
    }

    fn logs(&self, topic: &Topic) -> Result<Vec<Log>> {
        let partitions = block_on(self.store.partitions(topic))?;
        self.find_all(partitions.into_iter().map(|partition| LogId { topic: topic.clone(), partition }))
    }

    /// Replaces the own policy of an existing topic, and binds the topic to it.
    pub(crate) fn bind_own(&self, topic: &Topic, fields: Fields, actor: &str) -> Result<()> {
        self.store.policies().define(&own_policy(topic), fields, actor)?;
        self.store.policies().bind(topic, &own_policy(topic), actor)?;
        self.resize(topic, block_on(self.store.partitions(topic))?)
    }

    /// Deletes topics. One that has a [`Deletion`] is only marked as deleted, and the rest is left to that.
    pub(crate) fn delete(&self, topics: &[OldTopic]) -> Result<()> {
        if topics.iter().any(|old| old.topic.as_bytes() == crate::internal::OFFSETS_TOPIC.as_bytes()) {
            super::record_lost_offsets(&self.store)?;
        }
        self.try_all(topics, |old| boxed(self.mark_deleted(&old.topic)))?;
        let mut has_removed = false;
        for OldTopic { topic, actor } in topics {
            if !self.is_reserved(topic) || !self.is_marked_deleted(topic) {
                self.remove(topic, actor)?;
                has_removed = true;
            }
        }
        if has_removed {
            self.try_purge();
        }
        Ok(())
    }

    /// Deletes a topic, but appends no tombstones for its offsets and state.
    pub(crate) fn delete_logs(&self, topic: &Topic, actor: &str) -> Result<()> {
        block_on(self.mark_deleted(topic)).and_then(|()| self.remove(topic, actor))
    }

    async fn mark_deleted(&self, topic: &Topic) -> Result<()> {
        match Intent::Delete.record(&self.store, topic).await {
            // Deleting is what makes space in a full manifest.
            Err(error @ OperationError::Manifest(ManifestError::Full { .. })) => {
                tracing::warn!(%error, %topic, "a crash would interrupt this deletion");
                Ok(())
            }
            recorded => Ok(recorded?),
        }
    }

    fn try_purge(&self) {
        if let Err(error) = self.load_offsets().and_then(|()| self.purge_within(Purge::Marked)) {
            tracing::info!(%error, "a deleted topic's offsets are void, and are removed later");
        }
    }

    /// Removes a topic with the node as the actor, and audits that.
    pub(crate) fn discard(&self, topic: &Topic) -> Result<()> {
        let remove = || self.remove(topic, ACTOR);
        self.store.audited(ACTOR, remove, |_, base| audit_event("topic_deleted", topic, base)).map(drop)
    }

    /// Deletes a topic's logs, keys and own policy.
    fn remove(&self, topic: &Topic, actor: &str) -> Result<()> {
        self.store.delete_topic(topic)?;
        block_on(self.remove_settings(topic, actor))
    }

    async fn remove_settings(&self, topic: &Topic, actor: &str) -> Result<()> {
        self.state.segment_bytes.lock().remove(topic);
        self.state.files.decrypted.lock().remove(topic);
        self.forget_doubts(topic);
        if let Some(sweeper) = self.sweeper() {
            sweeper.forget(topic);
        }
        // A log that was created meanwhile belongs to a new topic.
        if self.is_marked_deleted(topic) {
            self.store.submit_policy_edits(vec![PolicyEdit::Unbound { topic: topic.clone() }]).await?;
        }
        self.remove_members(topic).await?;
        self.delete_own_policy(topic, actor).await
    }

    pub(crate) async fn delete_own_policy(&self, topic: &Topic, actor: &str) -> Result<()> {
        // A supervised drive does not know whether a new topic of this name has the policy elsewhere.
        if (self.can_go_offline() && !has_internal_name(topic))
            || !self.store.policies().stored().definitions.contains_key(own_policy(topic).as_str())
        {
            return Ok(());
        }
        let name = strandline::PolicyName::new(&own_policy(topic)).map_err(PolicyError::from)?;
        let bound = match self.store.config().host {
            Some(_) => self.store.policies().list_async().await?.bound_to(&name),
            None => self.store.bound_to(&name),
        };
        if bound.is_empty() {
            self.store
                .policies()
                .change(PolicyChange::Delete { name: own_policy(topic), forced: false }, actor)
                .await?;
        }
        Ok(())
    }

    /// Completes an interrupted deletion. Undoes an interrupted creation, unless the topic existed or has records.
    pub(crate) fn settle(&self, topic: &Topic) -> Result<()> {
        let policies = self.store.policies().stored();
        if intent::is_deleting(&policies, topic) {
            self.discard(topic)?;
        }
        let Some(mut creation) = intent::creation(&policies, topic) else { return Ok(()) };
        let logs = self.logs(topic)?;
        if logs.is_empty()
            || (creation.existing == 0
                && logs.iter().try_fold(true, |all, log| is_unused(log).map(|unused| all && unused))?)
        {
            self.undo(topic, &[], &creation, ACTOR)?;
        } else {
            creation.policy.take_if(|name| !policies.definitions.contains_key(name.as_str()));
            // A creation that cannot complete, as under a lower limit, must not keep the topic's records hidden.
            match block_on(self.complete(topic, &creation, ACTOR)) {
                Err(NodeError::Log(error @ (LogError::TooManyLogs { .. } | LogError::ManifestFull { .. }))) => {
                    tracing::warn!(%error, %topic, "cannot add all partitions")
                }
                Err(NodeError::Policy(PolicyError::HostKeepsBindings { .. })) => {
                    block_on(self.complete(topic, &Creation { policy: None, ..creation.clone() }, ACTOR))?
                }
                result => result?,
            }
        }
        Ok(block_on(Intent::Create(creation).clear(&self.store, topic))?)
    }
}

/// Whether nothing was ever written to it.
pub(in crate::node) fn is_unused(log: &Log) -> Result<bool> {
    let info = log.stats().wait()?;
    Ok(info.failed.is_none() && info.bounds.written_end == Offset(0))
}
