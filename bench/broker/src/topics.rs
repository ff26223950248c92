//! Topics as clients see them: names that Kafka allows, each with its partitions, which are ranges of the store. Logs are kept open.
//!
//! Others make and delete topics of the store too, so it is the store that says which there are. To open a log that was deleted makes it again: whoever
//! opens, makes or deletes has the [`Turn`].

use crate::broker::Broker;
use crate::internal;
use crate::settings;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};
use strandline::{Fields, Log, LogError, LogOptions, RangeNumber, Store, Topic, VerbError};
use tokio::sync::OwnedMutexGuard;

/// The partitions of a topic, by number.
pub(crate) type Partitions = BTreeMap<i32, Log>;

/// The right to open, make and delete topics. One has it at a time.
pub(crate) type Turn = OwnedMutexGuard<()>;

/// How often is looked whether others have made a topic that nobody here knows, or changed a policy.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The topics that are known.
#[derive(Debug)]
pub(crate) struct Topics {
    store: Arc<Store>,
    known: RwLock<BTreeMap<String, Arc<Partitions>>>,
    looked: Mutex<Option<Instant>>,
    turn: Arc<tokio::sync::Mutex<()>>,
    /// The size of segments where a topic said something and does not any more.
    segment_bytes: u64,
    /// The sizes with which topics are open, where they say one.
    sizes: Mutex<BTreeMap<Topic, u64>>,
}

/// Why a topic is not to be had.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TopicsError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Verb(#[from] VerbError),
}

impl Topics {
    pub(crate) fn new(store: Arc<Store>, segment_bytes: u64) -> Topics {
        let sizes = Mutex::default();
        Topics { store, known: RwLock::default(), looked: Mutex::default(), turn: Arc::default(), segment_bytes, sizes }
    }

    pub(crate) async fn turn(&self) -> Turn {
        self.turn.clone().lock_owned().await
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<Partitions>> {
        self.known.read().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
    }

    pub(crate) fn partition(&self, name: &str, partition: i32) -> Option<Log> {
        self.get(name)?.get(&partition).cloned()
    }

    pub(crate) fn all(&self) -> Vec<(String, Arc<Partitions>)> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.iter().map(|(name, partitions)| (name.clone(), partitions.clone())).collect()
    }

    /// How many there are, without the broker's own.
    pub(crate) fn count(&self) -> usize {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.keys().filter(|name| !internal::is_internal(name)).count()
    }

    /// Looks what the store holds: others may make and delete topics too. It blocks.
    pub(crate) fn look(&self) -> Result<(), TopicsError> {
        let mut found = BTreeMap::new();
        for (topic, ranges) in self.store.topics()? {
            let Some(name) = topic.as_readable() else { continue };
            found.insert(name.to_owned(), Arc::new(self.open_all(&topic, ranges)?));
        }
        *self.known.write().unwrap_or_else(PoisonError::into_inner) = found;
        Ok(())
    }

    /// The same, where that was not done just now.
    pub(crate) fn look_again(&self) -> Result<(), TopicsError> {
        let mut looked = self.looked.lock().unwrap_or_else(PoisonError::into_inner);
        if looked.is_some_and(|looked| looked.elapsed() < LOOK_EVERY) {
            return Ok(());
        }
        self.look()?;
        *looked = Some(Instant::now());
        Ok(())
    }

    /// A topic as the store has it now. It blocks.
    pub(crate) fn find(&self, topic: &Topic, name: &str) -> Result<Option<Arc<Partitions>>, TopicsError> {
        let Some(ranges) = self.store.topics()?.remove(topic) else {
            self.forget(name);
            return Ok(None);
        };
        let partitions = Arc::new(self.open_all(topic, ranges)?);
        self.know(name, partitions.clone());
        Ok(Some(partitions))
    }

    fn open_all(&self, topic: &Topic, ranges: Vec<RangeNumber>) -> Result<Partitions, LogError> {
        let size = self.wanted_size(topic);
        self.note_size(topic, size);
        let opened = ranges.into_iter().map(|range| {
            // A size that this store cannot have any more keeps nobody from his records.
            let log = self.open(topic, range, size).or_else(|_| self.open(topic, range, None));
            Ok((range.get() as i32, log?))
        });
        opened.collect()
    }

    /// Makes those of the partitions `0..count` of a topic that are not known, with segments of this size. Where one cannot be made, those before it are
    /// there. It blocks.
    pub(crate) fn make(
        &self,
        topic: &Topic,
        name: &str,
        count: i32,
        segment_bytes: Option<u64>,
    ) -> Result<Arc<Partitions>, LogError> {
        let mut partitions = self.get(name).map(|known| Partitions::clone(&known)).unwrap_or_default();
        self.note_size(topic, segment_bytes);
        let made = (0..count).try_for_each(|number| {
            if let Entry::Vacant(place) = partitions.entry(number) {
                let range = RangeNumber::new(number.unsigned_abs()).unwrap_or_default();
                place.insert(self.open(topic, range, segment_bytes)?);
            }
            Ok(())
        });
        let partitions = Arc::new(partitions);
        self.know(name, partitions.clone());
        made.map(|()| partitions)
    }

    fn know(&self, name: &str, partitions: Arc<Partitions>) {
        self.known.write().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned(), partitions);
    }

    fn open(&self, topic: &Topic, range: RangeNumber, segment_bytes: Option<u64>) -> Result<Log, LogError> {
        let segment_bytes = segment_bytes.map(|bytes| bytes.max(self.store.config().segment_bytes_min()));
        self.store.log_with(topic, range, LogOptions { segment_bytes, ..LogOptions::default() })
    }

    /// Has the next segments of a topic be of the size that its policy asks for by now. It blocks.
    pub(crate) fn follow_policy(&self, name: &str) {
        let partitions = self.get(name).unwrap_or_default();
        let Some(topic) = partitions.values().next().map(|log| log.id().topic.clone()) else { return };
        let wanted = self.wanted_size(&topic);
        if self.note_size(&topic, wanted) == wanted {
            return;
        }
        for log in partitions.values() {
            if let Err(error) = self.open(&topic, log.id().range, wanted.or(Some(self.segment_bytes))) {
                tracing::warn!(topic = name, %error, "cannot change the segment size");
            }
        }
    }

    /// Keeps with which size a topic is open, and gives what it was.
    fn note_size(&self, topic: &Topic, size: Option<u64>) -> Option<u64> {
        let mut sizes = self.sizes.lock().unwrap_or_else(PoisonError::into_inner);
        match size {
            Some(size) => sizes.insert(topic.clone(), size),
            None => sizes.remove(topic),
        }
    }

    /// The size of segments that the policy of a topic asks for.
    pub(crate) fn wanted_size(&self, topic: &Topic) -> Option<u64> {
        let said = self.store.policies().get(topic).ok()?;
        settings::segment_bytes(&Fields::from(&said.fields))
    }

    pub(crate) fn forget(&self, name: &str) {
        self.known.write().unwrap_or_else(PoisonError::into_inner).remove(name);
    }
}

/// Follows the policies of the store, whoever changes them, until it is dropped.
pub(crate) async fn follow_on(broker: &Arc<Broker>) {
    let mut seen = broker.store.policies().changes();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let changes = broker.store.policies().changes();
        if std::mem::replace(&mut seen, changes) != changes {
            let follow =
                |broker: &Broker| broker.topics.all().iter().for_each(|(name, _)| broker.topics.follow_policy(name));
            broker.aside_alone(follow).await;
        }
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
