//! The policy fields of queues.

use super::{Bound, Policies, Policy, RETENTION_HOLD, Switch};
use crate::id::Topic;

/// The name of the field that expires records once every consumer group has committed past them.
pub const CONSUMED_FIELD: &str = "retention.consumed";

/// The name of the field that refuses appends while a partition has this many readable bytes.
pub const BACKLOG_FIELD: &str = "backlog.max_bytes";

impl Policy {
    /// Whether the policy turns retention by consumption on or off. `None` inherits.
    #[must_use]
    pub fn expires_consumed(&self) -> Option<bool> {
        self.expires_consumed.is_on()
    }

    /// Sets whether records expire once every consumer group of their topic has committed past them.
    #[must_use]
    pub fn with_expires_consumed(self, is_enabled: bool) -> Policy {
        Policy { expires_consumed: Switch::Is(is_enabled), ..self }
    }

    /// The policy's limit on each partition's backlog.
    #[must_use]
    pub fn backlog_max_bytes(&self) -> Bound {
        self.backlog_max_bytes
    }

    /// Refuses appends while a partition has about this many readable bytes.
    #[must_use]
    pub fn with_backlog_max_bytes(self, bytes: u64) -> Policy {
        Policy { backlog_max_bytes: Bound::Is(bytes), ..self }
    }

    /// Turns the backlog limit off, even if the store has a default.
    #[must_use]
    pub fn without_backlog_max_bytes(self) -> Policy {
        Policy { backlog_max_bytes: Bound::Off, ..self }
    }
}

impl Policies {
    /// Whether any policy has retention by consumption.
    #[must_use]
    pub fn has_queues(&self) -> bool {
        // Backwards, since the topics' own policies sort after the markers of their groups.
        self.definitions.values().chain([&self.global]).rev().any(|own| own.expires_consumed() == Some(true))
    }

    /// The policy that sets a field for a topic, unless the topic cannot be a queue.
    fn queue_policy(&self, topic: &Topic, sets_field: fn(&Policy) -> bool) -> Option<&Policy> {
        let own = match self.bindings.get(topic) {
            Some(name) => self.definitions.get(name)?,
            None => &self.global,
        };
        let policy = [own, &self.global].into_iter().find(|policy| sets_field(policy))?;
        let is_internal =
            super::has_internal_name(topic) || matches!(topic.as_bytes(), b"strandline:atomic" | b"strandline:offsets");
        let is_exempt = is_internal || self.cleanup(topic).compacts() || self.is_raft(topic);
        (!is_exempt).then_some(policy)
    }

    /// Whether a topic has retention by consumption. Compacted, internal and Raft topics never do.
    #[must_use]
    pub fn is_queue(&self, topic: &Topic) -> bool {
        self.queue_policy(topic, |policy| policy.expires_consumed != Switch::Inherit).and_then(Policy::expires_consumed)
            == Some(true)
    }

    /// Whether it [is a queue](Policies::is_queue), and retention is not on hold.
    #[must_use]
    pub fn expires_consumed(&self, topic: &Topic) -> bool {
        self.is_queue(topic) && !self.definitions.contains_key(RETENTION_HOLD)
    }

    /// A topic's limit on each partition's backlog. Compacted, internal and Raft topics have none.
    #[must_use]
    pub fn backlog_max_bytes(&self, topic: &Topic) -> Option<u64> {
        match self.queue_policy(topic, |policy| policy.backlog_max_bytes != Bound::Inherit)?.backlog_max_bytes() {
            Bound::Is(bytes) => Some(bytes),
            Bound::Inherit | Bound::Off => None,
        }
    }
}
