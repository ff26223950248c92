//! The policies that all drives share: everything but intents and the policies of internal topics. No I/O.

use crate::node::intent::is_marker;
use crate::node::topics::has_internal_name;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serializer};
use std::sync::Arc;
use strandline::format::manifest::PolicyEdit;
use strandline::policy::Levels;
use strandline::{Policies, PolicyName, Topic};

pub fn empty() -> Policies {
    Policies { levels: Levels::CURRENT, ..Policies::default() }
}

fn is_shared(edit: &PolicyEdit) -> bool {
    let is_internal = |name: &PolicyName| {
        name.as_str().strip_prefix("topic:").is_some_and(|own| Topic::new(own).is_ok_and(|own| has_internal_name(&own)))
    };
    match edit {
        PolicyEdit::Defined { name, .. } | PolicyEdit::Deleted { name } => !is_marker(name) && !is_internal(name),
        PolicyEdit::Bound { topic, name } => !is_marker(name) && !has_internal_name(topic),
        PolicyEdit::Unbound { topic } => !has_internal_name(topic),
        _ => true,
    }
}

/// The edits that turn the shared part of `old` into that of `new`.
pub fn difference(old: &Policies, new: &Policies) -> Vec<PolicyEdit> {
    let mut edits = Vec::new();
    for (name, policy) in new.definitions.iter().filter(|(name, policy)| old.definitions.get(*name) != Some(policy)) {
        edits.push(PolicyEdit::Defined { name: name.clone(), policy: policy.clone() });
    }
    for (topic, name) in new.bindings.iter().filter(|(topic, name)| old.bindings.get(topic) != Some(name)) {
        edits.push(PolicyEdit::Bound { topic: topic.clone(), name: name.clone() });
    }
    if old.global != new.global {
        edits.push(PolicyEdit::Global { policy: new.global.clone() });
    }
    let unbound = old.bindings.keys().filter(|topic| !new.bindings.contains_key(topic));
    edits.extend(unbound.map(|topic| PolicyEdit::Unbound { topic: topic.clone() }));
    let deleted = old.definitions.keys().filter(|name| !new.definitions.contains_key(*name));
    edits.extend(deleted.map(|name| PolicyEdit::Deleted { name: name.clone() }));
    edits.retain(is_shared);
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

pub fn serialize<S: Serializer>(policies: &Arc<Policies>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(difference(&empty(), policies).into_iter().map(PolicyEdit::into_text))
}

pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<Policies>, D::Error> {
    let mut policies = Arc::new(empty());
    for text in Vec::<String>::deserialize(deserializer)? {
        apply(&mut policies, [PolicyEdit::from_text(&text).ok_or(D::Error::custom("invalid policy"))?]);
    }
    Ok(policies)
}
