//! The policies that all drives share: everything but the markers of topic creations and deletions, and the policies of
//! internal topics.

use crate::internal::{has_internal_name, is_drive_marker};
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serializer};
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline::format::manifest::PolicyEdit;
use strandline::outlined;
use strandline::{Policies, PolicyName, Topic};

/// What an edit changes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    Definition(PolicyName),
    Binding(Topic),
    Global,
}

impl Key {
    pub fn of(edit: &PolicyEdit) -> Key {
        match edit {
            PolicyEdit::Defined { name, .. } | PolicyEdit::Deleted { name } => Key::Definition(name.clone()),
            PolicyEdit::Bound { topic, .. } | PolicyEdit::Unbound { topic } => Key::Binding(topic.clone()),
            PolicyEdit::Global { .. } | PolicyEdit::Finalized { .. } => Key::Global,
        }
    }

    /// The edit that makes `old` agree with `new` for this key.
    fn edit(self, old: &Policies, new: &Policies) -> Option<PolicyEdit> {
        Some(match self {
            Key::Definition(name) => match new.definitions.get(&name) {
                same if same == old.definitions.get(&name) => return None,
                Some(policy) => PolicyEdit::Defined { name, policy: policy.clone() },
                None => PolicyEdit::Deleted { name },
            },
            Key::Binding(topic) => match new.bindings.get(&topic) {
                same if same == old.bindings.get(&topic) => return None,
                Some(name) => PolicyEdit::Bound { topic, name: name.clone() },
                None => PolicyEdit::Unbound { topic },
            },
            Key::Global if old.global == new.global => return None,
            Key::Global => PolicyEdit::Global { policy: new.global.clone() },
        })
    }
}

fn is_shared(edit: &PolicyEdit) -> bool {
    let is_internal = |name: &PolicyName| {
        name.as_str().strip_prefix("topic:").is_some_and(|own| Topic::new(own).is_ok_and(|own| has_internal_name(&own)))
    };
    match edit {
        PolicyEdit::Defined { name, .. } | PolicyEdit::Deleted { name } => !is_drive_marker(name) && !is_internal(name),
        PolicyEdit::Bound { topic, name } => !is_drive_marker(name) && !has_internal_name(topic),
        PolicyEdit::Unbound { topic } => !has_internal_name(topic),
        _ => true,
    }
}

/// The edits that turn the shared part of `old` into that of `new`.
pub fn difference(old: &Policies, new: &Policies) -> Vec<PolicyEdit> {
    let mut keys = BTreeSet::from([Key::Global]);
    for (one, other) in [(old, new), (new, old)] {
        let definitions = one.definitions.iter().filter(|(name, policy)| other.definitions.get(*name) != Some(policy));
        let bindings = one.bindings.iter().filter(|(topic, name)| other.bindings.get(topic) != Some(name));
        keys.extend(definitions.map(|(name, _)| Key::Definition(name.clone())));
        keys.extend(bindings.map(|(topic, _)| Key::Binding(topic.clone())));
    }
    difference_in(keys, old, new)
}

/// Like [`difference`], for policies that differ at most in `keys`.
pub fn difference_in(keys: BTreeSet<Key>, old: &Policies, new: &Policies) -> Vec<PolicyEdit> {
    let mut edits = Vec::from_iter(keys.into_iter().filter_map(|key| key.edit(old, new)).filter(is_shared));
    outlined::sort_by_key(&mut edits, |edit| matches!(edit, PolicyEdit::Deleted { .. }));
    edits
}

pub fn apply(policies: &mut Arc<Policies>, edits: impl IntoIterator<Item = PolicyEdit>) {
    for edit in edits {
        let policies = Arc::make_mut(policies);
        match edit {
            PolicyEdit::Defined { name, policy } => _ = policies.definitions.insert(name, policy),
            PolicyEdit::Deleted { name } => _ = policies.definitions.remove(&name),
            PolicyEdit::Bound { topic, name } => _ = policies.bindings.insert(topic, name),
            PolicyEdit::Unbound { topic } => _ = policies.bindings.remove(&topic),
            PolicyEdit::Global { policy } => policies.global = policy,
            PolicyEdit::Finalized { .. } => {}
        }
    }
}

/// The edits that copy a topic's binding and its policy.
pub fn of_topic(policies: &Policies, topic: &Topic) -> Vec<PolicyEdit> {
    let Some(name) = policies.bindings.get(topic) else { return Vec::new() };
    let bound = PolicyEdit::Bound { topic: topic.clone(), name: name.clone() };
    definition(policies, name.as_str()).into_iter().chain([bound]).collect()
}

pub fn definition(policies: &Policies, name: &str) -> Option<PolicyEdit> {
    let (name, policy) = policies.definitions.get_key_value(name)?;
    Some(PolicyEdit::Defined { name: name.clone(), policy: policy.clone() })
}

pub(super) fn serialize<S: Serializer>(edits: &[PolicyEdit], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(edits.iter().cloned().map(PolicyEdit::into_text))
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<PolicyEdit>, D::Error> {
    let edit = |text: &String| PolicyEdit::from_text(text).ok_or(D::Error::custom("invalid policy"));
    Vec::<String>::deserialize(deserializer)?.iter().map(edit).collect()
}
