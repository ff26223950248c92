//! Protects the topics in which the Kafka broker keeps its state. The rule needs only the stored policies, so it also
//! holds while the broker is stopped.

use super::{Cleanup, Policies};
use crate::id::Topic;

const TOPICS: [&str; 2] = ["__consumer_offsets", "__producer_state"];

pub(crate) fn has_internal_name(topic: &Topic) -> bool {
    TOPICS.iter().any(|name| name.as_bytes() == topic.as_bytes())
}

impl Policies {
    /// Whether the Kafka broker keeps its own state in this topic: it is `__consumer_offsets` or `__producer_state`, and
    /// its policy `topic:NAME` compacts it. Changes that would let such a topic expire are refused.
    #[must_use]
    pub fn is_internal(&self, topic: &Topic) -> bool {
        let Some(name) = self.bindings.get(topic).filter(|_| has_internal_name(topic)) else { return false };
        name.as_str().strip_prefix("topic:").is_some_and(|own| own.as_bytes() == topic.as_bytes())
            && self.definitions.get(name).is_some_and(|policy| policy.cleanup == Some(Cleanup::Compact))
    }

    /// The internal topic whose policy this is.
    pub(crate) fn internal_topic_of(&self, policy: &str) -> Option<Topic> {
        Topic::new(policy.strip_prefix("topic:")?).ok().filter(|topic| self.is_internal(topic))
    }
}
