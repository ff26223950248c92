//! Lists a store's topics, without those that are half created or half deleted.

use super::{Drive, intent};
use crate::node::catalog::{Catalog, Defaults, TopicEntry, TopicId, TopicSettings, TopicState};
use crate::node::error::Result;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline::outlined;
use strandline::pending::block_on;
use strandline::{Inventory, Log, LogId, OperationError, Policies, RangeNumber, Topic};

pub(in crate::node) type Topics = BTreeMap<Topic, Vec<RangeNumber>>;

impl Drive {
    /// The segments of its partitions.
    pub fn inventory(&self) -> std::result::Result<Inventory, OperationError> {
        let before = self.store.policies().stored();
        Ok(self.only_complete(&before, self.store.inventory()?, |log| log.id.partition))
    }

    pub(in crate::node) fn inventory_of(&self, topic: &Topic) -> Result<Inventory> {
        let before = self.store.policies().stored();
        let ids = block_on(self.store.partitions(topic))?
            .into_iter()
            .map(|partition| LogId { topic: topic.clone(), partition });
        Ok(self.only_complete(&before, self.store.inventory_of(ids.collect())?, |log| log.id.partition))
    }

    pub(in crate::node) async fn topics(&self) -> Result<Topics> {
        let before = self.store.policies().stored();
        Ok(self.only_complete(&before, self.store.topics_async().await?, |partition| *partition))
    }

    pub(in crate::node) async fn partitions(&self, topic: &Topic) -> Result<Vec<RangeNumber>> {
        let before = self.store.policies().stored();
        let mut partitions = self.store.partitions(topic).await?;
        for policies in [before, self.store.policies().stored()] {
            partitions.retain(intent::is_whole(&policies, topic));
        }
        Ok(partitions)
    }

    /// Filters a listing during which a change may have started or ended.
    fn only_complete<T>(
        &self,
        before: &Policies,
        mut topics: BTreeMap<Topic, Vec<T>>,
        number: fn(&T) -> RangeNumber,
    ) -> BTreeMap<Topic, Vec<T>> {
        for policies in [before, &self.store.policies().stored()] {
            for (topic, _) in intent::all(policies) {
                let is_whole = intent::is_whole(policies, &topic);
                topics.entry(topic).and_modify(|all| all.retain(|partition| is_whole(&number(partition))));
            }
        }
        topics.retain(|_, partitions| !partitions.is_empty());
        topics
    }

    /// Opens those of the logs that exist.
    pub(in crate::node) fn find_all(&self, ids: impl IntoIterator<Item = LogId>) -> Result<Vec<Log>> {
        block_on(self.find_all_async(ids.into_iter().collect()))
    }

    async fn find_all_async(&self, ids: Vec<LogId>) -> Result<Vec<Log>> {
        let mut logs = Vec::new();
        for ids in ids.chunks(self.requests_at_once()) {
            let mut lookups = Vec::new();
            for id in ids {
                lookups.push(self.store.find_async(&id.topic, id.partition));
            }
            logs.extend(try_join_all(lookups).await?.into_iter().flatten());
        }
        Ok(logs)
    }

    /// Opens a topic's partitions, without a thread.
    pub(in crate::node) async fn open_partitions(&self, topic: &Topic) -> Result<Vec<Log>> {
        let partitions = self.partitions(topic).await?;
        self.find_all_async(partitions.into_iter().map(|partition| LogId { topic: topic.clone(), partition }).collect())
            .await
    }

    /// Leaves capacity in the store's queues for others.
    pub(in crate::node) fn requests_at_once(&self) -> usize {
        (self.store.config().outstanding_max / 4).clamp(1, 512)
    }

    pub(in crate::node) fn defaults(&self) -> Defaults {
        (self.store.policies().default_retention(), self.store.segment_max_age_ms())
    }

    /// The counts of changes to logs and to policies.
    pub(in crate::node) fn version(&self) -> [u64; 2] {
        self.store.topic_changes().map(|changes| changes.count())
    }

    /// The topics that have changed since `catalog`, or `None` if any may have.
    pub(in crate::node) fn changed_since(&self, catalog: &Catalog) -> Option<BTreeSet<Topic>> {
        let [logs, policies] = self.store.topic_changes();
        let [seen_logs, seen_policies] = catalog.version?;
        Some(&logs.since(seen_logs)? | &policies.since(seen_policies)?)
    }

    /// The catalog, with every change that was complete before this call.
    pub(in crate::node) fn catalog(&self) -> Result<Arc<Catalog>> {
        let mut published = self.state.catalog.lock();
        let version = Some(self.version());
        let defaults = self.defaults();
        if (published.version, published.defaults) == (version, defaults) {
            return Ok(published.clone());
        }
        let listed: Topics = match self.changed_since(&published).filter(|_| published.defaults == defaults) {
            Some(changed) => {
                let list = async |topic| self.partitions(&topic).await.map(|partitions| (topic, partitions));
                block_on(stream::iter(changed).map(list).buffered(self.requests_at_once()).try_collect())?
            }
            None => outlined::collect(
                published.topics().map(|(old, _)| (old.clone(), Vec::new())).chain(block_on(self.topics())?),
            ),
        };
        let mut next = Catalog::clone(&published);
        next.version = version;
        next.defaults = defaults;
        self.entries(listed, &published)?.into_iter().for_each(|(topic, entry)| next.set(topic, entry));
        *published = Arc::new(next);
        Ok(published.clone())
    }

    /// The catalog's entry for one topic, at a cost that does not grow with the others.
    pub(in crate::node) fn topic(&self, topic: &Topic) -> Result<Option<Arc<TopicEntry>>> {
        let listed = [(topic.clone(), block_on(self.partitions(topic))?)].into();
        Ok(self.entries(listed, &Catalog::default())?.pop().and_then(|(_, entry)| entry).map(Arc::new))
    }

    /// Builds catalog entries. A topic without partitions gets `None`. The handles of `old` are reused.
    fn entries(&self, listed: Topics, old: &Catalog) -> Result<Vec<(Topic, Option<TopicEntry>)>> {
        let ids = listed
            .iter()
            .flat_map(|(topic, all)| all.iter().map(|partition| LogId { topic: topic.clone(), partition: *partition }));
        let known = |id: &LogId| old.log(id).filter(|log| log.is_open()).cloned();
        let mut logs = BTreeMap::<Topic, BTreeMap<RangeNumber, Log>>::new();
        for log in self
            .find_all(ids.clone().filter(|id| known(id).is_none()))?
            .into_iter()
            .chain(ids.filter_map(|id| known(&id)))
        {
            logs.entry(log.id().topic.clone()).or_default().insert(log.id().partition, log);
        }
        let policies = self.store.policies().stored();
        let mut entry = |topic: &Topic| {
            let partitions = logs.remove(topic)?;
            let is_growing = intent::creation(&policies, topic).is_some();
            Some(TopicEntry {
                id: TopicId::of(partitions.values().next()?),
                state: if is_growing { TopicState::Growing } else { TopicState::Ready },
                settings: TopicSettings::resolve(&policies, topic, self.defaults()),
                partitions,
            })
        };
        Ok(listed.keys().map(|topic| (topic.clone(), entry(topic))).collect())
    }
}
