//! The node's topics as typed entries.

use crate::passes::decide::Effective;
use crate::passes::inputs::policy::in_force;
use rpds::RedBlackTreeMapSync;
use siphasher::sip128::SipHasher24;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline::outlined;
use strandline::policy::DefaultRetention;
use strandline::{Log, LogId, Policies, RangeNumber, Topic, TopicPolicy};

/// Identifies a topic across restarts, snapshots and restores. A recreated topic has a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicId(pub(super) u128);

impl TopicId {
    pub(super) fn of(first: &Log) -> TopicId {
        let (store, incarnation) = first.identity();
        let name = [&store.to_le_bytes()[..], &incarnation.to_le_bytes(), first.id().topic.as_bytes()].concat();
        TopicId::from_seed(&name)
    }

    pub(super) fn from_seed(seed: &[u8]) -> TopicId {
        // The bits of a version 4 UUID, so that it is never one that Kafka reserves.
        let hash = SipHasher24::new().hash(seed).as_u128();
        TopicId(hash & !(0xf << 76 | 0x3 << 62 | 1 << 127) | 0x4 << 76 | 0x2 << 62)
    }

    /// Its value as a UUID.
    #[must_use]
    pub fn as_u128(self) -> u128 {
        self.0
    }
}

/// What is happening to a topic. One that is half created or half deleted is not in the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TopicState {
    /// No change is in progress.
    Ready,
    /// It is getting more partitions, which are not listed yet.
    Growing,
}

/// A topic's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    /// Its own and the global values, as they are stored.
    pub policy: TopicPolicy,
    /// What the passes enforce, apart from the fallback age limit for an undefined policy.
    pub effective: Effective,
    defaults: Defaults,
}

/// The configured retention and roll age.
pub(super) type Defaults = (DefaultRetention, Option<u64>);

impl TopicSettings {
    pub(super) fn resolve(policies: &Policies, topic: &Topic, defaults: Defaults) -> TopicSettings {
        TopicSettings { policy: policies.get(topic), effective: in_force(policies, topic, defaults, None), defaults }
    }

    /// A field that the application defines: the topic's value, or else the global one.
    #[must_use]
    pub fn host_field(&self, name: &str) -> Option<&str> {
        self.policy.fields.host.get(name).or(self.policy.global.host.get(name))?.as_deref()
    }

    /// The effective values without the earlier rolls that follow from the limits.
    #[must_use]
    pub fn configured(&self, backstop_max_age_ms: Option<u64>) -> Effective {
        let (mut retention, roll_ms) = self.defaults;
        (retention.rolls_at_max_age, retention.rolls_within_a_minute) = (false, false);
        in_force(&only(&self.policy), &self.policy.topic, (retention, roll_ms), backstop_max_age_ms)
    }
}

/// The policies of a store with just this topic.
pub(super) fn only(policy: &TopicPolicy) -> Policies {
    let defined = policy.policy.iter().filter(|_| !policy.undefined);
    Policies {
        global: policy.global.clone(),
        definitions: outlined::collect(defined.map(|name| (name.clone(), policy.fields.clone()))),
        bindings: outlined::collect(policy.policy.iter().map(|name| (policy.topic.clone(), name.clone()))),
        ..Policies::default()
    }
}

/// One topic.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TopicEntry {
    /// Its ID.
    pub id: TopicId,
    /// Its state.
    pub state: TopicState,
    /// Its partitions. There is at least one.
    pub partitions: BTreeMap<RangeNumber, Log>,
    /// Its settings by the store's own bindings; see [`Node::settings`](super::Node::settings).
    pub settings: TopicSettings,
}

/// An immutable snapshot of all topics. An entry that has not changed is shared with the previous snapshot.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The change counters of its drive or view, read before it was built.
    pub(super) version: Option<[u64; 2]>,
    pub(super) defaults: Defaults,
    topics: RedBlackTreeMapSync<Topic, Arc<TopicEntry>>,
    names: RedBlackTreeMapSync<TopicId, Topic>,
}

impl Catalog {
    /// The topics, ordered by name.
    pub fn topics(&self) -> impl Iterator<Item = (&Topic, &Arc<TopicEntry>)> {
        self.topics.iter()
    }

    /// One topic.
    #[must_use]
    pub fn get(&self, topic: &Topic) -> Option<&Arc<TopicEntry>> {
        self.topics.get(topic)
    }

    /// The topic whose [ID](TopicId::as_u128) this is.
    #[must_use]
    pub fn name_of(&self, id: u128) -> Option<&Topic> {
        self.names.get(&TopicId(id))
    }

    pub(super) fn log(&self, id: &LogId) -> Option<&Log> {
        self.get(&id.topic)?.partitions.get(&id.partition)
    }

    /// Replaces or removes a topic's entry, unless the new one is the same.
    pub(super) fn set(&mut self, topic: Topic, entry: Option<TopicEntry>) {
        if let Some(old) = self.topics.get(&topic) {
            let is_same = |new: &TopicEntry| {
                (old.id, old.state, &old.settings) == (new.id, new.state, &new.settings)
                    && old.partitions.len() == new.partitions.len()
                    && old.partitions.values().zip(new.partitions.values()).all(|(old, new)| old.is_same(new))
            };
            if entry.as_ref().is_some_and(is_same) {
                return;
            }
            self.names.remove_mut(&old.id);
        }
        match entry {
            Some(entry) => {
                self.names.insert_mut(entry.id, topic.clone());
                self.topics.insert_mut(topic, Arc::new(entry));
            }
            None => _ = self.topics.remove_mut(&topic),
        }
    }

    /// The topics whose entries differ in a later catalog. They are among the `candidates`, if those are known.
    pub(super) fn changes_to(&self, new: &Catalog, candidates: Option<BTreeSet<Topic>>) -> BTreeSet<Topic> {
        let all = || outlined::collect(self.topics.keys().chain(new.topics.keys()).cloned());
        let mut topics = candidates.filter(|_| self.defaults == new.defaults).unwrap_or_else(all);
        topics.retain(|topic| self.get(topic).map(Arc::as_ptr) != new.get(topic).map(Arc::as_ptr));
        topics
    }
}
