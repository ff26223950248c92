//! The steps of creating and deleting a topic, and their recovery. One change runs at a time.

use super::NodeError;
use super::intent::{self, Creation, Intent};
use super::{ACTOR, NewPolicy, Node, Result, lock, own_policy};
use std::ops::Deref;
use std::sync::{Mutex, MutexGuard};
use strandline::error::ManifestError;
use strandline::format::manifest::PolicyEdit;
use strandline::{Log, LogOptions, Offset, RangeNumber, Topic, VerbError};
use strandline::{LogError, PolicyError};

#[derive(Debug, Default)]
pub(super) struct Lifecycle {
    exclusive: Mutex<()>,
    changing: Mutex<Option<Topic>>,
    /// Why the last recovery is incomplete.
    pub error: Mutex<Option<String>>,
}

/// A node on which no other change runs.
pub(super) struct Exclusive<'a> {
    node: &'a Node,
    /// That of its store, unless it has several.
    own: Option<MutexGuard<'a, ()>>,
    _drives: Option<MutexGuard<'a, ()>>,
}

impl Deref for Exclusive<'_> {
    type Target = Node;

    fn deref(&self) -> &Node {
        self.node
    }
}

impl Drop for Exclusive<'_> {
    fn drop(&mut self) {
        if self.own.is_some() {
            *lock(&self.shared.lifecycle.changing) = None;
        }
    }
}

impl Node {
    pub(super) fn exclusive(&self) -> Exclusive<'_> {
        let _drives = self.set.as_ref().map(|set| lock(&set.drives.changing));
        let own = (!self.has_several_drives()).then(|| lock(&self.shared.lifecycle.exclusive));
        Exclusive { node: self, own, _drives }
    }

    /// Starts a change to a topic, after settling the previous one.
    pub(super) fn change(&self, topic: &Topic) -> Result<Exclusive<'_>> {
        let node = self.exclusive();
        if node.own.is_some() {
            *lock(&self.shared.lifecycle.changing) = Some(topic.clone());
            node.settle(topic)?;
        }
        Ok(node)
    }

    pub(super) fn is_changing(&self, topic: &Topic) -> bool {
        if lock(&self.shared.lifecycle.changing).as_ref() == Some(topic) {
            return true;
        }
        let policies = self.drive.store.policies().stored();
        intent::is_deleting(&policies, topic) || intent::creation(&policies, topic).is_some()
    }

    /// Settles interrupted changes to topics and loads the consumer offsets. What fails becomes a
    /// [problem](Node::problems), and the background work retries it.
    pub fn recover(&self) {
        let node = self.exclusive();
        if let Some(drives) = self.several() {
            return drives.sync();
        }
        let mut results =
            Vec::from_iter(intent::all(&self.drive.store.policies().stored()).map(|(topic, _)| node.settle(&topic)));
        results.push(node.load_offsets().and_then(|()| node.purge()));
        *lock(&self.shared.lifecycle.error) = results.into_iter().find_map(|result| Some(result.err()?.to_string()));
    }
}

impl Exclusive<'_> {
    pub fn partitions(&self, topic: &Topic) -> Result<Vec<RangeNumber>> {
        if self.has_several_drives() {
            return self.whole_partitions(topic);
        }
        Ok(strandline::pending::block_on(self.drive.store.ranges(topic))?)
    }

    /// Creates those of the partitions that are not `existing`: all or none.
    pub fn create(
        &self,
        topic: &Topic,
        partitions: u32,
        existing: &[RangeNumber],
        policy: &NewPolicy,
        actor: &str,
    ) -> Result<()> {
        if let Some(drives) = self.several() {
            self.check_log_limit((partitions as usize).saturating_sub(existing.len()))?;
            return drives.create(topic, (0..partitions).filter_map(RangeNumber::new), policy);
        }
        let name = match policy {
            NewPolicy::Inherited => None,
            NewPolicy::Named(name) => Some(name.clone()),
            NewPolicy::Own(_) => Some(own_policy(topic)),
        };
        let creation =
            Creation { partitions, existing: existing.last().map_or(0, |last| last.get() + 1), policy: name };
        // A topic of this name may have been deleted past the node. The background work retries a failure.
        let _ = self.purge_offsets();
        let intent = Intent::Create(creation.clone());
        intent.record(&self.drive.store, topic)?;
        let steps = || {
            if let NewPolicy::Own(fields) = policy {
                self.drive.store.policies().define(&own_policy(topic), fields.clone(), actor)?;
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
        result.and(intent.clear(&self.drive.store, topic).map_err(Into::into))
    }

    fn complete(&self, topic: &Topic, creation: &Creation, actor: &str) -> Result<()> {
        let policies = self.drive.store.policies().stored();
        if let Some(name) = creation.policy.as_ref().filter(|_| !policies.bindings.contains_key(topic)) {
            // Only an existing topic can be bound, and the policy sizes the first segments.
            let segment_bytes = policies.definitions.get(name.as_str()).and_then(|policy| self.segment_bytes(policy));
            self.drive.store.log_with(
                topic,
                RangeNumber::default(),
                LogOptions { segment_bytes, ..LogOptions::default() },
            )?;
            self.drive.store.policies().bind(topic, name, actor)?;
        }
        self.open_sized(topic, (0..creation.partitions).filter_map(RangeNumber::new))
    }

    /// Deletes the partitions that a creation has added, unless they were written to past the node.
    fn undo(&self, topic: &Topic, existing: &[RangeNumber], creation: &Creation, actor: &str) -> Result<()> {
        for log in self.logs(topic)?.iter().rev().filter(|log| existing.binary_search(&log.id().range).is_err()) {
            if is_unused(log)? {
                self.drive.store.delete_log(topic, log.id().range)?;
            }
        }
        if creation.policy == Some(own_policy(topic)) {
            self.delete_own_policy(topic, actor)?;
        }
        Ok(())
    }

    fn logs(&self, topic: &Topic) -> Result<Vec<Log>> {
        self.find_all(topic, self.partitions(topic)?)
    }

    pub fn delete(&self, topic: &Topic, actor: &str) -> Result<()> {
        if let Some(drives) = self.several() {
            return drives.delete(topic);
        }
        match Intent::Delete.record(&self.drive.store, topic) {
            // Deleting is what makes space in a full manifest.
            Err(error @ VerbError::Manifest(ManifestError::Full { .. })) => {
                tracing::warn!(%error, %topic, "a crash would interrupt this deletion")
            }
            recorded => recorded?,
        }
        self.remove(topic, actor)?;
        if let Err(error) = self.load_offsets().and_then(|()| self.purge()) {
            tracing::info!(%error, %topic, "the deleted topic's offsets are void, and are removed later");
        }
        Ok(())
    }

    /// Removes a topic on the node's own account, and audits that.
    pub fn discard(&self, topic: &Topic) -> Result<()> {
        let remove = || self.remove(topic, ACTOR);
        self.drive.store.audited_as(ACTOR, remove, |_, base| super::audit_event("topic_deleted", topic, base)).map(drop)
    }

    /// Deletes a topic's logs, keys and own policy.
    fn remove(&self, topic: &Topic, actor: &str) -> Result<()> {
        self.drive.store.delete_topic(topic)?;
        lock(&self.drive.state.segment_bytes).remove(topic);
        // A log that was created meanwhile belongs to a new topic.
        if intent::is_deleting(&self.drive.store.policies().stored(), topic) {
            self.drive.store.edit_policies([PolicyEdit::Unbound { topic: topic.clone() }])?;
        }
        self.delete_own_policy(topic, actor)
    }

    pub fn delete_own_policy(&self, topic: &Topic, actor: &str) -> Result<()> {
        if !self.drive.store.policies().stored().definitions.contains_key(own_policy(topic).as_str()) {
            return Ok(());
        }
        let policies = self.drive.store.policies().list()?;
        let own = policies.definitions.get_key_value(own_policy(topic).as_str());
        let bound = |name| {
            if self.drive.store.config().host.is_some() {
                policies.bound_to(name)
            } else {
                self.drive.store.bound_to(name)
            }
        };
        if let Some((name, _)) = own.filter(|(name, _)| bound(*name).is_empty()) {
            self.drive.store.policies().delete(name.as_str(), false, actor)?;
        }
        Ok(())
    }

    /// Completes a deletion. Takes a creation back, unless the topic existed before or has records.
    pub fn settle(&self, topic: &Topic) -> Result<()> {
        let policies = self.drive.store.policies().stored();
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
            // An intent that cannot be met, as under a lower limit, must not lock the topic's records away.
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
        Ok(Intent::Create(creation).clear(&self.drive.store, topic)?)
    }
}

fn is_unused(log: &Log) -> Result<bool> {
    let info = log.stats().wait()?;
    Ok(info.failed.is_none() && info.bounds.written_end == Offset(0))
}
