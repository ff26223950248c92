//! The names, policies and audit events of topics.

use super::error::{NodeError, Reason, Result};
use super::markers::ClusterMark;
use crate::topic_text::show;
use strandline::audit::{self, AuditRecord};
use strandline::{Audited, Fields, Log, LogId, Policy, RangeNumber, Store, Topic};

/// Names the node in the audit log, for what it does by itself.
pub(super) const ACTOR: &str = "node";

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

impl NewPolicy {
    /// The policy to bind the topic to.
    pub(super) fn name(&self, topic: &Topic) -> Option<String> {
        match self {
            NewPolicy::Inherited => None,
            NewPolicy::Named(name) => Some(name.clone()),
            NewPolicy::Own(_) => Some(own_policy(topic)),
        }
    }
}

/// The name of a topic's own policy.
#[must_use]
pub fn own_policy(topic: &Topic) -> String {
    str::from_utf8(topic.as_bytes()).map_or_else(|_| format!("topic:{}", show(topic)), |name| format!("topic:{name}"))
}

/// Completes the audit record of an event about a topic.
#[must_use]
pub fn audit_event(event: &'static str, topic: &Topic, base: AuditRecord) -> AuditRecord {
    AuditRecord { event, topic: Some(audit::text(&strandline::topic_text(topic))), ..base }
}

/// Runs `create`, and audits it as a new topic if `is_new`, or else as added partitions.
pub(super) fn audit_creation(
    store: &Store,
    is_new: bool,
    topic: &Topic,
    partitions: u32,
    actor: &str,
    create: impl FnOnce() -> Result<()>,
) -> Result<Audited<()>> {
    let event = if is_new { "topic_created" } else { "partitions_created" };
    store.audited(actor, create, |_, base| AuditRecord {
        logs: Some(partitions.into()),
        ..audit_event(event, topic, base)
    })
}

pub(super) fn check_undeleted(log: &Log) -> Result<()> {
    if log.is_deleted() { Err(no_such_topic(&log.id().topic)) } else { Ok(()) }
}

/// Fails if the log is deleted, or has a replication role and is not the current leader.
pub(super) fn check_leader(log: &Log) -> Result<()> {
    check_undeleted(log)?;
    log.check_leader().map_err(|error| Reason::NotLeader.because(error.to_string()))
}

pub(super) fn no_such_topic(topic: &Topic) -> NodeError {
    Reason::NoSuchTopic.because(format!("no topic \"{}\": run `strandline ls` to list topics", show(topic)))
}

/// A request to create those of partitions `0..partitions` that are not `existing`.
#[derive(Clone, Copy)]
pub(super) struct NewTopic<'a> {
    pub topic: &'a Topic,
    pub partitions: u32,
    pub existing: &'a [RangeNumber],
    pub policy: &'a NewPolicy,
    /// Its members, if nothing of it exists.
    pub groups: &'a [String],
    /// The limits that the application passes at every start, if it is the caller.
    pub declared: Option<&'a Policy>,
    /// Its mark, if a cluster creates it.
    pub mark: Option<&'a ClusterMark>,
    pub actor: &'a str,
}

impl<'a> NewTopic<'a> {
    pub(crate) fn new(topic: &'a Topic, partitions: u32, policy: &'a NewPolicy, actor: &'a str) -> NewTopic<'a> {
        NewTopic { topic, partitions, existing: &[], policy, groups: &[], declared: None, mark: None, actor }
    }

    pub(crate) fn logs(&self) -> impl Iterator<Item = LogId> {
        (0..self.partitions)
            .filter_map(RangeNumber::new)
            .map(|partition| LogId { topic: self.topic.clone(), partition })
    }
}

/// A request to delete a topic.
#[derive(Clone, Debug)]
pub(super) struct OldTopic {
    pub topic: Topic,
    pub actor: String,
}
