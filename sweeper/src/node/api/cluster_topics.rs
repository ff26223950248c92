//! The topics of a cluster. It creates, changes and deletes them on every member, and nothing else may do so on one.

use super::{Consent, Node};
use crate::node::error::{Reason, Result};
use crate::node::markers::{self, ClusterMark};
use crate::node::members;
use crate::node::topic::{NewPolicy, NewTopic, OldTopic, audit_creation, audit_event};
use crate::topic_text::show;
use strandline::{Fields, Log, Policy, RangeNumber, Topic};

/// Names the cluster in the audit log.
const ACTOR: &str = "cluster";
/// Each drive creates a log for its offsets and one for its atomic writes, when it first needs them.
const INTERNAL_LOGS_PER_DRIVE: usize = 2;

/// A topic as its cluster has decided it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterTopic {
    /// Its identity and its place.
    pub mark: ClusterMark,
    /// The number of partitions.
    pub partitions: u32,
    /// Its own policy.
    pub policy: Policy,
    /// The groups that it has at least.
    pub groups: Vec<String>,
    /// Whether the records that the store has under its name are the cluster's, even without a mark.
    pub adopts_records: bool,
}

/// What the cluster does.
impl Node {
    /// Creates or changes a topic of the cluster. A call that is interrupted can be repeated.
    pub fn apply_cluster_topic(&self, topic: &Topic, wanted: &ClusterTopic) -> Result<()> {
        let ClusterTopic { mark, partitions, groups, .. } = wanted;
        let fields = Fields::from(&wanted.policy);
        let mut session = self.controller.change(topic)?;
        let existing = session.partitions(topic)?;
        let known = self.cluster_mark(topic).filter(|_| !existing.is_empty());
        if known.as_ref().is_some_and(|known| known.id != mark.id) {
            return Err(Reason::ClusterTopic
                .because(format!("the store still has another topic {} of the cluster", show(topic))));
        }
        if !existing.is_empty() && known.as_ref() != Some(mark) {
            if known.is_none() && !wanted.adopts_records && self.has_been_used(topic)? {
                return Err(Reason::ClusterTopic.because(format!(
                    "this member has a topic {0} of its own, and so cannot keep the cluster's: save its records, and run `strandline topic delete {0}` here",
                    show(topic)
                )));
            }
            session.edit_members(vec![markers::set_cluster_mark(topic, mark)])?;
        }
        if !existing.is_empty() && self.stored_policies().get(topic).fields != wanted.policy {
            session.bind_own(topic, fields.clone(), ACTOR)?;
        }
        if (0..*partitions).filter_map(RangeNumber::new).any(|partition| existing.binary_search(&partition).is_err()) {
            self.check_groups(groups)?;
            let policy = if existing.is_empty() { NewPolicy::Own(fields.clone()) } else { NewPolicy::Inherited };
            let new = NewTopic::new(topic, *partitions, &policy, ACTOR);
            audit_creation(&self.lead().store, existing.is_empty(), topic, *partitions, ACTOR, || {
                session.create(NewTopic { existing: &existing, groups, mark: Some(mark), ..new })
            })?;
        }
        drop(session);
        self.trust_fields(std::slice::from_ref(topic), &fields, Consent::Everything);
        if !groups.is_empty() {
            self.add_declared_groups(topic, groups)?;
        }
        Ok(())
    }

    /// Whether a topic has ever had a record, or that is unknown.
    pub fn has_been_used(&self, topic: &Topic) -> Result<bool> {
        Ok(self.controller.logs_of(topic)?.iter().any(|log| !log.has_current_bounds() || log.latest().0 > 0))
    }

    /// Deletes a topic of the cluster, if it exists.
    pub fn delete_cluster_topic(&self, topic: &Topic) -> Result<()> {
        let session = self.controller.change(topic)?;
        if session.partitions(topic)?.is_empty() {
            return session.delete_remains(topic);
        }
        let old = OldTopic { topic: topic.clone(), actor: ACTOR.to_owned() };
        let delete = || self.delete_checked(session, &[old]);
        self.lead().store().audited(ACTOR, delete, |_, base| audit_event("topic_deleted", topic, base)).map(drop)
    }

    /// Removes a group from a queue of the cluster, as far as this member leads that.
    pub async fn remove_cluster_group(&self, group: &str, topic: &Topic) -> Result<()> {
        self.remove_from_topic(group, topic).await.map(drop)
    }

    /// How many more partitions a cluster can put on this node. Does not block.
    #[must_use]
    pub fn partitions_left_for_cluster(&self) -> usize {
        self.partitions_left().saturating_sub(INTERNAL_LOGS_PER_DRIVE * self.controller.drives().len())
    }

    /// What marks a topic as a cluster's. Does not block.
    #[must_use]
    pub fn cluster_mark(&self, topic: &Topic) -> Option<ClusterMark> {
        markers::cluster_mark(&self.stored_policies(), topic)
    }
}

/// What everyone else is refused.
impl Node {
    /// Refuses to change a topic of a cluster. `call` is the one of the cluster that makes the change.
    pub(super) fn check_own_topic(&self, topic: &Topic, call: &str) -> Result<()> {
        if self.cluster_mark(topic).is_none() {
            return Ok(());
        }
        Err(Reason::ClusterTopic.because(format!(
            "topic {} belongs to a cluster, and cannot be changed on one member: use the cluster's {call}",
            show(topic)
        )))
    }

    /// A group that the cluster has not declared would hold the queue's records for ever.
    pub(super) fn check_cluster_group(&self, group: &str, topic: &Topic) -> Result<()> {
        let policies = self.stored_policies();
        if !policies.is_queue(topic) || members::contains(&policies, topic, group) || self.cluster_mark(topic).is_none()
        {
            return Ok(());
        }
        Err(Reason::BadGroup.because(format!(
            "{group:?} is not a group of queue {}: correct the name, or add it with the cluster's set_groups",
            show(topic)
        )))
    }

    /// Refuses to take a group from a queue of a cluster, whose other members would keep it.
    pub(super) fn check_removable(&self, group: &str, topic: &Topic) -> Result<()> {
        let policies = self.stored_policies();
        if policies.is_queue(topic) && members::contains(&policies, topic, group) {
            self.check_own_topic(topic, "set_groups")?;
        }
        Ok(())
    }

    /// Refuses an atomic write that could not stay whole in a failover, whoever leads its partitions now.
    pub(super) fn check_placement<'a>(&self, logs: impl Iterator<Item = &'a Log>) -> Result<()> {
        let mut topics = Vec::<&Topic>::new();
        let mut has_role = false;
        for log in logs {
            has_role |= log.stored_role().is_some();
            if !topics.contains(&&log.id().topic) {
                topics.push(&log.id().topic);
            }
        }
        if !has_role || topics.len() < 2 {
            return Ok(());
        }
        let placement_of = |topic: &Topic| self.cluster_mark(topic).map(|mark| mark.placement);
        let first = placement_of(topics[0]);
        let Some(other) = topics[1..].iter().find(|topic| placement_of(topic) != first) else { return Ok(()) };
        let describe = |topic: &Topic| match placement_of(topic) {
            Some(placement) => format!("{} is in {placement:?}", show(topic)),
            None => format!("{} is only on this member", show(topic)),
        };
        Err(Reason::ClusterTopic.because(format!(
            "the topics of one write must be in one placement group, but {} and {}: create them in the cluster with the same placement",
            describe(topics[0]),
            describe(other)
        )))
    }
}
