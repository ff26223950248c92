//! A store's named policies and topic bindings, as a consistent snapshot.

use super::{Cleanup, Policy};
use crate::id::Topic;
use serde::{Serialize, Serializer};
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The maximum length of a policy name, in bytes.
pub const POLICY_NAME_BYTES_MAX: usize = 255;

/// The maximum number of policies in a store, plus one for each topic that the store has bound to a policy.
pub const POLICIES_MAX: usize = 1_024;

/// While a policy of this name is defined, nothing expires by age or size.
pub const RETENTION_HOLD: &str = "strandline:hold";

/// A validated policy name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PolicyName(Arc<str>);

/// An invalid policy name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyNameError {
    /// The name is empty.
    #[error("the policy name is empty")]
    Empty,
    /// The name is too long.
    #[error("the policy name has {bytes} bytes: shorten it to at most {limit}")]
    TooLong {
        /// Its length.
        bytes: usize,
        /// The maximum length in bytes.
        limit: usize,
    },
    /// The name has a control character, or leading or trailing whitespace.
    #[error("the policy name {name:?} has a control character or a leading or trailing space: remove it")]
    Unprintable {
        /// The name.
        name: String,
    },
}

impl PolicyName {
    /// Validates a policy name.
    ///
    /// # Errors
    /// [`PolicyNameError`].
    pub fn new(name: &str) -> Result<PolicyName, PolicyNameError> {
        let (bytes, limit) = (name.len(), POLICY_NAME_BYTES_MAX);
        match name {
            "" => Err(PolicyNameError::Empty),
            _ if bytes > limit => Err(PolicyNameError::TooLong { bytes, limit }),
            _ if name.trim() != name || name.chars().any(char::is_control) => {
                Err(PolicyNameError::Unprintable { name: name.to_owned() })
            }
            _ => Ok(PolicyName(Arc::from(name))),
        }
    }

    /// The name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Borrow<str> for PolicyName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for PolicyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for PolicyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

impl Serialize for PolicyName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

/// The version of a manifest, as it is stored. Those of an open store are always [`Levels::CURRENT`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Levels {
    /// The highest accepted level of policy fields and definitions.
    pub fields: u32,
    /// The highest accepted level of bindings.
    pub bindings: u32,
}

impl Levels {
    /// The levels of a store created by this release.
    pub const CURRENT: Levels = Levels { fields: 9, bindings: 1 };
}

/// A consistent snapshot of a store's policies and bindings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policies {
    /// The version of the manifest that holds them.
    pub levels: Levels,
    /// The values that policies inherit. Fields unset here fall back to the configuration.
    pub global: Policy,
    /// The definitions.
    pub definitions: BTreeMap<PolicyName, Policy>,
    /// Each bound topic's policy name, which may be undefined.
    pub bindings: BTreeMap<Topic, PolicyName>,
}

/// The policy settings of one topic, before inheritance is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPolicy {
    /// The topic.
    pub topic: Topic,
    /// The policy that it is bound to.
    pub policy: Option<PolicyName>,
    /// Whether the bound policy is undefined, in which case the topic's data does not expire.
    pub undefined: bool,
    /// The bound policy's fields; all unset if there is none.
    pub fields: Policy,
    /// The global values that unset fields inherit.
    pub global: Policy,
}

impl Policies {
    /// The policy settings of a topic.
    #[must_use]
    pub fn get(&self, topic: &Topic) -> TopicPolicy {
        let policy = self.bindings.get(topic).cloned();
        let defined = policy.as_ref().and_then(|name| self.definitions.get(name));
        TopicPolicy {
            topic: topic.clone(),
            undefined: policy.is_some() && defined.is_none(),
            fields: defined.cloned().unwrap_or_default(),
            global: self.global.clone(),
            policy,
        }
    }

    /// A topic's effective cleanup policy. A topic bound to an undefined policy is not compacted, and one whose policy
    /// makes it a queue does not inherit compaction.
    #[must_use]
    pub fn cleanup(&self, topic: &Topic) -> Cleanup {
        let policy = match self.bindings.get(topic) {
            None => None,
            Some(name) => match self.definitions.get(name) {
                None => return Cleanup::Delete,
                defined => defined,
            },
        };
        let is_queue = policy.and_then(Policy::expires_consumed) == Some(true);
        let inherited = if is_queue { None } else { self.global.cleanup };
        policy.and_then(|policy| policy.cleanup).or(inherited).unwrap_or_default()
    }

    /// The topics that are bound to a policy, in order.
    #[must_use]
    pub fn bound_to(&self, name: &PolicyName) -> Vec<Topic> {
        self.bindings.iter().filter(|(_, bound)| *bound == name).map(|(topic, _)| topic.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_accepted_at_its_limit_and_rejected_if_empty_too_long_or_unprintable() {
        assert_eq!(PolicyName::new(&"x".repeat(255)).expect("the longest").as_str().len(), 255);
        assert!(PolicyName::new("topic:a b/é").is_ok());
        assert_eq!(PolicyName::new(""), Err(PolicyNameError::Empty));
        let long = PolicyName::new(&"x".repeat(256));
        assert_eq!(long, Err(PolicyNameError::TooLong { bytes: 256, limit: 255 }));
        for name in [" a", "a ", "a\nb", "\u{7f}", "a\0"] {
            assert!(matches!(PolicyName::new(name), Err(PolicyNameError::Unprintable { .. })), "{name:?}");
        }
    }

    #[test]
    fn a_binding_to_an_undefined_policy_is_reported() {
        let topic = Topic::new("t").expect("short");
        let name = PolicyName::new("short").expect("a name");
        let mut policies = Policies::default();
        assert!(!policies.get(&topic).undefined && policies.get(&topic).policy.is_none());
        policies.bindings.insert(topic.clone(), name.clone());
        assert!(policies.get(&topic).undefined);
        assert_eq!(policies.bound_to(&name), std::slice::from_ref(&topic));
        policies.definitions.insert(name, Policy::default());
        assert!(!policies.get(&topic).undefined);
    }
}
