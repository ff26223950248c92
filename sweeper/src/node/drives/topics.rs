//! Changes to topics and policies on several drives. The caller holds `changing`.

use super::layout::{Name, Partition};
use super::{Drives, no_majority, policies};
use crate::node::topics::has_internal_name;
use crate::node::{NewPolicy, Reason, Result, TopicId, own_policy};
use std::sync::Arc;
use strandline::format::manifest::PolicyEdit;
use strandline::policy::Vocabulary;
use strandline::{Changed, LogId, PolicyChange, PolicyError, PolicyName, RangeNumber, Topic};

impl Drives {
    /// Creates those of the partitions that do not exist. A drive that fails meanwhile creates its own when it returns.
    pub fn create(
        &self,
        topic: &Topic,
        partitions: impl Iterator<Item = RangeNumber>,
        policy: &NewPolicy,
    ) -> Result<()> {
        if has_internal_name(topic) {
            return Err(Reason::InternalTopic.because(format!("topic {topic} is internal to each drive")));
        }
        let mut next = self.begin()?;
        let store = self.members()[0].drive.store.clone();
        let logs = partitions.map(|range| LogId { topic: topic.clone(), range });
        let logs = logs.filter(|log| next.drive_of(log).is_none()).collect();
        let id = TopicId::from_seed(
            format!("{:?} {:?} {}", next.first_store(), next.number(), store.now().wall_ms).as_bytes(),
        );
        self.place_new(&mut next, logs, id.as_u128())?;
        let name = match policy {
            NewPolicy::Inherited => None,
            NewPolicy::Named(name) => Some(name.clone()),
            NewPolicy::Own(_) => Some(own_policy(topic)),
        };
        if let Some(name) = name.filter(|_| !next.policies.bindings.contains_key(topic)) {
            let name = PolicyName::new(&name).map_err(PolicyError::from)?;
            if let NewPolicy::Own(fields) = policy {
                let vocabulary =
                    Vocabulary { host_fields: &store.config().host_fields, level: next.policies.levels.fields };
                let policy = fields.policy(vocabulary).map_err(PolicyError::from)?;
                policies::apply(&mut next.policies, [PolicyEdit::Defined { name: name.clone(), policy }]);
            }
            policies::apply(&mut next.policies, [PolicyEdit::Bound { topic: topic.clone(), name }]);
        }
        self.commit(next).map(|()| self.sync())
    }

    pub fn delete(&self, topic: &Topic) -> Result<()> {
        let mut next = self.begin()?;
        next.topics.remove(topic);
        let policies = Arc::make_mut(&mut next.policies);
        policies.bindings.remove(topic);
        let own = own_policy(topic);
        if policies.bindings.values().all(|name| name.as_str() != own) {
            policies.definitions.remove(own.as_str());
        }
        // Any drive may have keys of the topic. An internal one is deleted only where it cannot be read.
        for member in
            self.members().iter().filter(|member| !has_internal_name(topic) || member.node().is_unreadable(topic))
        {
            let pending = &mut next.drives[member.number].pending;
            pending.deleted_topics.insert(Name(topic.clone()));
            pending.new.retain(|Partition(log)| log.topic != *topic);
        }
        self.commit(next).map(|()| self.sync())
    }

    /// Has one drive check, audit and make the change, and then commits it for all.
    pub fn change_policy(&self, change: PolicyChange, actor: &str) -> Result<Changed> {
        let layout = self.begin()?;
        let topic = match &change {
            PolicyChange::Bind { topic, .. } | PolicyChange::Unbind { topic } => Some(topic),
            PolicyChange::Delete { name, forced: false } => {
                layout.policies.bindings.iter().find(|(_, bound)| bound.as_str() == name).map(|(topic, _)| topic)
            }
            _ => None,
        };
        let mut members = self.members();
        if let Some(record) = topic.and_then(|topic| layout.topics.get(topic)) {
            members.retain(|member| record.partitions.values().any(|drive| *drive == member.number));
        }
        let ready = members.iter().find(|member| member.drive.failure().is_none() && member.applied().is_some());
        let member = ready.ok_or_else(|| members.first().map_or_else(no_majority, |member| member.offline()))?;
        // Nothing expires by a change that may yet be taken back.
        member.drive.store.hold_passes(true);
        let actor = actor.to_owned();
        let result = member.change(move |node| node.change_policy(change, &actor)).and_then(|changed| {
            self.collect_policy_edits()?;
            let is_collected = member.drive.store.is_available() && member.applied().is_some();
            if is_collected { Ok(changed) } else { Err(member.offline()) }
        });
        self.sync();
        result
    }
}
