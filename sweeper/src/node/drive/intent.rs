//! Records a topic's creation or deletion before it starts, so that the next open can complete or undo it.
//!
//! An intent is a marker policy. It needs no free space, and goes into snapshots and the bucket's
//! catalog with the logs. A topic that is being deleted is bound to its marker. That binding ends with its last log, so a
//! later topic of the same name is never taken for it.

use crate::internal::CREATION_MARKER as CREATING;
use crate::node::topic::NewTopic;
use crate::topic_text;
use siphasher::sip128::SipHasher24;
use std::ops::Bound::{Excluded, Included};
use strandline::format::manifest::PolicyEdit;
use strandline::policy::HOST_VALUE_BYTES_MAX;
use strandline::{Bound, OperationError, Policies, Policy, PolicyName, RangeNumber, Store, Topic};

const DELETED: &str = strandline::policy::DELETION_MARKER;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Creation {
    pub partitions: u32,
    /// One more than the topic's highest partition so far, or 0 if it is new.
    pub existing: u32,
    pub policy: Option<String>,
}

impl Creation {
    pub(crate) const ONE_LOG: Creation = Creation { partitions: 1, existing: 0, policy: None };

    pub(crate) fn of(new: &NewTopic<'_>) -> Creation {
        let existing = new.existing.last().map_or(0, |last| last.get() + 1);
        Creation { partitions: new.partitions, existing, policy: new.policy.name(new.topic) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    Create(Creation),
    /// It outlives the logs, and invalidates the topic's offsets and state until their tombstones are written.
    Delete,
}

/// Topic names can be longer than policy names.
fn marker(prefix: &str, topic: &Topic) -> PolicyName {
    PolicyName::new(&format!("{prefix}{:032x}", SipHasher24::new().hash(topic.as_bytes()).as_u128()))
        .expect("a short name")
}

impl Intent {
    fn name(&self, topic: &Topic) -> PolicyName {
        marker(if *self == Intent::Delete { DELETED } else { CREATING }, topic)
    }

    fn encode(&self, topic: &Topic) -> Policy {
        let mut policy =
            Policy { max_age_ms: Bound::Off, max_bytes: Bound::Off, ..Policy::default() }.with_remote(false);
        for (index, part) in topic.as_bytes().chunks(HOST_VALUE_BYTES_MAX / 4).enumerate() {
            policy
                .host
                .insert(format!("topic.{index}"), Some(part.iter().map(|byte| format!("\\x{byte:02x}")).collect()));
        }
        if let Intent::Create(creation) = self {
            policy.host.insert("partitions".to_owned(), Some(creation.partitions.to_string()));
            policy.host.insert("existing".to_owned(), Some(creation.existing.to_string()));
            policy.host.insert("policy".to_owned(), creation.policy.clone());
        }
        policy
    }

    fn decode(name: &PolicyName, policy: &Policy) -> Option<(Topic, Intent)> {
        Intent::decode_fields(policy).filter(|(topic, intent)| intent.name(topic) == *name)
    }

    fn decode_fields(policy: &Policy) -> Option<(Topic, Intent)> {
        let field = |name: &str| policy.host.get(name)?.clone();
        let topic =
            topic_text::read(&String::from_iter((0..).map_while(|index| field(&format!("topic.{index}"))))).ok()?;
        let intent = match field("partitions") {
            Some(count) => Intent::Create(Creation {
                partitions: count.parse().ok()?,
                existing: field("existing")?.parse().ok()?,
                policy: field("policy"),
            }),
            None => Intent::Delete,
        };
        Some((topic, intent))
    }

    pub(crate) async fn record(&self, store: &Store, topic: &Topic) -> Result<(), OperationError> {
        let name = self.name(topic);
        self.edit(store, topic, (*self == Intent::Delete).then(|| PolicyEdit::Bound { topic: topic.clone(), name }))
            .await
    }

    pub(crate) async fn clear(&self, store: &Store, topic: &Topic) -> Result<(), OperationError> {
        self.edit(store, topic, Some(PolicyEdit::Deleted { name: self.name(topic) })).await
    }

    /// Defining the marker first makes `then` valid in any state.
    async fn edit(&self, store: &Store, topic: &Topic, then: Option<PolicyEdit>) -> Result<(), OperationError> {
        let mut policy = self.encode(topic);
        policy.host.insert("at_ms".to_owned(), Some(store.now().wall_ms.to_string()));
        let defined = PolicyEdit::Defined { name: self.name(topic), policy };
        store.submit_policy_edits([defined].into_iter().chain(then).collect()).await?;
        // An intent hides logs from the catalog.
        let [logs, _] = store.topic_changes();
        logs.note(Some(topic));
        Ok(())
    }
}

/// For fuzzing: decodes a marker's fields, and returns the marker that records the same intent.
#[must_use]
pub fn reencode_intent(policy: &Policy) -> Option<(PolicyName, Policy)> {
    let (topic, intent) = Intent::decode_fields(policy)?;
    Some((intent.name(&topic), intent.encode(&topic)))
}

/// The recorded intents.
pub(super) fn all(policies: &Policies) -> impl Iterator<Item = (Topic, Intent)> {
    let markers = policies.definitions.range::<str, _>((Included("strandline:"), Excluded("strandline;")));
    markers.filter_map(|(name, policy)| Intent::decode(name, policy))
}

/// Whether a topic of this name was deleted and may have left rows.
pub(super) fn was_deleted(policies: &Policies, topic: &Topic) -> bool {
    policies.definitions.contains_key(&marker(DELETED, topic))
}

/// When a topic of this name was deleted, in Unix ms.
pub(super) fn deleted_at_ms(policies: &Policies, topic: &Topic) -> Option<u64> {
    policies.definitions.get(&marker(DELETED, topic))?.host.get("at_ms")?.as_ref()?.parse().ok()
}

/// Returns a filter that rejects the partitions of an unfinished creation or deletion.
pub(super) fn is_whole(policies: &Policies, topic: &Topic) -> impl Fn(&RangeNumber) -> bool + use<> {
    let existing = creation(policies, topic).map_or(u32::MAX, |creation| creation.existing);
    let end = if is_deleting(policies, topic) { 0 } else { existing };
    move |partition| partition.get() < end
}

/// Whether the topic is deleted but still has logs.
pub(super) fn is_deleting(policies: &Policies, topic: &Topic) -> bool {
    policies.bindings.get(topic) == Some(&marker(DELETED, topic))
}

pub(super) fn creation(policies: &Policies, topic: &Topic) -> Option<Creation> {
    let (name, policy) = policies.definitions.get_key_value(&marker(CREATING, topic))?;
    match Intent::decode(name, policy)?.1 {
        Intent::Create(creation) => Some(creation),
        Intent::Delete => None,
    }
}

/// Whether a topic is half created or half deleted, and so counts as absent.
#[must_use]
pub fn is_unfinished(policies: &Policies, topic: &Topic) -> bool {
    is_deleting(policies, topic) || creation(policies, topic).is_some_and(|creation| creation.existing == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_topic_name_survives_in_a_marker() {
        let longest = (1..1024).map_while(|length| Topic::new(vec![0xff; length]).ok()).last().expect("a name");
        for topic in [longest, Topic::new("a \\x41\n").expect("a name")] {
            for intent in
                [Intent::Delete, Intent::Create(Creation { partitions: 7, existing: 2, policy: Some("p".to_owned()) })]
            {
                assert_eq!(Intent::decode(&intent.name(&topic), &intent.encode(&topic)), Some((topic.clone(), intent)));
            }
        }
    }
}
