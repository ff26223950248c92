//! Group commit for creating and deleting topics.
//!
//! A caller queues its request, and then either finds it done or serves all that are queued. A group takes only the
//! requests that pass their checks, and reports only successes. The other callers go on alone, and get their own errors.

use super::{Deleted, Node};
use crate::internal::has_internal_name;
use crate::node::controller::Session;
use crate::node::topic::{NewPolicy, NewTopic, OldTopic, audit_event};
use antidote::Mutex;
use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};
use strandline::audit::AuditRecord;
use strandline::{Audited, Policy, Topic};

/// Other changes wait for a group, and its markers count towards the limit on policies.
const TOPICS_MAX: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Queues {
    creations: Queue<QueuedCreation>,
    deletions: Queue<QueuedDeletion>,
}

#[derive(Debug)]
struct Queue<T> {
    waiting: Mutex<VecDeque<Weak<T>>>,
    /// Held while a group runs. It is taken before the session.
    leader: Mutex<()>,
}

impl<T> Default for Queue<T> {
    fn default() -> Queue<T> {
        Queue { waiting: Mutex::default(), leader: Mutex::default() }
    }
}

impl<T> Queue<T> {
    fn push(&self, request: T) -> Arc<T> {
        let request = Arc::new(request);
        self.waiting.lock().push_back(Arc::downgrade(&request));
        request
    }

    /// Takes the oldest requests.
    fn take(&self) -> Vec<Arc<T>> {
        let mut waiting = self.waiting.lock();
        let count = waiting.len().min(TOPICS_MAX);
        waiting.drain(..count).filter_map(|request| request.upgrade()).collect()
    }
}

/// Set when a group is done with a request. `None` leaves the request to its caller.
type Outcome<T> = OnceLock<Option<Audited<T>>>;

/// A creation that may share its commits.
#[derive(Debug)]
pub struct QueuedCreation {
    topic: Topic,
    partitions: u32,
    policy: NewPolicy,
    groups: Vec<String>,
    declared: Option<Policy>,
    actor: String,
    outcome: Outcome<()>,
}

impl QueuedCreation {
    pub(super) fn request(&self) -> NewTopic<'_> {
        NewTopic {
            topic: &self.topic,
            partitions: self.partitions,
            existing: &[],
            policy: &self.policy,
            groups: &self.groups,
            declared: self.declared.as_ref(),
            mark: None,
            actor: &self.actor,
        }
    }
}

/// A deletion that may share its commits.
#[derive(Debug)]
pub struct QueuedDeletion {
    request: OldTopic,
    outcome: Outcome<Deleted>,
}

impl QueuedDeletion {
    pub(super) fn request(&self) -> &OldTopic {
        &self.request
    }
}

impl Node {
    /// Lets a creation share commits while it waits for [`Node::ensure_queued`]. Does not block.
    ///
    /// A new topic has `groups` as its members from its start.
    pub fn queue_creation(
        &self,
        topic: &Topic,
        partitions: u32,
        policy: &NewPolicy,
        groups: &[String],
        actor: &str,
    ) -> Arc<QueuedCreation> {
        let declared = self.declared_limits(policy);
        self.queue(NewTopic { groups, declared: declared.as_ref(), ..NewTopic::new(topic, partitions, policy, actor) })
    }

    pub(super) fn queue(&self, new: NewTopic<'_>) -> Arc<QueuedCreation> {
        self.common.queues.creations.push(QueuedCreation {
            topic: new.topic.clone(),
            partitions: new.partitions,
            policy: new.policy.clone(),
            groups: new.groups.to_vec(),
            declared: new.declared.cloned(),
            actor: new.actor.to_owned(),
            outcome: Outcome::new(),
        })
    }

    /// Lets a deletion share commits while it waits for [`Node::delete_queued`]. Does not block.
    pub fn queue_deletion(&self, topic: &Topic, actor: &str) -> Arc<QueuedDeletion> {
        let request = OldTopic { topic: topic.clone(), actor: actor.to_owned() };
        self.common.queues.deletions.push(QueuedDeletion { request, outcome: Outcome::new() })
    }

    pub(super) fn create_grouped(&self, own: &QueuedCreation) -> Option<Audited<()>> {
        self.serve(&self.common.queues.creations, own, |queued| &queued.outcome, Node::create_group)
    }

    pub(super) fn delete_grouped(&self, own: &QueuedDeletion) -> Option<Audited<Deleted>> {
        self.serve(&self.common.queues.deletions, own, |queued| &queued.outcome, Node::delete_group_of_topics)
    }

    /// Runs groups until one has had the caller's `own` request. `run` returns how many requests it has examined.
    fn serve<T, R: Clone>(
        &self,
        queue: &Queue<T>,
        own: &T,
        outcome: fn(&T) -> &Outcome<R>,
        run: fn(&Node, Session<'_>, &[Arc<T>]) -> usize,
    ) -> Option<Audited<R>> {
        while outcome(own).get().is_none() {
            let _leader = queue.leader.lock();
            if outcome(own).get().is_some() || queue.waiting.lock().is_empty() {
                break;
            }
            // Requests gather while this waits.
            let session = self.controller.session();
            let group = queue.take();
            let examined = if group.len() > 1 { run(self, session, &group) } else { group.len() };
            for request in &group[..examined] {
                outcome(request).get_or_init(|| None);
            }
            for request in group[examined..].iter().rev() {
                queue.waiting.lock().push_front(Arc::downgrade(request));
            }
        }
        outcome(own).get()?.clone()
    }

    fn create_group(&self, mut session: Session<'_>, all: &[Arc<QueuedCreation>]) -> usize {
        let topics_max = self.topics_left(all.len()).unwrap_or(0);
        let mut partitions_left = self.partitions_left().min(self.home.requests_at_once());
        let mut group = Vec::<&QueuedCreation>::new();
        let mut examined = 0;
        for queued in all {
            let NewTopic { topic, partitions, policy, .. } = queued.request();
            let fits = partitions as usize <= partitions_left && group.len() < topics_max;
            if !fits && !group.is_empty() {
                break;
            }
            examined += 1;
            // The checks of a topic that shares another's own policy depend on their order.
            let shares_policy = matches!(policy, NewPolicy::Named(name) if name.starts_with("topic:"));
            let is_independent = !shares_policy && group.iter().all(|other| other.topic != *topic);
            if fits
                && is_independent
                && join(&mut session, topic)
                && self.check_new_topic(topic, partitions, policy).is_ok()
            {
                partitions_left -= partitions as usize;
                group.push(queued);
            }
        }
        let requests = Vec::from_iter(group.iter().map(|queued| queued.request()));
        if requests.is_empty() {
            return examined;
        }
        let mut results = session.create_all(&requests).unwrap_or_default().into_iter();
        drop(session);
        group.retain(|_| matches!(results.next(), Some(Ok(()))));
        let records = group.iter().map(|new| record("topic_created", &new.topic, new.partitions.into(), &new.actor));
        let unaudited = self.lead().store.audit_all(records.collect());
        for queued in group {
            queued.outcome.get_or_init(|| Some(Audited { done: (), unaudited: unaudited.clone() }));
        }
        examined
    }

    fn delete_group_of_topics(&self, mut session: Session<'_>, all: &[Arc<QueuedDeletion>]) -> usize {
        session.sync();
        let mut partitions_left = self.home.requests_at_once() as u64;
        let mut group = Vec::<(&QueuedDeletion, Deleted)>::new();
        let mut examined = 0;
        for queued in all {
            let topic = &queued.request.topic;
            let is_first = group.iter().all(|(other, _)| other.request.topic != *topic);
            if is_first
                && join(&mut session, topic)
                && let Ok(deleted) = self.check_deletion(topic)
            {
                if deleted.partitions <= partitions_left {
                    partitions_left -= deleted.partitions;
                    group.push((queued, deleted));
                } else if !group.is_empty() {
                    break;
                }
            }
            examined += 1;
        }
        let requests = Vec::from_iter(group.iter().map(|(queued, _)| queued.request.clone()));
        if requests.is_empty() {
            return examined;
        }
        if self.delete_checked(session, &requests).is_err() {
            // Some may be gone all the same. A repeated deletion would not find or audit them.
            group.retain(|(queued, _)| self.is_removed(&queued.request.topic));
        }
        let mut records = Vec::new();
        for (QueuedDeletion { request, .. }, deleted) in &group {
            let record = record("topic_deleted", &request.topic, deleted.partitions, &request.actor);
            records.push(AuditRecord { bytes: Some(deleted.bytes), ..record });
        }
        let unaudited = self.lead().store.audit_all(records);
        for (queued, done) in group {
            queued.outcome.get_or_init(|| Some(Audited { done, unaudited: unaudited.clone() }));
        }
        examined
    }

    /// Whether a topic has neither logs nor keys left.
    fn is_removed(&self, topic: &Topic) -> bool {
        self.controller.change(topic).is_ok_and(|session| {
            session.partitions(topic).is_ok_and(|left| left.is_empty()) && session.delete_remains(topic).is_ok()
        })
    }
}

/// Extends a change to a topic, unless that is internal or has to wait.
fn join(session: &mut Session<'_>, topic: &Topic) -> bool {
    !has_internal_name(topic) && !session.is_reserved(topic) && session.include(topic).is_ok()
}

fn record(event: &'static str, topic: &Topic, partitions: u64, actor: &str) -> AuditRecord {
    audit_event(event, topic, AuditRecord { actor: actor.to_owned(), logs: Some(partitions), ..AuditRecord::default() })
}
