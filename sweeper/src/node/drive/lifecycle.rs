//! The steps of creating and deleting a topic, and their recovery. One change runs at a time.

use super::Drive;
use super::intent::{self, Creation, Intent};
use crate::internal::has_internal_name;
use crate::node::error::{NodeError, Result};
use crate::node::topic::{ACTOR, NewPolicy, audit_event, own_policy};
use crate::sync::lock;
use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Condvar, Mutex, MutexGuard};
use strandline::error::ManifestError;
use strandline::format::manifest::PolicyEdit;
use strandline::pending::block_on;
use strandline::{Fields, Log, LogError, LogId, LogOptions, Offset, OperationError, PolicyError, RangeNumber, Topic};

#[derive(Debug, Default)]
pub(super) struct Lifecycle {
    exclusive: Mutex<()>,
    changing: Mutex<Option<Topic>>,
    /// The topics that have a [`Deletion`].
    deleting: Mutex<BTreeSet<Topic>>,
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
        *lock(&self.state.lifecycle.changing) = None;
    }
}

/// Reserves a topic, so that its logs can be deleted while other topics change.
pub(in crate::node) struct Deletion {
    drive: Drive,
    topic: Topic,
}

impl Deletion {
    /// Completes what [`Exclusive::delete`] has left. After an error, the drive's recovery does.
    pub fn finish(self, actor: &str) -> Result<()> {
        let topic = self.topic.clone();
        let actor = actor.to_owned();
        // Without a marker, the drive has either missed the deletion or completed it.
        if !intent::is_deleting(&self.drive.store.policies().stored(), &topic) {
            return Ok(());
        }
        self.drive.call(move |drive| {
            drive.store.delete_topic(&topic)?;
            let drive = drive.exclusive();
            drive.remove_settings(&topic, &actor).map(|()| drive.try_purge(&topic))
        })
    }
}

impl Drop for Deletion {
    fn drop(&mut self) {
        lock(&self.drive.state.lifecycle.deleting).remove(&self.topic);
        self.drive.state.lifecycle.deleted.notify_all();
    }
}

impl Drive {
    pub(in crate::node) fn reserve_for_deletion(&self, topic: &Topic) -> Deletion {
        lock(&self.state.lifecycle.deleting).insert(topic.clone());
        Deletion { drive: self.clone(), topic: topic.clone() }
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
        Exclusive { drive: self, _guard: lock(&self.state.lifecycle.exclusive) }
    }

    /// Starts a change to a topic, after completing or undoing an interrupted one.
    pub(in crate::node) fn begin_change(&self, topic: &Topic) -> Result<Exclusive<'_>> {
        let drive = self.exclusive();
        *lock(&self.state.lifecycle.changing) = Some(topic.clone());
        drive.settle(topic).map(|()| drive)
    }

    pub(in crate::node) fn is_changing(&self, topic: &Topic) -> bool {
        if lock(&self.state.lifecycle.changing).as_ref() == Some(topic) || self.is_reserved(topic) {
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
        *lock(&self.state.lifecycle.error) = results.into_iter().find_map(|result| Some(result.err()?.to_string()));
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
    /// Creates those of the partitions that are not `existing`: all or none.
    pub fn create(
        &self,
        topic: &Topic,
        partitions: u32,
        existing: &[RangeNumber],
        policy: &NewPolicy,
        actor: &str,
    ) -> Result<()> {
        let name = policy.name(topic);
        let creation =
            Creation { partitions, existing: existing.last().map_or(0, |last| last.get() + 1), policy: name };
        // A topic of this name may have been deleted directly in the store. Background work retries a failure.
        let _ = self.purge_offsets();
        let intent = Intent::Create(creation.clone());
        intent.record(&self.store, topic)?;
        let steps = || {
            if let NewPolicy::Own(fields) = policy {
                self.store.policies().define(&own_policy(topic), fields.clone(), actor)?;
            }
            self.complete(topic, &creation, actor)
        };
        let result = steps();
        if result.is_err()
            && let Err(error) = self.undo(topic, existing, &creation, actor)
        {
            tracing::warn!(%error, %topic, "cannot remove a partly created topic yet");
            return result;
        }
        result.and(intent.clear(&self.store, topic).map_err(Into::into))
    }

    fn complete(&self, topic: &Topic, creation: &Creation, actor: &str) -> Result<()> {
        let policies = self.store.policies().stored();
        if let Some(name) = creation.policy.as_ref().filter(|_| !policies.bindings.contains_key(topic)) {
            // Only an existing topic can be bound, and the policy sizes the first segments.
            let segment_bytes = policies.definitions.get(name.as_str()).and_then(|policy| self.segment_bytes(policy));
            let first = LogId { topic: topic.clone(), range: RangeNumber::default() };
            self.open_all([(first, LogOptions { segment_bytes, ..LogOptions::default() })])?;
            self.store.policies().bind(topic, name, actor)?;
        }
        self.open_sized(topic, (0..creation.partitions).filter_map(RangeNumber::new))
    }

    /// Deletes the partitions that a creation has added, unless they were written to directly through the store.
    fn undo(&self, topic: &Topic, existing: &[RangeNumber], creation: &Creation, actor: &str) -> Result<()> {
        for log in self.logs(topic)?.iter().rev().filter(|log| existing.binary_search(&log.id().range).is_err()) {
            if is_unused(log)? {
                self.store.delete_log(topic, log.id().range)?;
            }
        }
        if creation.policy == Some(own_policy(topic)) {
            self.delete_own_policy(topic, actor)?;
        }
        Ok(())
    }

    fn logs(&self, topic: &Topic) -> Result<Vec<Log>> {
        let partitions = block_on(self.store.ranges(topic))?;
        self.find_all(partitions.into_iter().map(|range| LogId { topic: topic.clone(), range }))
    }

    /// Replaces the own policy of an existing topic, and binds the topic to it.
    pub fn bind_own(&self, topic: &Topic, fields: Fields, actor: &str) -> Result<()> {
        self.store.policies().define(&own_policy(topic), fields, actor)?;
        self.store.policies().bind(topic, &own_policy(topic), actor)?;
        self.resize(topic, block_on(self.store.ranges(topic))?)
    }

    /// Deletes a topic. If it has a [`Deletion`], this only marks it as deleted, and leaves the rest to that.
    pub fn delete(&self, topic: &Topic, actor: &str) -> Result<()> {
        self.mark_deleted(topic)?;
        if self.is_reserved(topic) && intent::is_deleting(&self.store.policies().stored(), topic) {
            return Ok(());
        }
        self.remove(topic, actor).map(|()| self.try_purge(topic))
    }

    /// Deletes a topic, but appends no tombstones for its offsets and state.
    pub fn delete_logs(&self, topic: &Topic, actor: &str) -> Result<()> {
        self.mark_deleted(topic).and_then(|()| self.remove(topic, actor))
    }

    fn mark_deleted(&self, topic: &Topic) -> Result<()> {
        match Intent::Delete.record(&self.store, topic) {
            // Deleting is what makes space in a full manifest.
            Err(error @ OperationError::Manifest(ManifestError::Full { .. })) => {
                tracing::warn!(%error, %topic, "a crash would interrupt this deletion");
                Ok(())
            }
            recorded => Ok(recorded?),
        }
    }

    fn try_purge(&self, topic: &Topic) {
        if let Err(error) = self.load_offsets().and_then(|()| self.purge()) {
            tracing::info!(%error, %topic, "the deleted topic's offsets are void, and are removed later");
        }
    }

    /// Removes a topic with the node as the actor, and audits that.
    pub fn discard(&self, topic: &Topic) -> Result<()> {
        let remove = || self.remove(topic, ACTOR);
        self.store.audited_as(ACTOR, remove, |_, base| audit_event("topic_deleted", topic, base)).map(drop)
    }

    /// Deletes a topic's logs, keys and own policy.
    fn remove(&self, topic: &Topic, actor: &str) -> Result<()> {
        self.store.delete_topic(topic)?;
        self.remove_settings(topic, actor)
    }

    fn remove_settings(&self, topic: &Topic, actor: &str) -> Result<()> {
        lock(&self.state.segment_bytes).remove(topic);
        // A log that was created meanwhile belongs to a new topic.
        if intent::is_deleting(&self.store.policies().stored(), topic) {
            self.store.edit_policies([PolicyEdit::Unbound { topic: topic.clone() }])?;
        }
        self.delete_own_policy(topic, actor)
    }

    pub fn delete_own_policy(&self, topic: &Topic, actor: &str) -> Result<()> {
        // A supervised drive does not know whether a new topic of this name has the policy elsewhere.
        if (self.can_go_offline() && !has_internal_name(topic))
            || !self.store.policies().stored().definitions.contains_key(own_policy(topic).as_str())
        {
            return Ok(());
        }
        let policies = self.store.policies().list()?;
        let own = policies.definitions.get_key_value(own_policy(topic).as_str());
        let bound = |name| {
            if self.store.config().host.is_some() { policies.bound_to(name) } else { self.store.bound_to(name) }
        };
        if let Some((name, _)) = own.filter(|(name, _)| bound(*name).is_empty()) {
            self.store.policies().delete(name.as_str(), false, actor)?;
        }
        Ok(())
    }

    /// Completes an interrupted deletion. Undoes an interrupted creation, unless the topic existed or has records.
    pub fn settle(&self, topic: &Topic) -> Result<()> {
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
            match self.complete(topic, &creation, ACTOR) {
                Err(NodeError::Log(error @ (LogError::TooManyLogs { .. } | LogError::ManifestFull { .. }))) => {
                    tracing::warn!(%error, %topic, "cannot add all partitions")
                }
                Err(NodeError::Policy(PolicyError::HostKeepsBindings { .. })) => {
                    self.complete(topic, &Creation { policy: None, ..creation.clone() }, ACTOR)?
                }
                result => result?,
            }
        }
        Ok(Intent::Create(creation).clear(&self.store, topic)?)
    }
}

/// Whether nothing was ever written to it.
pub(in crate::node) fn is_unused(log: &Log) -> Result<bool> {
    let info = log.stats().wait()?;
    Ok(info.failed.is_none() && info.bounds.written_end == Offset(0))
}
