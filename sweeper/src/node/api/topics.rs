//! Requests about topics, with the checks and audit events that every front end shares.

use super::Node;
use super::grouped::{QueuedCreation, QueuedDeletion};
use crate::internal::{self, ATOMIC_TOPIC, BACKUP_TOPIC, OFFSETS_TOPIC, STATE_TOPIC, has_internal_name};
use crate::node::catalog::{Catalog, TopicEntry};
use crate::node::controller::Session;
use crate::node::error::{NodeError, Reason, Result};
use crate::node::topic::{NewPolicy, NewTopic, OldTopic, audit_creation, audit_event, check_leader, no_such_topic};
use crate::topic_text::show;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline::audit::AuditRecord;
use strandline::pending::block_on;
use strandline::{Audited, Inventory, Log, LogError, LogId, LogInfo, Offset, OperationError, RangeNumber, Topic};

/// Limits on new topics, besides the store's `logs_max`.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct TopicLimits {
    /// The most topics, without internal ones.
    pub topics: Option<usize>,
    /// The most partitions of a topic.
    pub partitions: Option<u32>,
    /// The most partitions of all topics.
    pub logs: Option<usize>,
    /// The most groups with committed offsets, if not 10,000.
    pub groups: Option<usize>,
    /// Allows only the names that Kafka does, and reserves those of internal topics.
    pub kafka_names: bool,
}

/// What a deleted topic held.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Deleted {
    /// Its partition count.
    pub partitions: u64,
    /// Its logical bytes.
    pub bytes: u64,
}

impl Node {
    /// Sets the limits for every front end of this store.
    pub fn set_limits(&self, limits: TopicLimits) {
        *self.common.limits.lock() = limits;
    }

    /// Rises whenever a topic or a policy changes. Cheap, and does not block.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.controller.version().iter().sum()
    }

    /// Wakes every consumer to look for new partitions. Call it after creating some directly in a store. Does not block.
    pub fn announce_partitions(&self) {
        for topic in self.controller.claims.topics() {
            self.controller.claims.note_topic(&topic);
        }
    }

    /// The catalog, with every change that was complete before this call.
    pub fn catalog(&self) -> Result<Arc<Catalog>> {
        self.controller.catalog()
    }

    /// The topics whose entries differ between a catalog and a later one. Does not block.
    pub fn changed_between(&self, old: &Catalog, new: &Catalog) -> BTreeSet<Topic> {
        old.changes_to(new, self.controller.changed_since(old))
    }

    /// The catalog's entry for one topic, at a cost that does not grow with the others.
    pub fn topic(&self, topic: &Topic) -> Result<Option<Arc<TopicEntry>>> {
        self.controller.topic(topic)
    }

    /// The partitions of [`Node::topic`], or none if it does not exist. It needs no thread.
    pub async fn open_partitions(&self, topic: &Topic) -> Result<Vec<Log>> {
        self.controller.open_partitions(topic).await
    }

    /// The topics, each with its partitions.
    pub async fn topics(&self) -> Result<BTreeMap<Topic, Vec<RangeNumber>>> {
        self.controller.topics().await
    }

    /// The segments of the partitions that [`Node::topics`] lists.
    pub fn inventory(&self) -> std::result::Result<Inventory, OperationError> {
        self.controller.inventory()
    }

    /// Like [`Node::inventory`], for one topic.
    pub fn inventory_of(&self, topic: &Topic) -> Result<Inventory> {
        self.controller.inventory_of(topic)
    }

    /// Opens a partition if it exists. While its topic is being changed, this waits for the outcome.
    pub async fn find(&self, topic: &Topic, partition: RangeNumber) -> Result<Option<Log>> {
        self.controller.find(LogId { topic: topic.clone(), partition }).await
    }

    /// Like [`Node::find`], but creates a missing partition.
    pub async fn log(&self, topic: &Topic, partition: RangeNumber) -> Result<Log> {
        if self.cluster_mark(topic).is_some() {
            if let Some(log) = self.find(topic, partition).await? {
                return Ok(log);
            }
            self.check_own_topic(topic, "set_partitions")?;
        }
        self.controller.log(LogId { topic: topic.clone(), partition }).await
    }

    /// Opens those partitions from [`Node::topics`] that still exist.
    pub fn find_all(&self, topic: &Topic, partitions: impl IntoIterator<Item = RangeNumber>) -> Result<Vec<Log>> {
        self.controller.find_all(partitions.into_iter().map(|partition| LogId { topic: topic.clone(), partition }))
    }

    /// Makes the checks of [`Node::create_topic`], and changes nothing.
    pub fn check_new_topic(&self, topic: &Topic, partitions: u32, policy: &NewPolicy) -> Result<()> {
        let limits = *self.common.limits.lock();
        let name = show(topic);
        if topic.as_bytes().is_empty() {
            return Err(Reason::BadTopic.because("the topic name is empty"));
        }
        if limits.kafka_names && topic.as_readable().is_none() {
            return Err(Reason::BadTopic.because(format!(
                "invalid topic name \"{name}\": use letters, digits, '.', '_' and '-', but not '.' or '..'"
            )));
        }
        if limits.kafka_names && has_internal_name(topic) {
            return Err(Reason::BadTopic.because(format!("topic {name} is internal and read-only")));
        }
        if !self.controller.partitions(topic)?.is_empty() {
            return Err(Reason::TopicExists.because(format!("topic {name} already exists")));
        }
        self.check_partitions(0, partitions)?;
        if let Some(limit) = limits.topics
            && self.topics_left(1)? == 0
        {
            return Err(Reason::Limit.because(format!("the limit of {limit} topics is reached: delete one")));
        }
        self.check_policy(topic, policy)
    }

    /// Makes the checks of [`Node::add_partitions`], and returns the existing partitions.
    pub fn check_growth(&self, topic: &Topic, partitions: u32) -> Result<Vec<RangeNumber>> {
        let existing = Some(self.controller.partitions(topic)?).filter(|existing| !existing.is_empty());
        let existing = existing.ok_or_else(|| no_such_topic(topic))?;
        self.check_own_topic(topic, "set_partitions")?;
        self.check_partitions(existing.len(), partitions).map(|()| existing)
    }

    /// How many more partitions the limits allow.
    pub(super) fn partitions_left(&self) -> usize {
        let limits = *self.common.limits.lock();
        // A broker creates these with its first group.
        let is_missing =
            |name: &&'static str| limits.kafka_names && !self.stored_policies().is_internal(&internal::topic(name));
        let taken = self.controller.log_count() + [OFFSETS_TOPIC, STATE_TOPIC].into_iter().filter(is_missing).count();
        limits.logs.unwrap_or(self.store().config().logs_max).saturating_sub(taken)
    }

    /// How many more topics the limit allows, up to `wanted`.
    pub(super) fn topics_left(&self, wanted: usize) -> Result<usize> {
        let limit = self.common.limits.lock().topics.unwrap_or(usize::MAX);
        // There are at least as many logs as topics.
        if self.controller.log_count() + wanted <= limit {
            return Ok(wanted);
        }
        let topics = block_on(self.topics())?.keys().filter(|topic| !has_internal_name(topic)).count();
        Ok(limit.saturating_sub(topics).min(wanted))
    }

    fn check_partitions(&self, existing: usize, wanted: u32) -> Result<()> {
        let limits = *self.common.limits.lock();
        let left = self.partitions_left();
        let advice = match limits.partitions {
            _ if wanted as usize <= existing => format!("use at least {}", existing + 1),
            Some(most) if wanted > most => format!("use at most {most}"),
            _ if wanted as usize - existing > left => {
                format!("use at most the {} that logs_max leaves", existing + left)
            }
            _ => return Ok(()),
        };
        Err(Reason::BadPartitions.because(format!("cannot create {wanted} partitions: {advice}")))
    }

    /// Creates a topic with partitions `0..partitions`. After an error or a crash it is whole or absent.
    pub fn create_topic(&self, topic: &Topic, partitions: u32, policy: &NewPolicy, actor: &str) -> Result<Audited<()>> {
        let new = NewTopic::new(topic, partitions, policy, actor);
        if let Some(created) = self.create_grouped(&self.queue(new)) {
            return Ok(created);
        }
        audit_creation(&self.lead().store, true, topic, partitions, actor, || {
            let mut session = self.controller.change(topic)?;
            self.check_new_topic(topic, partitions, policy)?;
            session.create(new)
        })
    }

    /// Raises a topic's partition count to `partitions`.
    pub fn add_partitions(&self, topic: &Topic, partitions: u32, actor: &str) -> Result<Audited<()>> {
        audit_creation(&self.lead().store, false, topic, partitions, actor, || {
            let mut session = self.controller.change(topic)?;
            let existing = &self.check_growth(topic, partitions)?;
            session.create(NewTopic { existing, ..NewTopic::new(topic, partitions, &NewPolicy::Inherited, actor) })
        })
    }

    /// Opens partitions `0..partitions`, and creates what is missing. A topic that has a policy keeps it, apart
    /// from the limits that `policy` has loosened since the last call.
    pub fn ensure_topic(&self, topic: &Topic, partitions: u32, policy: &NewPolicy, actor: &str) -> Result<Vec<Log>> {
        self.ensure_queued(&self.queue_creation(topic, partitions, policy, &[], actor))
    }

    /// The blocking part of [`Node::ensure_topic`].
    pub fn ensure_queued(&self, queued: &QueuedCreation) -> Result<Vec<Log>> {
        let new @ NewTopic { topic, partitions, .. } = queued.request();
        if self.create_grouped(queued).is_some() {
            let logs = self.find_all(topic, (0..partitions).filter_map(RangeNumber::new))?;
            // Otherwise it was deleted again.
            if logs.len() == partitions as usize {
                self.note_declaration(new);
                return Ok(logs);
            }
        }
        let limit = self.store().config().logs_max;
        if partitions == 0 {
            return Err(
                Reason::BadPartitions.because(format!("topic \"{}\" needs at least one partition", show(topic)))
            );
        }
        if partitions as usize > limit {
            return Err(LogError::TooManyLogs { limit }.into());
        }
        let mut session = self.controller.change(topic)?;
        if self.cluster_mark(topic).is_some() {
            // The cluster's policy stays.
            return self.ensure(&mut session, NewTopic { policy: &NewPolicy::Inherited, ..new });
        }
        let policy = &self.first_policy(new)?;
        let logs = self.ensure(&mut session, NewTopic { policy, ..new })?;
        self.redeclare(&mut session, new);
        Ok(logs)
    }

    pub(super) fn ensure(&self, session: &mut Session<'_>, new: NewTopic<'_>) -> Result<Vec<Log>> {
        let NewTopic { topic, partitions, mut policy, actor, .. } = new;
        if let NewPolicy::Own(fields) = policy {
            self.store().policies().check(fields)?;
        }
        if self.stored_policies().bindings.contains_key(topic) {
            policy = &NewPolicy::Inherited;
        }
        let wanted = || (0..partitions).filter_map(RangeNumber::new);
        let found = self.find_all(topic, wanted())?;
        if found.len() == partitions as usize && matches!(policy, NewPolicy::Inherited) {
            return Ok(found);
        }
        let existing = session.partitions(topic)?;
        if !existing.is_empty() {
            self.check_own_topic(topic, "set_partitions")?;
        }
        audit_creation(&self.lead().store, existing.is_empty(), topic, partitions, actor, || {
            if existing.is_empty() && self.common.limits.lock().topics.is_some() {
                self.check_new_topic(topic, partitions, policy)?;
            }
            self.check_policy(topic, policy)?;
            session.create(NewTopic { existing: &existing, policy, ..new })
        })?;
        self.find_all(topic, wanted())
    }

    /// Makes the checks of [`Node::delete_topic`], and changes nothing.
    pub fn check_deletion(&self, topic: &Topic) -> Result<Deleted> {
        let logs = self.inventory_of(topic)?.remove(topic).ok_or_else(|| no_such_topic(topic))?;
        self.check_own_topic(topic, "delete_topic")?;
        // Deleting it is the last resort for an internal topic that cannot be read.
        if !(has_internal_name(topic) && self.all_drives().iter().any(|drive| drive.is_unreadable(topic))) {
            self.check_unprotected(topic)?;
        }
        self.check_not_jobs(topic)?;
        Ok(Deleted { partitions: logs.len() as u64, bytes: logs.iter().map(LogInfo::byte_size).sum() })
    }

    /// Refuses a topic whose records the node or Raft needs. Does not block.
    pub fn check_unprotected(&self, topic: &Topic) -> Result<()> {
        let policies = self.stored_policies();
        let name = show(topic);
        if policies.is_internal(topic) || name == BACKUP_TOPIC || name == ATOMIC_TOPIC {
            return Err(Reason::InternalTopic
                .because(format!("topic {name} is internal to the broker, which would lose its state")));
        }
        if policies.is_raft(topic) {
            return Err(Reason::RaftTopic.because(format!(
                "topic {name} holds Raft logs, with votes and entries: purge through openraft, or unbind its policy and delete any policy `openraft:{name}` first to override"
            )));
        }
        Ok(())
    }

    /// Refuses to trim a protected log. A replica's offsets log has no policy until first read. Does not block.
    pub fn check_trim(&self, log: &Log) -> Result<()> {
        if log.is_replica() && log.id().topic.as_bytes() == OFFSETS_TOPIC.as_bytes() {
            return Err(Reason::InternalTopic.because(format!("{} holds the leader's consumer offsets", log.id())));
        }
        self.check_not_jobs(&log.id().topic)?;
        self.check_unprotected(&log.id().topic)
    }

    /// Like [`Node::check_trim`], but also refuses a replica, and records that replicas lack. Then waits until none of
    /// the records is [kept](Node::keep_from).
    pub async fn admit_trim(&self, log: &Log, before: Offset) -> Result<()> {
        self.check_trim_to(log, before)?;
        self.until_trimmable(log, before).await
    }

    fn check_trim_to(&self, log: &Log, before: Offset) -> Result<()> {
        match (log.stored_role(), log.high_watermark()) {
            (Some(role), _) if role.is_replica => check_leader(log),
            (Some(_), Some(end)) if (end.plus(1)..=log.latest()).contains(&before) => Err(Reason::NotLeader
                .because(format!("the replicas of {} have confirmed only the offsets below {end}", log.id()))),
            _ => self.check_trim(log),
        }
    }

    /// Deletes a topic with its keys, own policy and committed offsets. Once started, that completes after a crash too.
    pub fn delete_topic(&self, topic: &Topic, actor: &str) -> Result<Audited<Deleted>> {
        self.delete_queued(&self.queue_deletion(topic, actor))
    }

    /// The blocking part of [`Node::delete_topic`].
    pub fn delete_queued(&self, queued: &QueuedDeletion) -> Result<Audited<Deleted>> {
        let deleted = self.delete_requested(queued)?;
        let OldTopic { topic, actor } = queued.request();
        // What a crash leaves here is deleted before a queue of this name is created.
        self.delete_orphaned_jobs(topic, actor)?;
        Ok(deleted)
    }

    fn delete_requested(&self, queued: &QueuedDeletion) -> Result<Audited<Deleted>> {
        if let Some(deleted) = self.delete_grouped(queued) {
            return Ok(deleted);
        }
        let old @ OldTopic { topic, actor } = queued.request();
        let delete = || {
            let mut session = self.controller.change(topic)?;
            // A drive may have created an internal topic since the view was published.
            session.sync();
            let checked = self.check_deletion(topic);
            match &checked {
                Ok(_) => self.delete_checked(session, std::slice::from_ref(old))?,
                Err(NodeError::Refused(Reason::NoSuchTopic, _)) => session.delete_remains(topic)?,
                Err(_) => {}
            }
            checked
        };
        self.lead().store().audited(actor, delete, |deleted, base| {
            let (logs, bytes) = deleted.map(|deleted| (deleted.partitions, deleted.bytes)).unzip();
            AuditRecord { logs, bytes, ..audit_event("topic_deleted", topic, base) }
        })
    }

    pub(super) fn delete_checked(&self, session: Session<'_>, topics: &[OldTopic]) -> Result<()> {
        let mut logs = Vec::new();
        for OldTopic { topic, .. } in topics {
            logs.extend(self.find_all(topic, session.partitions(topic)?).unwrap_or_default());
        }
        session.delete(topics, &logs)?;
        for OldTopic { topic, .. } in topics {
            self.common.declarations.forget(topic);
        }
        // A drive that is away deletes its logs when it returns.
        for log in logs.iter().filter(|log| !log.is_available()) {
            log.mark_deleted();
        }
        self.replication().forget(&logs);
        for OldTopic { topic, .. } in topics {
            self.controller.claims.note_topic(topic);
        }
        Ok(())
    }

    /// Deletes the records before an offset, and returns the log's start. A leader waits for its replicas. Routine trims
    /// have an audit log of their own.
    pub fn trim(&self, log: &Log, before: Offset, is_routine: bool, actor: &str) -> Result<Audited<Offset>> {
        let topic = &log.id().topic;
        let trim = || {
            block_on(self.admit_trim(log, before))?;
            let mut confirmation = self.replication().confirmation();
            confirmation.add(log)?;
            let start = block_on(log.unless_offline(log.trim(before))).unwrap_or(Err(OperationError::ShardGone))?;
            block_on(confirmation.of_new_commits().wait()).map(|()| start)
        };
        self.lead().store().audited(actor, trim, |_, base| AuditRecord {
            is_routine,
            partition: Some(log.id().partition.get()),
            before: Some(before.0),
            ..audit_event("log_trimmed", topic, base)
        })
    }
}

impl Catalog {
    /// Whether no log or policy has changed since. Cheap, and does not block.
    #[must_use]
    pub fn is_current(&self, node: &Node) -> bool {
        self.version == Some(node.controller.version())
    }
}
