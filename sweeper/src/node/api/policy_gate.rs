//! The gate of policy changes: a value that a topic would newly inherit deletes nothing without the caller's consent.

use super::Node;
use crate::internal::has_internal_name;
use crate::node::endangering::endangering_field;
use crate::node::error::{Reason, Result};
use crate::node::members;
use crate::node::problem::listed;
use crate::node::topic::own_policy;
use crate::passes::inputs::last_run::LastRun;
use crate::topic_text::show;
use std::collections::BTreeMap;
use strandline::pending::block_on;
use strandline::{Fields, Log, Policies, Policy, PolicyChange, PolicyName, Topic, TopicPolicy};

/// What the caller of a policy change allows to delete records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consent {
    /// The fields that the change sets.
    NamedFields,
    /// Also the values that topics inherit afterwards.
    Everything,
}

impl Consent {
    /// The meaning of a flag such as `--force`.
    #[must_use]
    pub fn from_force(is_forced: bool) -> Consent {
        if is_forced { Consent::Everything } else { Consent::NamedFields }
    }
}

fn bind(topic: &mut TopicPolicy, name: Option<&PolicyName>, fields: &Policy) {
    topic.policy = name.cloned();
    topic.undefined = false;
    topic.fields = fields.clone();
}

impl Node {
    /// Refuses a change that needs [`Consent::Everything`]. An invalid change passes, since the store refuses and audits
    /// that.
    pub fn check_policy_change(&self, change: &PolicyChange) -> Result<()> {
        match change {
            PolicyChange::Define { name, fields } => {
                let (Ok(name), Some(policy)) = (PolicyName::new(name), self.parse(fields)) else { return Ok(()) };
                let all = self.policies()?;
                self.check_topics(&all, all.bound_to(&name), &policy, |topic| bind(topic, Some(&name), &policy))
            }
            PolicyChange::Bind { topic, name } => {
                let all = self.stored_policies();
                let Some((name, policy)) = all.definitions.get_key_value(name.as_str()) else { return Ok(()) };
                self.check_topics(&all, [topic.clone()], policy, |topic| bind(topic, Some(name), policy))
            }
            PolicyChange::Unbind { topic } => {
                let none = Policy::default();
                self.check_topics(&self.stored_policies(), [topic.clone()], &none, |topic| bind(topic, None, &none))
            }
            PolicyChange::SetGlobal { fields } => {
                let Some(global) = self.parse(fields) else { return Ok(()) };
                let topics = block_on(self.topics())?.into_keys();
                self.check_topics(&*self.policies()?, topics, &global, |topic| topic.global = global.clone())
            }
            // The topics of a deleted policy keep their records, and the end of a hold changes no policy.
            _ => Ok(()),
        }
    }

    /// Like [`Node::check_policy_change`], for a new own policy of a topic.
    pub fn check_own_policy(&self, topic: &Topic, fields: &Fields) -> Result<()> {
        let (Ok(name), Some(policy)) = (PolicyName::new(&own_policy(topic)), self.parse(fields)) else { return Ok(()) };
        self.check_topics(&self.stored_policies(), [topic.clone()], &policy, |topic| bind(topic, Some(&name), &policy))
    }

    fn parse(&self, fields: &Fields) -> Option<Policy> {
        fields.policy(&self.store().config().host_fields).ok()
    }

    fn check_topics(
        &self,
        all: &Policies,
        topics: impl IntoIterator<Item = Topic>,
        chosen: &Policy,
        change: impl Fn(&mut TopicPolicy),
    ) -> Result<()> {
        let mut defaults = vec![self.store().policies().default_retention()];
        if self.sweeper.is_none() {
            // The application may set limits that the settings of an offline command lack.
            defaults.extend(LastRun::read(&self.store().config().root).map(|run| run.retention));
        }
        let mut endangered = BTreeMap::<&str, Vec<String>>::new();
        // The store itself protects the internal topics.
        for topic in topics.into_iter().filter(|topic| !has_internal_name(topic)) {
            let before = all.get(&topic);
            let mut after = before.clone();
            change(&mut after);
            let field = defaults.iter().find_map(|defaults| endangering_field(&before, &after, chosen, *defaults));
            let Some(field) = field else { continue };
            // A queue is often empty, and an open table takes more rows without checking its policy again.
            let is_in_use =
                self.has_table(&topic) || (all.is_queue(&topic) && members::of(all, &topic).next().is_some());
            if is_in_use || self.has_records(&topic)? {
                endangered.entry(field).or_default().push(show(&topic));
            }
        }
        let mut fields = Vec::new();
        for (field, topics) in endangered {
            fields.extend(listed(topics.into_iter()).map(|topics| format!("{field} of {topics}")));
        }
        if fields.is_empty() {
            return Ok(());
        }
        Err(Reason::UnconfirmedPolicy.because(format!(
            "after this change, an inherited value would endanger records: {}. Set that field explicitly, or confirm the change with --force, ?force=true or force_policy",
            fields.join("; ")
        )))
    }

    /// Also true if that is unknown.
    pub(super) fn has_records(&self, topic: &Topic) -> Result<bool> {
        Ok(self.controller.logs_of(topic)?.iter().any(may_have_records))
    }
}

fn may_have_records(log: &Log) -> bool {
    !log.is_available() || !log.is_end_known() || log.earliest() < log.latest()
}
