//! Requests about topics, with the checks and audit events that every front end shares.

use super::lifecycle::Exclusive;
use super::{BACKUP_TOPIC, Node, NodeError, Reason, Result, intent, lock};
use crate::topic_text::show;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use strandline::audit::{self, AuditRecord};
use strandline::pending::block_on;
use strandline::{
    Audited, Changed, Fields, Log, LogError, LogId, LogInfo, Offset, PolicyChange, PolicyError, PolicyName,
    RangeNumber, Snapshot, SnapshotError, Topic,
};

/// The policy of a new topic.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum NewPolicy {
    /// The global values.
    Inherited,
    /// A policy that is defined already.
    Named(String),
    /// A policy of its own, which is deleted with it.
    Own(Fields),
}

impl From<Fields> for NewPolicy {
    fn from(fields: Fields) -> NewPolicy {
        if fields == Fields::new() { NewPolicy::Inherited } else { NewPolicy::Own(fields) }
    }
}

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

/// The name of a topic's own policy.
#[must_use]
pub fn own_policy(topic: &Topic) -> String {
    str::from_utf8(topic.as_bytes()).map_or_else(|_| format!("topic:{}", show(topic)), |name| format!("topic:{name}"))
}

/// Completes the audit record of an event about a topic.
#[must_use]
pub fn audit_event(event: &'static str, topic: &Topic, base: AuditRecord) -> AuditRecord {
    AuditRecord { event, topic: Some(audit::text(&strandline::shard::topic_text(topic))), ..base }
}

pub(super) fn no_such_topic(topic: &Topic) -> NodeError {
    Reason::NoSuchTopic.because(format!("no topic \"{}\": run `strandline ls` to list topics", show(topic)))
}

pub(super) fn has_internal_name(topic: &Topic) -> bool {
    [super::OFFSETS_TOPIC, super::STATE_TOPIC, BACKUP_TOPIC].iter().any(|name| name.as_bytes() == topic.as_bytes())
}

impl Node {
    /// Sets the limits for every front end of this store.
    pub fn set_limits(&self, limits: TopicLimits) {
        *lock(&self.common().limits) = limits;
    }

    /// Rises whenever a topic or a policy changes. Cheap, and does not block.
    #[must_use]
    pub fn version(&self) -> u64 {
        match self.several() {
            Some(drives) => drives.version(),
            None => self.drive.store.log_changes() + self.drive.store.policies().changes(),
        }
    }

    /// The topics, each with its partitions.
    pub async fn topics(&self) -> Result<BTreeMap<Topic, Vec<RangeNumber>>> {
        if let Some(drives) = self.several() {
            let catalog = &drives.snapshot().catalog;
            return Ok(catalog
                .topics()
                .map(|(topic, entry)| (topic.clone(), entry.partitions.keys().copied().collect()))
                .collect());
        }
        let before = self.stored_policies();
        Ok(self.only_whole(&before, self.drive.store.topics_async().await?, |partition| *partition))
    }

    /// The segments of the partitions that [`Node::topics`] lists.
    #[doc(hidden)]
    pub fn inventory(&self) -> std::result::Result<strandline::Inventory, strandline::VerbError> {
        if let Some(drives) = self.several() {
            return Ok(drives.inventory(None));
        }
        let before = self.stored_policies();
        Ok(self.only_whole(&before, self.drive.store.inventory()?, |log| log.id.range))
    }

    /// Like [`Node::inventory`], for one topic.
    #[doc(hidden)]
    pub fn inventory_of(&self, topic: &Topic) -> Result<strandline::Inventory> {
        if let Some(drives) = self.several() {
            return Ok(drives.inventory(Some(topic)));
        }
        let ids =
            self.whole_partitions(topic)?.into_iter().map(|range| strandline::LogId { topic: topic.clone(), range });
        let before = self.stored_policies();
        Ok(self.only_whole(&before, self.drive.store.inventory_of(ids.collect())?, |log| log.id.range))
    }

    /// Drops what is half created or half deleted from a listing, during which a change may have started or ended.
    fn only_whole<T>(
        &self,
        before: &strandline::Policies,
        mut topics: BTreeMap<Topic, Vec<T>>,
        number: fn(&T) -> RangeNumber,
    ) -> BTreeMap<Topic, Vec<T>> {
        for policies in [before, &self.stored_policies()] {
            for (topic, _) in intent::all(policies) {
                let is_whole = intent::is_whole(policies, &topic);
                topics
                    .entry(topic)
                    .and_modify(|partitions| partitions.retain(|partition| is_whole(&number(partition))));
            }
        }
        topics.retain(|_, partitions| !partitions.is_empty());
        topics
    }

    /// Opens a partition if it exists. While its topic is being changed, this waits for the outcome.
    pub async fn find(&self, topic: &Topic, partition: RangeNumber) -> Result<Option<Log>> {
        if let Some(drives) = self.several() {
            return drives.snapshot().open(topic, partition);
        }
        let found = self.drive.store.find_async(topic, partition).await?;
        if !self.is_changing(topic) {
            return Ok(found);
        }
        let (node, topic) = (self.clone(), topic.clone());
        self.shared.lookups.run(move || Ok(node.change(&topic)?.drive.store.find(&topic, partition)?)).await
    }

    /// Like [`Node::find`], but creates a missing partition.
    pub async fn log(&self, topic: &Topic, partition: RangeNumber) -> Result<Log> {
        if let Some(log) = self.several().and_then(|drives| drives.snapshot().open(topic, partition).transpose()) {
            return log;
        }
        if !self.has_several_drives() && !self.is_changing(topic) {
            let log = self.drive.store.log_async(topic, partition).await?;
            if !self.is_changing(topic) {
                return Ok(log);
            }
        }
        let (node, topic) = (self.clone(), topic.clone());
        self.shared.lookups.run(move || node.change(&topic)?.open_partition(&topic, partition)).await
    }

    /// Opens those partitions from [`Node::topics`] that still exist.
    pub fn find_all(&self, topic: &Topic, partitions: impl IntoIterator<Item = RangeNumber>) -> Result<Vec<Log>> {
        if let Some(snapshot) = self.several().map(|drives| drives.snapshot()) {
            return partitions
                .into_iter()
                .filter_map(|partition| snapshot.open(topic, partition).transpose())
                .collect();
        }
        let found = stream::iter(partitions)
            .map(|partition| self.drive.store.find_async(topic, partition))
            .buffered(self.requests_at_once());
        Ok(block_on(found.try_collect::<Vec<_>>())?.into_iter().flatten().collect())
    }

    fn log_count(&self) -> usize {
        match self.several() {
            Some(drives) => drives.snapshot().catalog.topics().map(|(_, entry)| entry.partitions.len()).sum(),
            None => self.drive.store.log_count(),
        }
    }

    /// The limit is that of all drives together, so that any one can take the partitions of the others.
    pub(super) fn check_log_limit(&self, more: usize) -> Result<()> {
        let limit = self.drive.store.config().logs_max;
        if more > 0 && self.log_count() + more > limit { Err(LogError::TooManyLogs { limit }.into()) } else { Ok(()) }
    }

    /// Leaves capacity in the store's queues for others.
    pub(super) fn requests_at_once(&self) -> usize {
        (self.drive.store.config().outstanding_max / 4).clamp(1, 512)
    }

    /// Makes the checks of [`Node::create_topic`], and changes nothing.
    pub fn check_new_topic(&self, topic: &Topic, partitions: u32, policy: &NewPolicy) -> Result<()> {
        let limits = *lock(&self.common().limits);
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
        if !self.whole_partitions(topic)?.is_empty() {
            return Err(Reason::TopicExists.because(format!("topic {name} already exists")));
        }
        self.check_partitions(0, partitions)?;
        // There are at least as many logs as topics.
        if let Some(limit) = limits.topics.filter(|limit| self.log_count() >= *limit)
            && block_on(self.topics())?.keys().filter(|topic| !has_internal_name(topic)).count() >= limit
        {
            return Err(Reason::Limit.because(format!("the limit of {limit} topics is reached: delete one")));
        }
        self.check_policy(topic, policy)
    }

    /// Makes the checks of [`Node::add_partitions`], and returns the partitions so far.
    pub fn check_growth(&self, topic: &Topic, partitions: u32) -> Result<Vec<RangeNumber>> {
        let existing = Some(self.whole_partitions(topic)?).filter(|existing| !existing.is_empty());
        let existing = existing.ok_or_else(|| no_such_topic(topic))?;
        self.check_partitions(existing.len(), partitions).map(|()| existing)
    }

    /// What [`Node::topics`] lists of one topic.
    pub(super) fn whole_partitions(&self, topic: &Topic) -> Result<Vec<RangeNumber>> {
        if self.has_several_drives() {
            return Ok(self.topic(topic)?.iter().flat_map(|entry| entry.partitions.keys().copied()).collect());
        }
        let before = self.stored_policies();
        let mut partitions = block_on(self.drive.store.ranges(topic))?;
        for policies in [before, self.stored_policies()] {
            partitions.retain(intent::is_whole(&policies, topic));
        }
        Ok(partitions)
    }

    pub(super) fn check_partitions(&self, existing: usize, wanted: u32) -> Result<()> {
        let limits = *lock(&self.common().limits);
        // A broker creates these with its first group.
        let is_missing = |name: &&'static str| {
            limits.kafka_names && !self.stored_policies().is_internal(&crate::internal::topic(name))
        };
        let taken =
            self.log_count() + [super::OFFSETS_TOPIC, super::STATE_TOPIC].into_iter().filter(is_missing).count();
        let left = limits.logs.unwrap_or(self.drive.store.config().logs_max).saturating_sub(taken);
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

    /// Checks that a topic can have this policy.
    pub fn check_policy(&self, topic: &Topic, policy: &NewPolicy) -> Result<()> {
        let policies = self.stored_policies();
        match policy {
            NewPolicy::Inherited => Ok(()),
            NewPolicy::Named(name) if policies.definitions.contains_key(name.as_str()) => Ok(()),
            NewPolicy::Named(name) => {
                Err(PolicyError::NoSuchPolicy { name: PolicyName::new(name).map_err(PolicyError::from)? }.into())
            }
            NewPolicy::Own(fields) => {
                self.drive.store.policies().check(fields)?;
                let name = PolicyName::new(&own_policy(topic)).map_err(PolicyError::from)?;
                let bound =
                    if self.has_several_drives() { policies.bound_to(&name) } else { self.drive.store.bound_to(&name) };
                let Some(other) = bound.into_iter().find(|other| other != topic) else {
                    return Ok(());
                };
                Err(Reason::SharedPolicy.because(format!(
                    "policy {name} also applies to topic {other}: edit the policy, or unbind that topic first"
                )))
            }
        }
    }

    /// Creates a topic with partitions `0..partitions`. After an error or a crash it is whole or absent.
    pub fn create_topic(&self, topic: &Topic, partitions: u32, policy: &NewPolicy, actor: &str) -> Result<Audited<()>> {
        self.audit_creation("topic_created", topic, partitions, actor, || {
            let node = self.change(topic)?;
            node.check_new_topic(topic, partitions, policy)?;
            node.create(topic, partitions, &[], policy, actor)
        })
    }

    /// Raises a topic's partition count to `partitions`.
    pub fn add_partitions(&self, topic: &Topic, partitions: u32, actor: &str) -> Result<Audited<()>> {
        self.audit_creation("partitions_created", topic, partitions, actor, || {
            let node = self.change(topic)?;
            node.create(topic, partitions, &node.check_growth(topic, partitions)?, &NewPolicy::Inherited, actor)
        })
    }

    /// Opens partitions `0..partitions`, and creates what is missing. A topic that has a policy keeps it.
    pub fn ensure_topic(&self, topic: &Topic, partitions: u32, policy: &NewPolicy, actor: &str) -> Result<Vec<Log>> {
        let limit = self.drive.store.config().logs_max;
        if partitions == 0 {
            return Err(
                Reason::BadPartitions.because(format!("topic \"{}\" needs at least one partition", show(topic)))
            );
        }
        if partitions as usize > limit {
            return Err(LogError::TooManyLogs { limit }.into());
        }
        self.change(topic)?.ensure(topic, partitions, policy, actor)
    }

    fn audit_creation(
        &self,
        event: &'static str,
        topic: &Topic,
        partitions: u32,
        actor: &str,
        create: impl FnOnce() -> Result<()>,
    ) -> Result<Audited<()>> {
        self.lead().store().audited_as(actor, create, |_, base| AuditRecord {
            logs: Some(partitions.into()),
            ..audit_event(event, topic, base)
        })
    }

    /// Replaces the own policy of an existing topic, and binds the topic to it. An open table stays compacted unless
    /// `fields` set `cleanup`.
    pub fn set_policy(&self, topic: &Topic, mut fields: Fields, actor: &str) -> Result<()> {
        if self.has_table(topic) && fields.iter().all(|(name, _)| name != "cleanup") {
            fields = fields.with("cleanup", strandline::policy::FieldValue::Text("compact".to_owned()));
        }
        self.change(topic)?.bind_own(topic, fields, actor)
    }

    /// Like [`Node::set_policy`], starting from the fields of the policy that the topic has now.
    #[doc(hidden)]
    pub fn update_policy(&self, topic: &Topic, update: impl FnOnce(Fields) -> Fields, actor: &str) -> Result<()> {
        let node = self.change(topic)?;
        node.check_unprotected(topic)?;
        let current = node.settings(topic)?.policy;
        if let Some(name) = current.policy.filter(|_| current.undefined) {
            return Err(PolicyError::NoSuchPolicy { name }.into());
        }
        node.bind_own(topic, update(current.fields.into()), actor)
    }

    /// Refuses a binding, or with `None` an unbinding, after which a compacted topic would inherit `cleanup = delete`
    /// and let its keys expire. Does not block.
    pub fn check_binding(&self, topic: &Topic, policy: Option<&str>) -> Result<()> {
        let all = self.stored_policies();
        let cleanup = match policy.map(|name| all.definitions.get(name)) {
            Some(None) => return Ok(()), // Binding reports that.
            own => own.flatten().and_then(|policy| policy.cleanup),
        };
        let stays = all.global.cleanup.is_some_and(strandline::Cleanup::compacts);
        if !all.cleanup(topic).compacts() || cleanup.is_some() || stays || all.is_internal(topic) {
            return Ok(());
        }
        Err(Reason::EndsCompaction.because(format!(
            "topic {} is compacted, and would no longer be, so its keys could expire: use a policy that sets cleanup, or add --force",
            show(topic)
        )))
    }

    /// Replaces the global policy values, and applies the segment sizes that follow from them.
    pub fn set_global_policy(&self, fields: Fields, actor: &str) -> Result<()> {
        self.change_policy(PolicyChange::SetGlobal { fields }, actor)?;
        self.follow_policies_now()
    }

    fn follow_policies_now(&self) -> Result<()> {
        let follow = |node: &Node| node.follow_policies(&mut Default::default());
        self.several().map_or_else(|| follow(self), |drives| drives.try_each(follow))
    }

    /// Makes a change to the policies, on every drive.
    pub fn change_policy(&self, change: PolicyChange, actor: &str) -> Result<Changed> {
        let Some(drives) = self.several() else { return Ok(self.drive.store.policies().change(change, actor).wait()?) };
        let _exclusive = self.exclusive();
        drives.change_policy(change, actor)
    }

    /// Makes the checks of [`Node::delete_topic`], and changes nothing.
    pub fn check_deletion(&self, topic: &Topic) -> Result<Deleted> {
        let mut inventory = match self.several() {
            Some(drives) => drives.inventory(Some(topic)),
            None => {
                let ranges = block_on(self.drive.store.ranges(topic))?.into_iter();
                self.drive.store.inventory_of(ranges.map(|range| LogId { topic: topic.clone(), range }).collect())?
            }
        };
        let logs = inventory.remove(topic).ok_or_else(|| no_such_topic(topic))?;
        // Deleting it is the last resort for an internal topic that cannot be read.
        if !(has_internal_name(topic) && self.parts().iter().any(|part| part.is_unreadable(topic))) {
            self.check_unprotected(topic)?;
        }
        Ok(Deleted { partitions: logs.len() as u64, bytes: logs.iter().map(LogInfo::byte_size).sum() })
    }

    pub(super) fn is_unreadable(&self, topic: &Topic) -> bool {
        let failed = self.drive.store.failed_reads();
        failed.iter().any(|(segment, (_, error))| segment.log.topic == *topic && !error.is_retryable())
    }

    /// Refuses a topic whose records the node or Raft needs. Does not block.
    #[doc(hidden)]
    pub fn check_unprotected(&self, topic: &Topic) -> Result<()> {
        let policies = self.stored_policies();
        let name = show(topic);
        if policies.is_internal(topic) || name == BACKUP_TOPIC {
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

    /// The same for one log. A replica's copy of the offsets has no policy until it is first read. Does not block.
    #[doc(hidden)]
    pub fn check_trim(&self, log: &Log) -> Result<()> {
        if log.is_replica() && log.id().topic.as_bytes() == super::OFFSETS_TOPIC.as_bytes() {
            return Err(Reason::InternalTopic.because(format!("{} holds the leader's consumer offsets", log.id())));
        }
        self.check_unprotected(&log.id().topic)
    }

    /// Deletes a topic with its keys, own policy and committed offsets. Once started, that completes after a crash too.
    pub fn delete_topic(&self, topic: &Topic, actor: &str) -> Result<Audited<Deleted>> {
        let delete = || {
            let node = self.change(topic)?;
            let checked = node.check_deletion(topic);
            match &checked {
                Ok(_) => node.delete(topic, actor)?,
                // An earlier attempt may have left its keys.
                Err(NodeError::Refused(Reason::NoSuchTopic, _)) if !self.has_several_drives() => {
                    node.drive.store.delete_topic(topic)?
                }
                Err(_) => {}
            }
            checked
        };
        self.lead().store().audited_as(actor, delete, |deleted, base| {
            let (logs, bytes) = deleted.map(|deleted| (deleted.partitions, deleted.bytes)).unzip();
            AuditRecord { logs, bytes, ..audit_event("topic_deleted", topic, base) }
        })
    }

    /// Deletes the records before an offset, and returns the log's start. Routine trims have an audit log of their own.
    pub fn trim(&self, log: &Log, before: Offset, is_routine: bool, actor: &str) -> Result<Audited<Offset>> {
        let topic = &log.id().topic;
        let trim = || {
            self.check_trim(log)?;
            Ok(block_on(log.unless_offline(log.trim(before))).unwrap_or(Err(strandline::VerbError::ShardGone))?)
        };
        self.lead().store().audited_as(actor, trim, |_, base| AuditRecord {
            is_routine,
            range: Some(log.id().range.get()),
            before: Some(before.0),
            ..audit_event("log_trimmed", topic, base)
        })
    }

    /// Takes a [snapshot](strandline::Store::snapshot) in which every topic is whole. Several drives take one each,
    /// and this returns that of the first, or the first error.
    pub fn snapshot(&self, name: &str, actor: &str) -> std::result::Result<Audited<Snapshot>, SnapshotError> {
        let _exclusive = self.exclusive();
        let (name, actor) = (name.to_owned(), actor.to_owned());
        let results = self.on_each_drive(move |node| Ok(node.store().snapshot(&name, &actor)));
        let results = results.into_iter().map(|result| result.unwrap_or(Err(strandline::VerbError::ShardGone.into())));
        results.collect::<std::result::Result<Vec<_>, _>>().map(|mut all| all.swap_remove(0))
    }
}

impl Exclusive<'_> {
    fn open_partition(&self, topic: &Topic, partition: RangeNumber) -> Result<Log> {
        let Some(drives) = self.several() else { return Ok(self.drive.store.log(topic, partition)?) };
        if drives.snapshot().log(topic, partition).is_none() {
            self.check_log_limit(1)?;
            drives.create(topic, [partition].into_iter(), &NewPolicy::Inherited)?;
        }
        drives.snapshot().open(topic, partition)?.ok_or_else(|| no_such_topic(topic))
    }
    pub fn ensure(&self, topic: &Topic, partitions: u32, mut policy: &NewPolicy, actor: &str) -> Result<Vec<Log>> {
        if let NewPolicy::Own(fields) = policy {
            self.drive.store.policies().check(fields)?;
        }
        if self.stored_policies().bindings.contains_key(topic) {
            policy = &NewPolicy::Inherited;
        }
        let wanted = || (0..partitions).filter_map(RangeNumber::new);
        let found = self.find_all(topic, wanted())?;
        if found.len() == partitions as usize && matches!(policy, NewPolicy::Inherited) {
            return Ok(found);
        }
        let existing = self.partitions(topic)?;
        let event = if existing.is_empty() { "topic_created" } else { "partitions_created" };
        self.audit_creation(event, topic, partitions, actor, || {
            if existing.is_empty() && actor != super::ACTOR && lock(&self.common().limits).topics.is_some() {
                self.check_new_topic(topic, partitions, policy)?;
            }
            self.check_policy(topic, policy)?;
            self.create(topic, partitions, &existing, policy, actor)
        })?;
        self.find_all(topic, wanted())
    }

    pub fn bind_own(&self, topic: &Topic, fields: Fields, actor: &str) -> Result<()> {
        let partitions = self.partitions(topic)?;
        if partitions.is_empty() {
            return Err(PolicyError::NoSuchTopic { topic: topic.clone() }.into());
        }
        // Defining checks the fields, and audits a refusal.
        self.check_policy(topic, &NewPolicy::Own(Fields::new()))?;
        if let Some(drives) = self.several() {
            drives.change_policy(PolicyChange::Define { name: own_policy(topic), fields }, actor)?;
            if self.stored_policies().bindings.get(topic).is_none_or(|name| name.as_str() != own_policy(topic)) {
                drives.change_policy(PolicyChange::Bind { topic: topic.clone(), name: own_policy(topic) }, actor)?;
            }
            return self.follow_policies_now();
        }
        self.drive.store.policies().define(&own_policy(topic), fields, actor)?;
        self.drive.store.policies().bind(topic, &own_policy(topic), actor)?;
        self.resize(topic, partitions)
    }
}
