//! Errors from policy operations.

use super::ManifestError;
use crate::host::BindingsUnavailable;
use crate::id::Topic;
use crate::pending::NoResponse;
use crate::policy::{FieldError, PolicyName, PolicyNameError};

/// A policy error. Nothing changed, except that after a manifest failure the change may or may not be present when the
/// store is reopened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// The policy name is invalid.
    #[error(transparent)]
    Name(#[from] PolicyNameError),
    /// A field is invalid.
    #[error(transparent)]
    Field(#[from] FieldError),
    /// The policy is not defined.
    #[error("no_such_policy: policy {name} is not defined; define it first")]
    NoSuchPolicy {
        /// The policy name.
        name: PolicyName,
    },
    /// The topic does not exist.
    #[error("there is no topic {topic}: create it first")]
    NoSuchTopic {
        /// The topic.
        topic: Topic,
    },
    /// Topics are bound to the policy.
    #[error(
        "policy_in_use: {} {} bound to {name}: unbind first, or delete {name} by force, which stops expiry for bound topics",
        listed(topics), if topics.len() == 1 { "is" } else { "are" }
    )]
    InUse {
        /// The policy name.
        name: PolicyName,
        /// The topics, in order.
        topics: Vec<Topic>,
    },
    /// The application manages bindings and cannot list them right now.
    #[error("bindings_unavailable: the application cannot list topic bindings ({0}): try again, or force it")]
    BindingsUnavailable(#[from] BindingsUnavailable),
    /// The application manages bindings, so they must be changed there, or the change would let an
    /// [internal](crate::Policies::is_internal) topic expire.
    #[error("{}", managed(topic))]
    HostKeepsBindings {
        /// The topic.
        topic: Topic,
    },
    /// The store has the maximum number of policies.
    #[error("the store has reached its limit of {limit} policies: delete one, or share policies between topics")]
    TooManyPolicies {
        /// The limit.
        limit: usize,
    },
    /// The manifest edit failed.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// The request queue is full.
    #[error("store overloaded: {outstanding} operations outstanding, with outstanding_max = {limit}; try again")]
    Overloaded {
        /// Operations outstanding.
        outstanding: usize,
        /// The limit.
        limit: usize,
    },
    /// The store is closed or closing.
    #[error("the store is closed")]
    Closed,
    /// The shard's thread died; open the store again.
    #[error("the drive is offline or the shard thread exited: retry, or without a node open the store again")]
    ShardGone,
}

fn managed(topic: &Topic) -> String {
    if crate::policy::has_internal_name(topic) {
        format!(
            "topic {topic} is internal to the broker, which manages its policy: it must stay compacted and not expire"
        )
    } else {
        format!("the application manages topic bindings: bind {topic} there")
    }
}

/// The maximum number of topics named in an error message.
const TOPICS_LISTED: usize = 10;

fn listed(topics: &[Topic]) -> String {
    let shown = topics.iter().take(TOPICS_LISTED).map(Topic::to_string).collect::<Vec<_>>().join(", ");
    match topics.len().saturating_sub(TOPICS_LISTED) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

impl PolicyError {
    /// The stable error code used in responses, metrics and the audit log.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            PolicyError::Name(_) => "bad_policy_name",
            PolicyError::Field(_) => "bad_policy_field",
            PolicyError::NoSuchPolicy { .. } => "no_such_policy",
            PolicyError::NoSuchTopic { .. } => "no_such_topic",
            PolicyError::InUse { .. } => "policy_in_use",
            PolicyError::BindingsUnavailable(_) => "bindings_unavailable",
            PolicyError::HostKeepsBindings { .. } => "host_keeps_bindings",
            PolicyError::TooManyPolicies { .. } => "too_many_policies",
            PolicyError::Manifest(_) => "manifest",
            PolicyError::Overloaded { .. } => "overloaded",
            PolicyError::Closed => "closed",
            PolicyError::ShardGone => "shard_gone",
        }
    }
}

impl<T> NoResponse for Result<T, PolicyError> {
    fn no_response() -> Self {
        Err(PolicyError::ShardGone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_lists_a_few_topics_and_counts_the_others() {
        let topics = |count: usize| (0..count).map(|n| Topic::new(format!("t{n}")).expect("short")).collect::<Vec<_>>();
        assert_eq!(listed(&topics(2)), "t0, t1");
        assert!(listed(&topics(13)).ends_with("t9 and 3 more"));
        let name = PolicyName::new("short").expect("a name");
        let one = PolicyError::InUse { name, topics: topics(1) };
        assert!(one.to_string().starts_with("policy_in_use: t0"), "{one}");
    }
}
