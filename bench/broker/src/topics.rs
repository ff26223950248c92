//! The topics of the node's catalog whose names Kafka allows, with the broker's state of each partition.

use crate::internal;
use crate::partition::Partition;
use crate::partition::SharedSequencer;
use crate::produce_rules::ProduceRules;
use antidote::{Mutex, RwLock};
use rpds::RedBlackTreeMapSync;
use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::{Log, Topic};
use strandline_sweeper::node::{Catalog, Node, NodeError, TopicEntry};
use uuid::Uuid;

/// How many deleted topics are remembered, and for how long. Producers give up on a batch within minutes.
const DELETED_MAX: usize = 1_000;
const DELETED_TIME: Duration = Duration::from_secs(900);

/// What keeps a deleted topic's producers in order when they retry on its successor.
#[derive(Debug)]
struct DeletedTopic {
    name: String,
    id: Uuid,
    at: Instant,
    partitions: BTreeMap<i32, SharedSequencer>,
}

#[derive(Debug)]
pub(crate) struct ServedTopic {
    pub entry: Arc<TopicEntry>,
    pub rules: ProduceRules,
    /// Whether a topic of this name was deleted shortly before.
    pub is_successor: bool,
    pub partitions: BTreeMap<i32, Arc<Partition>>,
}

impl ServedTopic {
    pub(crate) fn id(&self) -> Uuid {
        Uuid::from_u128(self.entry.id.as_u128())
    }

    /// A topic that is being deleted may be listed without some of its partitions.
    fn is_continued_by(&self, new: &TopicEntry) -> bool {
        new.id == self.entry.id && new.partitions.len() >= self.partitions.len()
    }

    /// A partition keeps its state while its log exists.
    fn new(
        node: &Node,
        entry: &Arc<TopicEntry>,
        old: Option<&Arc<ServedTopic>>,
        is_successor: bool,
    ) -> Arc<ServedTopic> {
        let partitions = entry.partitions.iter().map(|(number, log)| {
            let number = number.get() as i32;
            let known = old.and_then(|old| old.partitions.get(&number)).filter(|known| known.log.is_same(log));
            (number, known.cloned().unwrap_or_else(|| Arc::new(Partition::new(log.clone()))))
        });
        let rules = ProduceRules::of(&entry.settings, node.store().config());
        Arc::new(ServedTopic { entry: entry.clone(), rules, is_successor, partitions: partitions.collect() })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub catalog: Arc<Catalog>,
    pub topics: RedBlackTreeMapSync<String, Arc<ServedTopic>>,
}

#[derive(Debug)]
pub(crate) struct Topics {
    listing: RwLock<Arc<Listing>>,
    refreshing: Mutex<()>,
    /// The latest comes first.
    deleted: Mutex<VecDeque<DeletedTopic>>,
}

impl Default for Topics {
    fn default() -> Topics {
        Topics { listing: RwLock::new(Arc::default()), refreshing: Default::default(), deleted: Default::default() }
    }
}

impl Topics {
    pub(crate) fn listing(&self) -> Arc<Listing> {
        self.listing.read().clone()
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<ServedTopic>> {
        self.listing().topics.get(name).cloned()
    }

    pub(crate) fn name_of(&self, id: Uuid) -> Option<String> {
        self.listing().catalog.name_of(id.as_u128())?.as_readable().map(str::to_owned)
    }

    fn deleted(&self) -> antidote::MutexGuard<'_, VecDeque<DeletedTopic>> {
        self.deleted.lock()
    }

    pub(crate) fn name_of_deleted(&self, id: Uuid) -> Option<String> {
        self.deleted().iter().find(|topic| topic.id == id).map(|topic| topic.name.clone())
    }

    /// The producers of a partition in the deleted topics of this name, the latest first.
    pub(crate) fn deleted_partitions(&self, name: &str, partition: i32) -> Vec<SharedSequencer> {
        self.deleted()
            .iter()
            .filter(|topic| topic.name == name)
            .filter_map(|topic| topic.partitions.get(&partition).cloned())
            .collect()
    }

    pub(crate) fn log(&self, name: &str, partition: i32) -> Option<Log> {
        self.get(name)?.partitions.get(&partition).map(|partition| partition.log.clone())
    }

    pub(crate) fn has(&self, log: &strandline::LogId) -> bool {
        log.topic.as_readable().and_then(|name| self.log(name, log.partition.get() as i32)).is_some()
    }

    /// The partitions that clients can write to.
    pub(crate) fn writable(&self) -> Vec<Arc<Partition>> {
        let listing = self.listing();
        let writable = listing.topics.iter().filter(|(name, _)| !internal::is_internal(name));
        writable.flat_map(|(_, topic)| topic.partitions.values().cloned()).collect()
    }

    /// Loads the latest catalog. Blocks.
    pub(crate) fn refresh(&self, node: &Node) -> Result<(), NodeError> {
        let _exclusive = self.refreshing.lock();
        let old = self.listing();
        let mut next = Listing { catalog: node.catalog()?, topics: old.topics.clone() };
        for topic in node.changed_between(&old.catalog, &next.catalog) {
            let Some(name) = topic.as_readable() else { continue };
            let mut deleted = self.deleted();
            if let Some(old) = old.topics.get(name)
                && !next.catalog.get(&topic).is_some_and(|new| old.is_continued_by(new))
            {
                let partitions =
                    old.partitions.iter().map(|(number, partition)| (*number, partition.sequencer.clone())).collect();
                deleted.push_front(DeletedTopic {
                    name: name.to_owned(),
                    id: old.id(),
                    at: Instant::now(),
                    partitions,
                });
                deleted.truncate(DELETED_MAX);
            }
            while deleted.pop_back_if(|oldest| oldest.at.elapsed() > DELETED_TIME).is_some() {}
            let is_successor = deleted.iter().any(|topic| topic.name == name);
            drop(deleted);
            match next.catalog.get(&topic) {
                Some(entry) => next
                    .topics
                    .insert_mut(name.to_owned(), ServedTopic::new(node, entry, old.topics.get(name), is_successor)),
                None => _ = next.topics.remove_mut(name),
            }
        }
        *self.listing.write() = Arc::new(next);
        Ok(())
    }
}

/// Parses a topic name, or explains why Kafka does not allow it.
pub(crate) fn checked_name(name: &str) -> Result<Topic, String> {
    let topic = Topic::new(name).map_err(|error| error.to_string())?;
    match topic.as_readable() {
        Some(_) => Ok(topic),
        None => Err(format!("invalid topic name {name:?}: use letters, digits, '.', '_' and '-', but not '.' or '..'")),
    }
}
