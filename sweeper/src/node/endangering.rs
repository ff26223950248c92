//! Decides whether a change to a topic's policy lets a value that nobody chose delete records. No I/O.

use super::catalog::only;
use crate::passes::decide::DeletionPolicy;
use crate::passes::inputs::policy::in_force;
use strandline::policy::DefaultRetention;
use strandline::{Cleanup, Fields, Policy, TopicPolicy};

/// What a topic's policy deletes once no hold applies.
pub(super) fn deletion_policy(policy: &TopicPolicy, defaults: DefaultRetention) -> DeletionPolicy {
    resolve(policy, defaults, false)
}

/// With `counts_dormant`, the age and size limits of a topic that only compacts count too.
fn resolve(policy: &TopicPolicy, defaults: DefaultRetention, counts_dormant: bool) -> DeletionPolicy {
    let policies = only(policy);
    let mut effective = in_force(&policies, &policy.topic, (defaults, None), None);
    if counts_dormant && effective.cleanup.value == Cleanup::Compact {
        effective.cleanup.value = Cleanup::CompactDelete;
    }
    DeletionPolicy::new(&effective, policies.rules(&policy.topic, defaults), policies.is_queue(&policy.topic))
}

/// The first field by which `after` endangers records that `before` keeps, apart from the fields that `chosen` sets.
///
/// Policy changes, declarations and restores are all judged by this.
#[must_use]
pub fn endangering_field(
    before: &TopicPolicy,
    after: &TopicPolicy,
    chosen: &Policy,
    defaults: DefaultRetention,
) -> Option<&'static str> {
    // A caller that turns deletion on chooses the limits that the topic has had all along.
    let before = resolve(before, defaults, chosen.cleanup.is_some());
    let chosen = Fields::from(chosen);
    before.risks(&deletion_policy(after, defaults)).find(|field| chosen.iter().all(|(name, _)| name != *field))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use strandline::policy::RetentionRules;
    use strandline::{PolicyName, Topic};

    const HOUR: Duration = Duration::from_secs(3_600);

    fn replacing(global: &Policy, old: &Policy, new: &Policy) -> Option<&'static str> {
        let bound = |fields: &Policy| TopicPolicy {
            topic: Topic::new("t").expect("a name"),
            policy: PolicyName::new("own").ok(),
            undefined: false,
            fields: fields.clone(),
            global: global.clone(),
        };
        endangering_field(&bound(old), &bound(new), new, DefaultRetention::default())
    }

    #[test]
    fn only_a_newly_inherited_value_that_deletes_more_endangers_records() {
        let none = Policy::default;
        let age = |hours| none().with_max_age(HOUR * hours);
        let cleanup = |cleanup| none().with_cleanup(cleanup);
        let table = || cleanup(Cleanup::Compact);
        let queue = || none().with_expires_consumed(true);
        let cases = [
            (age(2), age(9), none(), Some("retention.max_age_ms")),
            (age(2), none().without_max_age(), none(), Some("retention.max_age_ms")),
            (age(2), age(9), age(1), None),
            (age(2), age(2), none(), None),
            (age(2), age(1), none(), None),
            (age(2), none(), none().with_max_bytes(1), None),
            (none().with_max_bytes(5), none().with_max_bytes(6), age(1), Some("retention.max_bytes")),
            (none(), table(), none().with_delete_retention(HOUR), Some("cleanup")),
            (none(), cleanup(Cleanup::CompactDelete), none(), Some("cleanup")),
            (table(), cleanup(Cleanup::Delete), none(), Some("cleanup")),
            (table(), cleanup(Cleanup::CompactDelete), none(), None),
            (age(2), table(), cleanup(Cleanup::Delete), None),
            (age(2), table().without_max_age(), table(), None),
            (age(2), table().without_max_age(), cleanup(Cleanup::Delete), Some("retention.max_age_ms")),
            (none(), table().without_delete_retention(), table(), Some("delete_retention_ms")),
            (none(), table().with_min_compaction_lag(HOUR), table(), Some("min_compaction_lag_ms")),
            (none(), none(), table(), None),
            (none(), queue(), none(), Some("retention.consumed")),
            (queue(), none().with_expires_consumed(false), none(), Some("retention.consumed")),
            (none(), queue(), none().with_expires_consumed(false), None),
            (age(2), queue(), none().with_expires_consumed(false), Some("retention.max_age_ms")),
            (age(2), queue().with_max_age(HOUR * 9), queue(), None),
            (none(), age(1).with_rules(RetentionRules::Kafka), age(1), Some("retention.rules")),
            (none(), none().with_rules(RetentionRules::Kafka), none(), None),
        ];
        for (index, (global, old, new, expected)) in cases.into_iter().enumerate() {
            assert_eq!(replacing(&global, &old, &new), expected, "case {index}");
        }
    }
}
