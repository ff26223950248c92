//! The node's topics as typed entries. They are derived from the store's logs, policies and intents.

use super::{Node, Result, intent, lock};
use crate::decide::Effective;
use crate::inputs::policy::in_force;
use rpds::RedBlackTreeMapSync;
use siphasher::sip128::SipHasher24;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use strandline::pending::block_on;
use strandline::policy::DefaultRetention;
use strandline::{Log, Policies, Policy, PolicyName, RangeNumber, Topic, TopicPolicy};

/// Identifies a topic across restarts, snapshots and restores. From format 4 on, a recreated topic has a new one.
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
    /// Nothing.
    Ready,
    /// It is getting more partitions, which are not listed yet.
    Growing,
}

/// A topic's settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSettings {
    /// Its own and the global values, as they are stored.
    pub policy: TopicPolicy,
    /// What the passes enforce, apart from the backstop for an undefined policy.
    pub effective: Effective,
    defaults: Defaults,
}

/// The configured retention and roll age.
type Defaults = (DefaultRetention, Option<u64>);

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
fn only(policy: &TopicPolicy) -> Policies {
    let defined = policy.policy.iter().filter(|_| !policy.undefined);
    Policies {
        global: policy.global.clone(),
        definitions: defined.map(|name| (name.clone(), policy.fields.clone())).collect(),
        bindings: policy.policy.iter().map(|name| (policy.topic.clone(), name.clone())).collect(),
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
    /// Its settings by the store's own bindings; see [`Node::settings`].
    pub settings: TopicSettings,
}

/// An immutable snapshot of all topics. An entry that has not changed is shared with the previous snapshot.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// The store's counts of changes to logs and to policies, before it was built.
    version: Option<[u64; 2]>,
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

    fn set(&mut self, topic: Topic, entry: Option<Arc<TopicEntry>>) {
        if let Some(old) = self.topics.get(&topic) {
            self.names.remove_mut(&old.id);
        }
        match entry {
            Some(entry) => {
                self.names.insert_mut(entry.id, topic.clone());
                self.topics.insert_mut(topic, entry);
            }
            None => _ = self.topics.remove_mut(&topic),
        }
    }

    /// The catalog of several drives that has these entries.
    pub(super) fn succeeded_by(
        &self,
        entries: impl Iterator<Item = (Topic, TopicEntry)>,
        version: u64,
        defaults: Defaults,
    ) -> Catalog {
        let mut next = Catalog { version: Some([version, OF_SEVERAL_DRIVES]), defaults, ..Catalog::default() };
        for (topic, new) in entries {
            let is_same = |old: &&Arc<TopicEntry>| {
                (old.id, &old.settings, old.partitions.len()) == (new.id, &new.settings, new.partitions.len())
                    && old.partitions.values().zip(new.partitions.values()).all(|(old, new)| old.is_same(new))
            };
            let entry = self.get(&topic).filter(is_same).cloned().unwrap_or_else(|| Arc::new(new));
            next.set(topic, Some(entry));
        }
        next
    }

    /// Whether no log or policy has changed since. Cheap, and does not block.
    #[must_use]
    pub fn is_current(&self, node: &Node) -> bool {
        self.version == Some(node.change_counts())
    }
}

/// In place of a count of policy changes. No store reaches it.
const OF_SEVERAL_DRIVES: u64 = u64::MAX;

/// The latest snapshot. It is locked while the next one is built.
pub(super) type Published = Mutex<Arc<Catalog>>;

impl Node {
    /// The catalog, with every change that was complete before this call.
    pub fn catalog(&self) -> Result<Arc<Catalog>> {
        if let Some(drives) = self.several() {
            return Ok(drives.snapshot().catalog.clone());
        }
        self.local().catalog_of_store()
    }

    fn catalog_of_store(&self) -> Result<Arc<Catalog>> {
        let mut published = lock(&self.shared.catalog);
        let version = Some(self.change_counts());
        let defaults = self.defaults();
        if (published.version, published.defaults) == (version, defaults) {
            return Ok(published.clone());
        }
        let mut next = Catalog { version, defaults, ..Catalog::default() };
        let listed = match self.changed_since(&published).filter(|_| published.defaults == defaults) {
            Some(changed) => {
                next = Catalog { version, ..(**published).clone() };
                let partitions = |topic| self.whole_partitions(&topic).map(|partitions| (topic, partitions));
                changed.into_iter().map(partitions).collect::<Result<_>>()?
            }
            None => block_on(self.topics())?,
        };
        for (topic, partitions) in listed {
            let entry = self.entry(&topic, partitions, published.get(&topic))?;
            next.set(topic, entry);
        }
        *published = Arc::new(next);
        Ok(published.clone())
    }

    /// The topics whose entries differ between a catalog and a later one. Does not block.
    #[doc(hidden)]
    pub fn changed_between(&self, old: &Catalog, new: &Catalog) -> BTreeSet<Topic> {
        let all = || old.topics.keys().chain(new.topics.keys()).cloned().collect();
        let mut topics = self.changed_since(old).filter(|_| old.defaults == new.defaults).unwrap_or_else(all);
        topics.retain(|topic| old.get(topic).map(Arc::as_ptr) != new.get(topic).map(Arc::as_ptr));
        topics
    }

    fn change_counts(&self) -> [u64; 2] {
        match self.several() {
            Some(drives) => [drives.version(), OF_SEVERAL_DRIVES],
            None => self.drive.store.topic_changes().map(|changes| changes.count()),
        }
    }

    /// `None` if any topic may have changed.
    fn changed_since(&self, catalog: &Catalog) -> Option<BTreeSet<Topic>> {
        let [logs, policies] = self.drive.store.topic_changes();
        let [seen_logs, seen_policies] = catalog.version.filter(|_| !self.has_several_drives())?;
        Some(&logs.since(seen_logs)? | &policies.since(seen_policies)?)
    }

    /// The catalog's entry for one topic, at a cost that does not grow with the others.
    pub fn topic(&self, topic: &Topic) -> Result<Option<Arc<TopicEntry>>> {
        match self.several() {
            Some(drives) => Ok(drives.snapshot().catalog.get(topic).cloned()),
            None => self.entry(topic, self.whole_partitions(topic)?, None),
        }
    }

    /// All policies and bindings. If the application manages the bindings, this asks it.
    pub fn policies(&self) -> Result<Arc<Policies>> {
        Ok(if self.has_several_drives() { self.stored_policies() } else { self.drive.store.policies().list()? })
    }

    /// Like [`Node::policies`], with the store's own bindings. Does not block.
    #[must_use]
    pub fn stored_policies(&self) -> Arc<Policies> {
        self.several().map_or_else(|| self.store().policies().stored(), |drives| drives.snapshot().policies.clone())
    }

    /// A topic's settings. One that does not exist has the global values. If the application manages the bindings, this
    /// asks it.
    pub fn settings(&self, topic: &Topic) -> Result<TopicSettings> {
        Ok(TopicSettings::resolve(&*self.policies()?, topic, self.defaults()))
    }

    /// Like [`Node::settings`], by the store's own bindings. Does not block.
    #[must_use]
    pub fn stored_settings(&self, topic: &Topic) -> TopicSettings {
        TopicSettings::resolve(&self.stored_policies(), topic, self.defaults())
    }

    /// The settings that a new topic would have with this policy of its own. Does not block.
    #[must_use]
    pub fn settings_with(&self, topic: &Topic, fields: Policy) -> TopicSettings {
        let global = self.stored_policies().global.clone();
        let policy = PolicyName::new("new").ok();
        let own = TopicPolicy { topic: topic.clone(), policy, undefined: false, fields, global };
        TopicSettings::resolve(&only(&own), topic, self.defaults())
    }

    pub(super) fn defaults(&self) -> Defaults {
        (self.drive.store.policies().default_retention(), self.drive.store.segment_max_age_ms())
    }

    /// `None` if the topic has no partition left.
    fn entry(
        &self,
        topic: &Topic,
        numbers: Vec<RangeNumber>,
        old: Option<&Arc<TopicEntry>>,
    ) -> Result<Option<Arc<TopicEntry>>> {
        let settings = self.stored_settings(topic);
        let is_growing = intent::creation(&self.stored_policies(), topic).is_some();
        let state = if is_growing { TopicState::Growing } else { TopicState::Ready };
        let known = |number: &RangeNumber| old?.partitions.get(number).filter(|log| log.is_open());
        let missing = Vec::from_iter(numbers.iter().copied().filter(|number| known(number).is_none()));
        if let Some(old) = old
            && missing.is_empty()
            && (old.partitions.len(), old.state, &old.settings) == (numbers.len(), state, &settings)
        {
            return Ok(Some(old.clone()));
        }
        let logs = numbers.iter().filter_map(known).cloned().chain(self.find_all(topic, missing)?);
        let partitions = BTreeMap::from_iter(logs.map(|log| (log.id().range, log)));
        let id = partitions.values().next().map(TopicId::of);
        Ok(id.map(|id| Arc::new(TopicEntry { id, state, partitions, settings })))
    }
}
