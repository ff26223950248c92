//! Reads and changes the policies and settings of topics.

use super::{Consent, Node};
use crate::internal::{self, ATOMIC_TOPIC};
use crate::node::catalog::{TopicSettings, only};
use crate::node::controller::Session;
use crate::node::error::{Reason, Result};
use crate::node::topic::{NewPolicy, own_policy};
use crate::passes::schedule::Schedule;
use std::sync::Arc;
use strandline::policy::DefaultRetention;
use strandline::{Changed, Fields, Policies, Policy, PolicyChange, PolicyError, PolicyName, Topic, TopicPolicy};

impl Node {
    /// All policies and bindings. If the application manages the bindings, this asks it.
    pub fn policies(&self) -> Result<Arc<Policies>> {
        self.controller.policies()
    }

    /// Like [`Node::policies`], with the store's own bindings. Does not block.
    #[must_use]
    pub fn stored_policies(&self) -> Arc<Policies> {
        self.controller.stored_policies()
    }

    /// A topic's settings. One that does not exist has the global values. If the application manages the bindings, this
    /// asks it.
    pub fn settings(&self, topic: &Topic) -> Result<TopicSettings> {
        Ok(TopicSettings::resolve(&*self.policies()?, topic, self.home.defaults()))
    }

    /// Like [`Node::settings`], using the store's own bindings. Does not block.
    #[must_use]
    pub fn stored_settings(&self, topic: &Topic) -> TopicSettings {
        TopicSettings::resolve(&self.stored_policies(), topic, self.home.defaults())
    }

    /// The settings that a new topic would have with this policy of its own. Does not block.
    #[must_use]
    pub fn settings_with(&self, topic: &Topic, fields: Policy) -> TopicSettings {
        let global = self.stored_policies().global.clone();
        let policy = PolicyName::new("new").ok();
        let own = TopicPolicy { topic: topic.clone(), policy, undefined: false, fields, global };
        TopicSettings::resolve(&only(&own), topic, self.home.defaults())
    }

    /// Replaces the default retention and the sweeper's schedule, on every drive.
    pub fn reconfigure(&self, retention: DefaultRetention, schedule: Schedule) {
        self.store().policies().set_default_retention(retention);
        self.controller.reconfigure(retention, schedule);
    }

    /// Checks that a topic can have this policy.
    pub fn check_policy(&self, topic: &Topic, policy: &NewPolicy) -> Result<()> {
        self.check_configurable(topic)?;
        let policies = self.stored_policies();
        match policy {
            NewPolicy::Inherited => Ok(()),
            NewPolicy::Named(name) if policies.definitions.contains_key(name.as_str()) => Ok(()),
            NewPolicy::Named(name) => {
                Err(PolicyError::NoSuchPolicy { name: PolicyName::new(name).map_err(PolicyError::from)? }.into())
            }
            NewPolicy::Own(fields) => {
                self.store().policies().check(fields)?;
                let name = PolicyName::new(&own_policy(topic)).map_err(PolicyError::from)?;
                let Some(other) = self.controller.bound_to(&name).into_iter().find(|other| other != topic) else {
                    return Ok(());
                };
                Err(Reason::SharedPolicy.because(format!(
                    "policy {name} also applies to topic {other}: edit the policy, or unbind that topic first"
                )))
            }
        }
    }

    /// Replaces the own policy of an existing topic, and binds the topic to it. An open table stays compacted unless
    /// `fields` set `cleanup`.
    pub fn set_policy(&self, topic: &Topic, mut fields: Fields, consent: Consent, actor: &str) -> Result<()> {
        if self.stays_compacted(topic, &fields) {
            fields = fields.with("cleanup", strandline::policy::FieldValue::Text("compact".to_owned()));
        }
        self.bind_own(self.controller.change(topic)?, topic, fields.clone(), consent, actor)?;
        self.trust_fields(std::slice::from_ref(topic), &fields, consent);
        Ok(())
    }

    /// Whether the topic is an open table, and `fields` leave `cleanup` unset.
    pub(super) fn stays_compacted(&self, topic: &Topic, fields: &Fields) -> bool {
        self.has_table(topic) && fields.iter().all(|(name, _)| name != "cleanup")
    }

    /// Like [`Node::set_policy`], starting from the fields of the policy that the topic has now.
    pub fn update_policy(
        &self,
        topic: &Topic,
        update: impl FnOnce(Fields) -> Fields,
        consent: Consent,
        actor: &str,
    ) -> Result<()> {
        let session = self.controller.change(topic)?;
        self.check_not_jobs(topic)?;
        self.check_unprotected(topic)?;
        let current = self.settings(topic)?.policy;
        if let Some(name) = current.policy.filter(|_| current.undefined) {
            return Err(PolicyError::NoSuchPolicy { name }.into());
        }
        let old = Fields::from(current.fields);
        let new = update(old.clone());
        let changed = new.iter().filter(|field| old.iter().all(|other| other != *field));
        let changed = changed.fold(Fields::new(), |fields, (name, value)| fields.with(name, value.clone()));
        self.bind_own(session, topic, new, consent, actor)?;
        self.trust_fields(std::slice::from_ref(topic), &changed, consent);
        Ok(())
    }

    /// Lets topics that this node leads delete by the `named` fields, even if their last leader's policy kept more.
    pub fn trust_fields(&self, topics: &[Topic], named: &Fields, consent: Consent) {
        let is_named = |field: &str| named.iter().any(|(name, _)| name == field);
        self.controller.trust_fields(topics, |field| consent == Consent::Everything || is_named(field));
    }

    fn bind_own(
        &self,
        mut session: Session<'_>,
        topic: &Topic,
        fields: Fields,
        consent: Consent,
        actor: &str,
    ) -> Result<()> {
        if session.partitions(topic)?.is_empty() {
            return Err(PolicyError::NoSuchTopic { topic: topic.clone() }.into());
        }
        self.check_own_topic(topic, "set_policy")?;
        // Defining checks the fields, and audits a refusal.
        self.check_policy(topic, &NewPolicy::Own(Fields::new()))?;
        if consent == Consent::NamedFields {
            self.check_own_policy(topic, &fields)?;
        }
        session.bind_own(topic, fields, actor)?;
        drop(session);
        self.adopt_groups_of([topic.clone()]);
        Ok(())
    }

    /// Replaces the global policy values, and applies the segment sizes that follow from them.
    pub fn set_global_policy(&self, fields: Fields, actor: &str) -> Result<()> {
        self.change_policy(PolicyChange::SetGlobal { fields }, Consent::NamedFields, actor)?;
        self.try_each(|drive| drive.follow_policies(&mut Default::default()))
    }

    /// Makes a change to the policies, on every drive.
    pub fn change_policy(&self, change: PolicyChange, consent: Consent, actor: &str) -> Result<Changed> {
        self.change_policy_if(change, consent, actor, |_| Ok(()))
    }

    /// Like [`Node::change_policy`], if `precondition` accepts the [stored policies](Node::stored_policies). The node makes
    /// no other change between the two.
    pub fn change_policy_if(
        &self,
        change: PolicyChange,
        consent: Consent,
        actor: &str,
        precondition: impl FnOnce(&Policies) -> Result<()>,
    ) -> Result<Changed> {
        let intents = internal::topic(ATOMIC_TOPIC);
        match &change {
            PolicyChange::Bind { topic, .. } | PolicyChange::Unbind { topic } => self.check_configurable(topic)?,
            PolicyChange::Define { name, .. } | PolicyChange::Delete { name, .. } if *name == own_policy(&intents) => {
                self.check_configurable(&intents)?
            }
            _ => {}
        }
        let mut session = self.controller.session();
        let affected = match &change {
            PolicyChange::Bind { topic, .. } | PolicyChange::Unbind { topic } => vec![topic.clone()],
            PolicyChange::Define { name, .. } | PolicyChange::Delete { name, .. } => {
                PolicyName::new(name).map(|name| self.controller.bound_to(&name)).unwrap_or_default()
            }
            _ => Vec::new(),
        };
        affected.iter().try_for_each(|topic| self.check_own_topic(topic, "set_policy"))?;
        precondition(&self.stored_policies())?;
        if consent == Consent::NamedFields {
            self.check_policy_change(&change)?;
        }
        let changed = session.change_policy(change.clone(), actor)?;
        drop(session);
        match change {
            PolicyChange::Bind { .. } | PolicyChange::Unbind { .. } | PolicyChange::Define { .. } => {}
            PolicyChange::Delete { .. } => return Ok(changed),
            _ => {
                self.adopt_all_groups();
                return Ok(changed);
            }
        }
        if let Some(topic) = affected.first() {
            let named = Fields::from(self.stored_policies().get(topic).fields);
            self.trust_fields(&affected, &named, consent);
        }
        self.adopt_groups_of(affected);
        Ok(changed)
    }

    /// A limit could delete the records of unfinished atomic writes.
    fn check_configurable(&self, topic: &Topic) -> Result<()> {
        if topic.as_bytes() == ATOMIC_TOPIC.as_bytes() { self.check_unprotected(topic) } else { Ok(()) }
    }
}
