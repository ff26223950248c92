//! The node's topics whose names Kafka allows, with their open partitions.

use crate::internal;
use crate::partition::Partition;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use strandline::pending::block_on;
use strandline::{Log, Topic};
use strandline_sweeper::node::{Node, NodeError};

/// The partitions of a topic, by number.
pub(crate) type Partitions = BTreeMap<i32, Arc<Partition>>;

/// The topics as of one version of the node.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    version: Option<u64>,
    pub topics: BTreeMap<String, Arc<Partitions>>,
}

#[derive(Debug, Default)]
pub(crate) struct Topics {
    listing: RwLock<Arc<Listing>>,
    refreshing: Mutex<()>,
}

impl Topics {
    pub fn listing(&self) -> Arc<Listing> {
        self.listing.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn get(&self, name: &str) -> Option<Arc<Partitions>> {
        self.listing().topics.get(name).cloned()
    }

    pub fn log(&self, name: &str, partition: i32) -> Option<Log> {
        self.get(name)?.get(&partition).map(|partition| partition.log.clone())
    }

    /// The partitions that clients can write to.
    pub fn writable(&self) -> Vec<Arc<Partition>> {
        let listing = self.listing();
        listing
            .topics
            .iter()
            .filter(|(name, _)| !internal::is_internal(name))
            .flat_map(|(_, partitions)| partitions.values().cloned())
            .collect()
    }

    pub fn is_current(&self, node: &Node) -> bool {
        self.listing().version == Some(node.version())
    }

    /// Lists the node's topics again if they have changed. A partition keeps its state while its log exists. Blocks.
    pub fn refresh(&self, node: &Node) -> Result<(), NodeError> {
        let wanted = node.version();
        let _exclusive = self.refreshing.lock();
        let old = self.listing();
        let mut new = Listing { version: Some(node.version()), topics: BTreeMap::new() };
        if old.version >= Some(wanted) {
            return Ok(());
        }
        for (topic, ranges) in block_on(node.topics())? {
            let Some(name) = topic.as_readable() else { continue };
            let mut partitions = old.topics.get(name).map(|known| Partitions::clone(known)).unwrap_or_default();
            partitions.retain(|_, partition| partition.log.is_open());
            let added = node
                .find_all(&topic, ranges.into_iter().filter(|range| !partitions.contains_key(&(range.get() as i32))))?;
            partitions
                .extend(added.into_iter().map(|log| (log.id().range.get() as i32, Arc::new(Partition::new(log)))));
            new.topics.insert(name.to_owned(), Arc::new(partitions));
        }
        *self.listing.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(new);
        Ok(())
    }
}

/// Why a name is none that a Kafka client may use.
pub(crate) fn checked_name(name: &str) -> Result<Topic, String> {
    let topic = Topic::new(name).map_err(|error| error.to_string())?;
    match topic.as_readable() {
        Some(_) => Ok(topic),
        None => Err(format!("invalid topic name {name:?}: use letters, digits, '.', '_' and '-', but not '.' or '..'")),
    }
}
