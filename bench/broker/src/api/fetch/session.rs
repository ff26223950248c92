//! Fetch sessions. A session waits on all its partitions at once, so idle ones cost an incremental fetch nothing.

use crate::api::partition_at_epoch;
use crate::broker::Broker;
use crate::memory::Reservation;
use futures_util::FutureExt;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::FetchRequest;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::time::{Duration, Instant};
use strandline::{Log, Offset, Subscription};
use uuid::Uuid;

/// The approximate memory of one entry, without its topic's name.
const ENTRY_BYTES: usize = 640;

/// A session with more entries than this checks idle partitions for a new start offset only every [`SCAN_INTERVAL`].
const SCAN_ALWAYS_MAX: usize = 256;
const SCAN_INTERVAL: Duration = Duration::from_millis(100);

/// A topic as a request names it.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum TopicKey {
    Name(Rc<str>),
    Id(Uuid),
}

impl TopicKey {
    fn new(name: &str, id: Uuid, by_id: bool) -> TopicKey {
        if by_id { TopicKey::Id(id) } else { TopicKey::Name(name.into()) }
    }
}

pub(super) struct Entry {
    pub topic: TopicKey,
    /// The start and end offsets last sent to the client, or -1.
    pub bounds: (i64, i64),
    pub partition: i32,
    pub log: Result<Log, ResponseError>,
    pub offset: Offset,
    pub bytes_max: usize,
    leader_epoch: i32,
    /// The number of the fetch that last returned its records. Entries that have waited longest go first.
    served: u64,
}

/// The partitions of a fetch session. An entry's key is its index in `entries`.
#[derive(Default)]
pub(super) struct Session {
    /// The session ID, or 0 for a fetch without a session.
    pub id: i32,
    /// The epoch of the next fetch.
    pub epoch: i32,
    pub entries: Vec<Entry>,
    pub uses_ids: bool,
    keys: HashMap<TopicKey, HashMap<i32, usize>>,
    scanned: Option<Instant>,
    vacant: Vec<usize>,
    /// The entries without a log.
    failed: BTreeSet<usize>,
    /// A tailing reader for each entry that has a log.
    readers: Subscription<usize>,
    fetches: u64,
    bytes: usize,
    /// The bytes that were last reserved for the session, and that reservation.
    reserved: (usize, Reservation),
}

impl Session {
    /// Applies a request, and returns the entries that it has added.
    pub(crate) fn update(&mut self, broker: &Broker, request: &FetchRequest) -> Vec<usize> {
        let mut added = Vec::new();
        self.fetches += 1;
        for topic in request.forgotten_topics_data.iter().filter(|_| request.session_epoch > 0) {
            let Some(keys) = self.keys.get_mut(&TopicKey::new(&topic.topic, topic.topic_id, self.uses_ids)) else {
                continue;
            };
            for key in topic.partitions.iter().filter_map(|partition| keys.remove(partition)) {
                self.readers.remove(&key);
                self.failed.remove(&key);
                self.entries[key].log = Err(ResponseError::UnknownTopicOrPartition);
                self.entries[key].bounds = (-1, -1);
                self.vacant.push(key);
            }
        }
        for topic in &request.topics {
            let name = TopicKey::new(&topic.topic, topic.topic_id, self.uses_ids);
            let name = self.keys.get_key_value(&name).map(|(name, _)| name.clone()).unwrap_or_else(|| {
                self.bytes += ENTRY_BYTES + topic.topic.len();
                name
            });
            let keys = self.keys.entry(name.clone()).or_default();
            for requested in &topic.partitions {
                let key = *keys.entry(requested.partition).or_insert_with(|| {
                    let log = Err(ResponseError::UnknownTopicOrPartition);
                    let entry = Entry {
                        topic: name.clone(),
                        bounds: (-1, -1),
                        partition: requested.partition,
                        log,
                        offset: Offset(0),
                        bytes_max: 0,
                        leader_epoch: -1,
                        served: self.fetches - 1,
                    };
                    let key = self.vacant.pop().unwrap_or(self.entries.len());
                    match self.entries.get_mut(key) {
                        Some(vacant) => *vacant = entry,
                        None => {
                            self.entries.push(entry);
                            self.bytes += ENTRY_BYTES;
                        }
                    }
                    added.push(key);
                    key
                });
                let entry = &mut self.entries[key];
                entry.offset = Offset(requested.fetch_offset.try_into().unwrap_or(u64::MAX));
                entry.bytes_max = requested.partition_max_bytes.max(0) as usize;
                let is_same_epoch =
                    std::mem::replace(&mut entry.leader_epoch, requested.current_leader_epoch) == entry.leader_epoch;
                match self.readers.get_mut(&key).filter(|_| is_same_epoch) {
                    Some(reader) => reader.seek(entry.offset),
                    None => _ = self.failed.insert(key),
                }
            }
        }
        self.resolve(broker);
        added
    }

    /// Looks up the logs of the entries that have none.
    pub(crate) fn resolve(&mut self, broker: &Broker) {
        self.failed.retain(|key| {
            let entry = &mut self.entries[*key];
            let log = |name: &str| partition_at_epoch(broker, name, entry.partition, entry.leader_epoch);
            let found = match &entry.topic {
                TopicKey::Name(name) => log(name),
                // The second lookup shows that no new topic has taken the name meanwhile.
                TopicKey::Id(id) => (broker.topics.name_of(*id).map(|name| log(&name)))
                    .filter(|_| broker.topics.name_of(*id).is_some())
                    .unwrap_or(Err(ResponseError::UnknownTopicId)),
            };
            entry.log =
                found.and_then(|log| if log.is_open() { Ok(log) } else { Err(ResponseError::UnknownTopicOrPartition) });
            match &entry.log {
                Ok(log) => self.readers.insert(*key, log.follower(entry.offset)),
                Err(_) => self.readers.remove(key),
            };
            entry.log.is_err()
        });
    }

    /// Refreshes the start and end offsets of `listed` entries and of others that may have changed. Returns the keys
    /// of those that did.
    pub(crate) fn update_bounds(&mut self, listed: impl Iterator<Item = usize>) -> Vec<usize> {
        let mut keys = if self.entries.len() <= SCAN_ALWAYS_MAX
            || self.scanned.is_none_or(|last| last.elapsed() >= SCAN_INTERVAL)
        {
            self.scanned = Some(Instant::now());
            Vec::from_iter(0..self.entries.len())
        } else {
            Vec::from_iter(listed.chain(self.readers.ready().now_or_never().unwrap_or_default()))
        };
        keys.retain(|key| {
            let entry = &mut self.entries[*key];
            let bounds = entry.log.as_ref().map_or((-1, -1), |log| (log.earliest().0 as i64, log.latest().0 as i64));
            std::mem::replace(&mut entry.bounds, bounds) != bounds
        });
        keys
    }

    pub(crate) fn has_failed(&self) -> bool {
        !self.failed.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len() - self.vacant.len()
    }

    /// Reserves the memory that the session needs between fetches. Returns false if there is not enough.
    pub(crate) fn reserve(&mut self, broker: &Broker) -> bool {
        if self.reserved.0 < self.bytes {
            self.reserved.1 = None;
            self.reserved = (self.bytes, broker.session_memory.try_take(self.bytes));
        }
        self.reserved.1.is_some()
    }

    /// Waits until a log has records or an error.
    pub(crate) async fn wait(&mut self) {
        self.readers.ready().await;
    }

    /// The entries that have records or an error now, in the order in which to serve them.
    pub(crate) fn ready(&mut self) -> Vec<usize> {
        let mut keys = self.readers.ready().now_or_never().unwrap_or_default();
        keys.extend(&self.failed);
        keys.sort_unstable_by_key(|key| (self.entries[*key].served, *key));
        keys
    }

    /// Makes [`Session::wait`] watch for records from `offset` on, or from the entry's fetch offset if it is `None`.
    pub(crate) fn watch_from(&mut self, key: usize, offset: Option<Offset>) {
        if let Some(reader) = self.readers.get_mut(&key) {
            reader.seek(offset.unwrap_or(self.entries[key].offset));
        }
    }

    /// Notes that this fetch served the entry. After an error, the next fetch looks the log up again, since the topic
    /// may have been recreated.
    pub(crate) fn note_served(&mut self, key: usize, has_failed: bool) {
        self.entries[key].served = self.fetches;
        if has_failed {
            self.failed.insert(key);
        }
    }
}
