//! Follows the policy that an application passes with a topic at every start, its *declaration*.
//!
//! A limit that differs from the last declaration is applied if it keeps more, and reported if it keeps less. One that
//! does not differ is left alone, so a later change to the stored policy survives the next start.

use super::Node;
use crate::node::controller::Session;
use crate::node::endangering::endangering_field;
use crate::node::error::Result;
use crate::node::markers;
use crate::node::problem::{Problem, Problems, listed};
use crate::node::topic::{NewPolicy, NewTopic, own_policy};
use crate::topic_text::show;
use antidote::Mutex;
use std::collections::BTreeMap;
use strandline::policy::DefaultRetention;
use strandline::{Fields, Policy, PolicyError, Topic, TopicPolicy};

/// Each copies one of the fields that decide what is deleted.
const LIMITS: [fn(&mut Policy, &Policy); 6] = [
    |to, from| to.max_age_ms = from.max_age_ms,
    |to, from| to.max_bytes = from.max_bytes,
    |to, from| to.delete_retention_ms = from.delete_retention_ms,
    |to, from| {
        to.min_compaction_lag_ms = from.min_compaction_lag_ms;
        // It must not stay below the minimum.
        to.max_compaction_lag_ms = from.max_compaction_lag_ms;
    },
    |to, from| to.cleanup = from.cleanup,
    |to, from| to.rules = from.rules,
];

/// The topics that were declared with limits since the node has opened, each with its declaration unless all of that
/// was applied.
#[derive(Debug, Default)]
pub(super) struct Declarations(Mutex<BTreeMap<Topic, Option<Policy>>>);

impl Declarations {
    pub(super) fn forget(&self, topic: &Topic) {
        self.0.lock().remove(topic);
    }
}

/// What follows from a declaration.
#[derive(Debug, Default)]
pub struct Redeclared {
    /// The topic's new policy, if it changes.
    pub policy: Option<Policy>,
    /// The declared limits that count as applied from now on, if they change.
    pub applied: Option<Policy>,
    /// A field that would keep less.
    pub tighter: Option<&'static str>,
}

/// Compares the limits that are `declared` for a topic with those that are `known` from its last declaration. An omitted
/// limit counts as a change only in the `is_first` call of a run. Later calls may just open the topic.
#[must_use]
pub fn redeclare(
    stored: &TopicPolicy,
    known: &Policy,
    declared: &Policy,
    is_first: bool,
    defaults: DefaultRetention,
) -> Redeclared {
    let mut current = stored.clone();
    let mut applied = known.clone();
    let mut tighter = None;
    for copy in LIMITS {
        let with_declared = |base: &Policy| {
            let mut policy = base.clone();
            copy(&mut policy, declared);
            policy
        };
        let is_omitted = with_declared(&Policy::default()) == Policy::default();
        if with_declared(known) == *known || (is_omitted && !is_first) {
            continue;
        }
        let next = TopicPolicy { fields: with_declared(&current.fields), ..current.clone() };
        match endangering_field(&current, &next, &Policy::default(), defaults) {
            Some(field) => tighter = tighter.or(Some(field)),
            None => {
                current = next;
                applied = with_declared(&applied);
            }
        }
    }
    Redeclared {
        policy: (current != *stored).then_some(current.fields),
        applied: (applied != *known).then_some(applied),
        tighter,
    }
}

impl Node {
    /// `None` if `policy` is invalid or a shared one, or if the application manages the bindings.
    pub(super) fn declared_limits(&self, policy: &NewPolicy) -> Option<Policy> {
        let config = self.store().config();
        let policy = match policy {
            NewPolicy::Inherited if config.host.is_none() => Policy::default(),
            NewPolicy::Own(fields) if config.host.is_none() => fields.policy(&config.host_fields).ok()?,
            _ => return None,
        };
        let mut limits = Policy::default();
        for copy in LIMITS {
            copy(&mut limits, &policy);
        }
        Some(limits)
    }

    /// The policy to bind an existing topic to, if it has none. [`Node::redeclare`] judges the limits of one with records.
    pub(super) fn first_policy(&self, new: NewTopic<'_>) -> Result<NewPolicy> {
        let policies = self.stored_policies();
        let is_unbound = new.declared.is_some() && !policies.bindings.contains_key(new.topic);
        let NewPolicy::Own(fields) = new.policy else { return Ok(new.policy.clone()) };
        if !is_unbound || self.controller.partitions(new.topic)?.is_empty() {
            return Ok(new.policy.clone());
        }
        // Someone has unbound it since the last declaration.
        if markers::declared(&policies, new.topic).is_some() {
            return Ok(NewPolicy::Inherited);
        }
        if !self.has_records(new.topic)? {
            return Ok(new.policy.clone());
        }
        let mut policy = fields.policy(&self.store().config().host_fields).map_err(PolicyError::from)?;
        for copy in LIMITS {
            copy(&mut policy, &Policy::default());
        }
        Ok(Fields::from(policy).into())
    }

    /// Returns whether no limits were declared for the topic since the node has opened.
    pub(super) fn note_declaration(&self, new: NewTopic<'_>) -> bool {
        let mut declarations = self.common.declarations.0.lock();
        let is_first = !declarations.contains_key(new.topic);
        if new.declared.is_some_and(|limits| *limits != Policy::default()) {
            declarations.insert(new.topic.clone(), None);
        }
        is_first
    }

    /// Follows the declaration of a topic that exists. What cannot be applied becomes a problem, and not an error, so
    /// that the application still starts.
    pub(super) fn redeclare(&self, session: &mut Session<'_>, new: NewTopic<'_>) {
        let Some(declared) = new.declared else { return };
        let outcome = self.compare_declaration(new.topic, declared, self.note_declaration(new));
        let stored = store_outcome(session, new, &outcome);
        if let Err(error) = &stored {
            tracing::warn!(%error, topic = %new.topic, "cannot store the topic's declared policy");
        }
        if stored.is_err() || outcome.tighter.is_some() {
            self.common.declarations.0.lock().insert(new.topic.clone(), Some(declared.clone()));
        }
    }

    fn compare_declaration(&self, topic: &Topic, declared: &Policy, is_first: bool) -> Redeclared {
        let policies = self.stored_policies();
        let known = markers::declared(&policies, topic);
        let stored = policies.get(topic);
        let is_shared = stored.policy.as_ref().is_some_and(|name| name.as_str() != own_policy(topic));
        // Someone has chosen a shared policy, and nothing shows that the application has changed its mind since.
        if stored.undefined || (known.is_none() && is_shared) {
            return Redeclared::default();
        }
        let defaults = self.store().policies().default_retention();
        redeclare(&stored, &known.unwrap_or_default(), declared, is_first, defaults)
    }

    /// Does not block.
    pub(super) fn declaration_problems(&self) -> Vec<Problem> {
        let mut unapplied = Vec::new();
        for (topic, declared) in self.common.declarations.0.lock().iter() {
            unapplied.extend(declared.clone().map(|declared| (topic.clone(), declared)));
        }
        let topics = unapplied.iter().filter_map(|(topic, declared)| {
            let Redeclared { policy, tighter, .. } = self.compare_declaration(topic, declared, true);
            let cause = tighter.or(policy.map(|_| "it could not be stored"))?;
            Some(format!("{} ({cause})", show(topic)))
        });
        let mut problems = Problems::default();
        problems.add("policy_not_applied", listed(topics).map(|topics| {
            format!("The application has passed a new policy for these existing topics, and it is not applied: {topics}. A start never applies a limit that deletes more. To apply it, call update_policy or run `strandline topic set`.")
        }));
        problems.0
    }
}

fn store_outcome(session: &mut Session<'_>, new: NewTopic<'_>, outcome: &Redeclared) -> Result<()> {
    if let Some(policy) = &outcome.policy {
        session.bind_own(new.topic, policy.into(), new.actor)?;
    }
    // Last, so that the next start repeats what a crash has interrupted.
    session.edit_members(outcome.applied.iter().map(|limits| markers::declare(new.topic, limits)).collect())
}
