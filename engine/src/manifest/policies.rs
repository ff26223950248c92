//! Applies policy edits to the manifest's state, and lists the edits that rebuild its policies.

use super::state::{LogRecord, State};
use crate::format::manifest::{Edit, PolicyEdit};
use crate::id::{LogId, RangeNumber, Topic};
use crate::policy::{FieldError, Levels, Policies, Policy};
use std::collections::BTreeMap;
use std::sync::Arc;

impl State {
    /// The state of a new store.
    #[must_use]
    pub fn of_a_new_store() -> State {
        State { policies: Arc::new(Policies { levels: Levels::CURRENT, ..Policies::default() }), ..State::default() }
    }

    pub(super) fn apply_policy(&mut self, edit: &PolicyEdit) -> Result<(), String> {
        let State { logs, policies, .. } = self;
        match edit {
            PolicyEdit::Deleted { name } if !policies.definitions.contains_key(name) => {
                return Err(format!("deleted policy {name} is not defined"));
            }
            PolicyEdit::Finalized { levels } => {
                let (before, after) = (policies.levels, levels);
                if after.fields < before.fields || after.bindings < before.bindings {
                    return Err(format!("the levels go from {before:?} back to {after:?}"));
                }
                let known = Levels::CURRENT;
                if after.fields > known.fields || after.bindings > known.bindings {
                    return Err(format!(
                        "a newer release has migrated this store to {after:?}, but this one supports {known:?}: upgrade"
                    ));
                }
            }
            // The topic may have been deleted while the binding was in flight.
            PolicyEdit::Bound { topic, .. } if !has_a_log(logs, topic) => return Ok(()),
            _ => {}
        }
        let policies = Arc::make_mut(policies);
        match edit {
            PolicyEdit::Defined { name, policy } => drop(policies.definitions.insert(name.clone(), policy.clone())),
            PolicyEdit::Deleted { name } => drop(policies.definitions.remove(name)),
            PolicyEdit::Bound { topic, name } => drop(policies.bindings.insert(topic.clone(), name.clone())),
            PolicyEdit::Unbound { topic } => drop(policies.bindings.remove(topic)),
            PolicyEdit::Global { policy } => policies.global = policy.clone(),
            PolicyEdit::Finalized { levels } => policies.levels = *levels,
        }
        Ok(())
    }

    /// Removes the binding of a topic that has no logs left, so that a new topic of that name starts unbound.
    pub(super) fn unbind_if_gone(&mut self, topic: &Topic) {
        if self.policies.bindings.contains_key(topic) && !has_a_log(&self.logs, topic) {
            Arc::make_mut(&mut self.policies).bindings.remove(topic);
        }
    }

    /// Refuses an edit that turns on compaction for more than `free` bytes of segments that are only in the bucket,
    /// since compaction would download them.
    ///
    /// # Errors
    /// The refusal, as an error of the field `cleanup`.
    pub fn check_download_space(mut self, edit: &PolicyEdit, free: u64) -> Result<(), FieldError> {
        let before = self.policies.clone();
        let _invalid = self.apply_policy(edit);
        let starts = |topic: &Topic| self.policies.cleanup(topic).compacts() && !before.cleanup(topic).compacts();
        let evicted = || self.records().filter(|(id, record)| record.is_remote() && starts(&id.log.topic));
        let bytes: u64 = evicted().map(|(_, record)| record.size).sum();
        let Some(topic) = evicted().next().filter(|_| bytes > free).map(|(id, _)| id.log.topic) else { return Ok(()) };
        let reason = format!(
            "compaction would download {bytes} evicted bytes, starting with topic {topic}, and the disk has {free} to spare: trim first"
        );
        Err(FieldError::Host { field: "cleanup".to_owned(), value: self.policies.cleanup(&topic).to_string(), reason })
    }

    /// Whether the topic has a log.
    #[must_use]
    pub fn has_topic(&self, topic: &Topic) -> bool {
        has_a_log(&self.logs, topic)
    }

    /// The edits that rebuild the policies. They must follow those of the logs.
    pub(super) fn policy_edits(&self) -> Vec<Edit> {
        let Policies { levels, global, definitions, bindings } = &*self.policies;
        let mut edits = Vec::new();
        if *levels != Levels::default() {
            edits.push(PolicyEdit::Finalized { levels: *levels });
        }
        if *global != Policy::default() {
            edits.push(PolicyEdit::Global { policy: global.clone() });
        }
        let defined = definitions.iter().map(|(name, policy)| (name.clone(), policy.clone()));
        edits.extend(defined.map(|(name, policy)| PolicyEdit::Defined { name, policy }));
        let bound = bindings.iter().map(|(topic, name)| (topic.clone(), name.clone()));
        edits.extend(bound.map(|(topic, name)| PolicyEdit::Bound { topic, name }));
        edits.into_iter().map(Edit::Policy).collect()
    }

    /// The checkpoint bytes reserved for policies. They always include the edit of a migration.
    pub(super) fn policies_bytes(&self) -> usize {
        let finalized = bytes(PolicyEdit::Finalized { levels: Levels::CURRENT });
        let edits = self.policy_edits();
        let others = edits.iter().filter(|edit| !matches!(edit, Edit::Policy(PolicyEdit::Finalized { .. })));
        finalized + others.map(Edit::encoded_bytes).sum::<usize>()
    }

    /// How many bytes this edit adds to the checkpoint, net of the edit that it replaces.
    pub(super) fn policy_growth(&self, edit: &PolicyEdit) -> usize {
        let Policies { global, definitions, bindings, .. } = &*self.policies;
        let before = match edit {
            PolicyEdit::Deleted { .. } | PolicyEdit::Unbound { .. } | PolicyEdit::Finalized { .. } => return 0,
            PolicyEdit::Defined { name, .. } => {
                let defined = definitions.get(name).cloned();
                defined.map(|policy| PolicyEdit::Defined { name: name.clone(), policy })
            }
            PolicyEdit::Bound { topic, .. } => {
                let bound = bindings.get(topic).cloned();
                bound.map(|name| PolicyEdit::Bound { topic: topic.clone(), name })
            }
            PolicyEdit::Global { .. } => {
                (*global != Policy::default()).then(|| PolicyEdit::Global { policy: global.clone() })
            }
        };
        bytes(edit.clone()).saturating_sub(before.map_or(0, bytes))
    }
}

/// Relies on a topic's logs being adjacent in the map, ordered by partition.
fn has_a_log(logs: &BTreeMap<LogId, Arc<LogRecord>>, topic: &Topic) -> bool {
    let first = LogId { topic: topic.clone(), partition: RangeNumber::default() };
    logs.range(first..).next().is_some_and(|(log, _)| log.topic == *topic)
}

fn bytes(edit: PolicyEdit) -> usize {
    Edit::Policy(edit).encoded_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::{Bound, PolicyName};

    fn topic() -> Topic {
        Topic::new("t").expect("short")
    }

    fn name() -> PolicyName {
        PolicyName::new("short").expect("a name")
    }

    fn log(partition: u32) -> LogId {
        LogId { topic: topic(), partition: RangeNumber::new(partition).expect("small") }
    }

    /// A topic of two partitions, and a policy.
    fn state() -> State {
        let mut state = State::default();
        let policy = Policy { max_age_ms: Bound::Is(1), ..Policy::default() };
        let edits = [
            Edit::LogCreated { log: log(0) },
            Edit::LogCreated { log: log(1) },
            Edit::Policy(PolicyEdit::Defined { name: name(), policy }),
        ];
        edits.iter().for_each(|edit| state.apply(edit).expect("consistent edits"));
        state
    }

    fn bind() -> Edit {
        Edit::Policy(PolicyEdit::Bound { topic: topic(), name: name() })
    }

    #[test]
    fn a_topic_loses_its_binding_with_its_last_partition() {
        let mut state = state();
        state.apply(&bind()).expect("bound");
        state.apply(&Edit::LogDeleted { log: log(0) }).expect("there is another one");
        assert_eq!(state.policies.bindings.get(&topic()), Some(&name()));
        state.apply(&Edit::LogDeleted { log: log(1) }).expect("the last one");
        assert!(state.policies.bindings.is_empty());
        state.apply(&bind()).expect("ignored");
        state.apply(&Edit::LogCreated { log: log(0) }).expect("the name is free");
        assert!(state.policies.bindings.is_empty(), "another topic of the same name begins without");
    }

    #[test]
    fn a_binding_outlives_its_definition_also_in_the_snapshot() {
        let mut state = state();
        state.apply(&bind()).expect("bound");
        state.apply(&Edit::Policy(PolicyEdit::Deleted { name: name() })).expect("deleted");
        assert!(state.policies.get(&topic()).undefined);
        let mut again = State::default();
        state.snapshot().iter().for_each(|edit| again.apply(edit).expect("consistent edits"));
        assert_eq!(again, state);
    }

    #[test]
    fn readers_see_only_published_policies_and_keep_their_snapshot() {
        let mut state = state();
        let mut publisher = crate::manifest::published::Publisher::new(state.policies.clone());
        let published = publisher.published.clone();
        let before = published.read();
        publisher.prepare(&mut state.policies, &[bind()]);
        state.apply(&bind()).expect("bound");
        assert!(published.read().bindings.is_empty(), "not durable yet");
        publisher.publish(&state.policies);
        assert_eq!(published.bound_to(&name()), [topic()]);
        assert_eq!(published.topics().since(0), Some([topic()].into()));
        assert!(before.bindings.is_empty() && !published.read().bindings.is_empty());
    }

    #[test]
    fn every_contradiction_is_described_and_changes_nothing() {
        let mut state = state();
        state.apply(&Edit::Policy(PolicyEdit::Finalized { levels: Levels::CURRENT })).expect("finalized");
        let other = PolicyName::new("other").expect("a name");
        let contradictions = [
            (PolicyEdit::Deleted { name: other }, "is not defined"),
            (PolicyEdit::Finalized { levels: Levels { fields: 99, bindings: 0 } }, "back to"),
            (PolicyEdit::Finalized { levels: Levels { fields: 0, bindings: 9 } }, "back to"),
            (PolicyEdit::Finalized { levels: Levels { fields: 99, bindings: 9 } }, "a newer release"),
        ];
        for (edit, words) in contradictions {
            let before = state.clone();
            let message = state.apply(&Edit::Policy(edit)).expect_err("a contradiction");
            assert!(message.contains(words) && state == before, "{message}");
        }
    }
}
