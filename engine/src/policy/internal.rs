//! Protects the topics in which the Kafka broker and Raft keep their state. The rules need only the stored policies, so
//! they also hold while the application is stopped.

use super::{Cleanup, Policies, PolicyName};
use crate::id::Topic;
use std::ops::Bound::{Excluded, Included};

const TOPICS: [&str; 2] = ["__consumer_offsets", "__producer_state"];

pub(crate) fn has_internal_name(topic: &Topic) -> bool {
    TOPICS.iter().any(|name| name.as_bytes() == topic.as_bytes())
}

/// The name prefix of the policy that marks a topic as deleted. See `Node` in the sweeper.
pub const DELETION_MARKER: &str = "strandline:deleted:";

/// The name of the policy that marks a store's consumer offsets as incomplete, and of the group that `Node` then adds to
/// its queues.
pub const LOST_OFFSETS: &str = "strandline:lost-offsets";

/// The name prefix of the policies that store the consumer groups of topics, and what else a node knows about them.
/// They configure nothing, so they count neither as changes to the policies nor towards their limit.
pub const GROUP_MARKER: &str = "strandline.groups:";

impl PolicyName {
    /// Whether it starts with [`GROUP_MARKER`].
    #[must_use]
    pub fn is_group_marker(&self) -> bool {
        self.as_str().starts_with(GROUP_MARKER)
    }
}

impl Policies {
    /// The policy to define when `topic` loses records, if a queue's groups may be among them.
    #[must_use]
    pub fn loss_marker(&self, topic: &Topic) -> Option<PolicyName> {
        let is_needed = topic.as_bytes() == TOPICS[0].as_bytes();
        is_needed.then(|| PolicyName::new(LOST_OFFSETS).expect("a valid name"))
    }

    /// When the deletion of a topic that still has logs was recorded, in Unix milliseconds.
    pub(crate) fn deleted_at_ms(&self, topic: &Topic) -> Option<u64> {
        let name = self.bindings.get(topic).filter(|name| name.as_str().starts_with(DELETION_MARKER))?;
        self.definitions.get(name)?.host.get("at_ms")?.as_ref()?.parse().ok()
    }

    /// Whether the Kafka broker keeps its own state in this topic: it is `__consumer_offsets` or `__producer_state`,
    /// and its policy `topic:NAME` compacts it. Changes that would let such a topic expire are refused.
    #[must_use]
    pub fn is_internal(&self, topic: &Topic) -> bool {
        let Some(name) = self.bindings.get(topic).filter(|_| has_internal_name(topic)) else { return false };
        name.as_str().strip_prefix("topic:").is_some_and(|own| own.as_bytes() == topic.as_bytes())
            && self.definitions.get(name).is_some_and(|policy| policy.cleanup == Some(Cleanup::Compact))
    }

    /// Whether `strandline-openraft` keeps its log in this topic: it is bound to the policy `openraft`, or a policy
    /// named `openraft:TOPIC` is defined.
    #[must_use]
    pub fn is_raft(&self, topic: &Topic) -> bool {
        let mut named = self.definitions.range::<str, _>((Included("openraft:"), Excluded("openraft;")));
        self.bindings.get(topic).is_some_and(|name| name.as_str() == "openraft")
            || (named.next().is_some() && self.definitions.contains_key(format!("openraft:{topic}").as_str()))
    }

    /// The internal topic whose policy this is.
    pub(crate) fn internal_topic_of(&self, policy: &str) -> Option<Topic> {
        Topic::new(policy.strip_prefix("topic:")?).ok().filter(|topic| self.is_internal(topic))
    }
}
