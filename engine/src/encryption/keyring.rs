//! The keys of an open store. A topic key is here only while its file is durable.

use super::{Key, KeyError, KeyId, MasterKey};
use crate::format::key::{KeyRecord, WrappedKey};
use crate::id::Topic;
use antidote::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::collections::BTreeMap;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const HARD_LINKED_MAX: usize = 100;

/// A topic key and its file.
#[derive(Clone, Debug)]
pub(crate) struct StoredKey {
    pub record: KeyRecord,
    pub file: u128,
    /// The file has the `.deleting` suffix: a log of the topic was about to be deleted.
    pub is_marked: bool,
    /// The other copy in the file is damaged or differs.
    pub needs_repair: bool,
    /// `None` without its master key.
    pub key: Option<Arc<Key>>,
}

impl StoredKey {
    /// Whether a peer's wrapping of this key should replace the stored one.
    pub(crate) fn is_superseded_by(&self, other: &WrappedKey) -> bool {
        let stored = &self.record.wrapped;
        // Generation 0 is unnumbered, and says nothing about the order.
        let is_newer = other.generation() > stored.generation() || stored.generation() == 0;
        self.key.is_none() && other.master() != stored.master() && is_newer
    }
}

#[derive(Debug)]
pub(crate) struct Keyring {
    /// Whether there is any key. Appends and reads on unencrypted stores check only this.
    is_active: AtomicBool,
    keys: RwLock<Keys>,
    /// Held while key files change.
    pub files: futures_util::lock::Mutex<()>,
    pub topics: Arc<super::topic_gate::TopicGate>,
    /// The pool of buffers for decrypted payloads.
    pub(super) memory: std::sync::OnceLock<crate::batch::ReadMemory>,
}

impl Default for Keyring {
    fn default() -> Keyring {
        Keyring {
            is_active: AtomicBool::new(false),
            keys: RwLock::new(Keys::default()),
            files: Default::default(),
            topics: Arc::default(),
            memory: Default::default(),
        }
    }
}

// Log handles reach the keyring, and are unwind safe. `files` guards no data.
impl UnwindSafe for Keyring {}
impl RefUnwindSafe for Keyring {}

#[derive(Debug, Default)]
struct Keys {
    /// The master keys, the current one first.
    masters: Vec<Arc<Key>>,
    topics: BTreeMap<Topic, Vec<StoredKey>>,
    /// Whether the store has generated a topic key itself. It then rejects plaintext appends.
    has_own: bool,
    /// How often a topic's keys were removed.
    destructions: u64,
    /// Key files that had other hard links when they were last replaced or destroyed.
    unreached: Vec<String>,
}

fn unwrap(masters: &[Arc<Key>], wrapped: &WrappedKey) -> Option<Arc<Key>> {
    masters.iter().find(|master| master.id == wrapped.master())?.unwrap(wrapped).map(Arc::new)
}

impl Keyring {
    fn read(&self) -> RwLockReadGuard<'_, Keys> {
        self.keys.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Keys> {
        self.keys.write()
    }

    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Acquire)
    }

    /// Unwraps the topic keys and makes the first of `masters` current. If they are wrong, nothing changes.
    pub(crate) fn set_masters(&self, masters: Vec<MasterKey>) -> Result<KeyId, KeyError> {
        self.unlock(masters.into_iter().map(|MasterKey(secret)| Arc::new(Key::new(secret))).collect())
    }

    /// Like [`Keyring::set_masters`], with those of `other`.
    pub(crate) fn copy_masters(&self, other: &Keyring) -> Result<KeyId, KeyError> {
        self.unlock(other.read().masters.clone())
    }

    fn unlock(&self, masters: Vec<Arc<Key>>) -> Result<KeyId, KeyError> {
        let current = masters.first().ok_or(KeyError::new("the key provider returned no key"))?.id;
        let mut keys = self.write();
        let all = || keys.topics.values().flatten();
        let unwrapped = Vec::from_iter(all().map(|stored| unwrap(&masters, &stored.record.wrapped)));
        // A leader may have another master key than its replica.
        let has_any = unwrapped.iter().any(Option::is_some);
        if let Some((stored, _)) =
            all().zip(&unwrapped).find(|(stored, key)| key.is_none() && (stored.record.is_own || !has_any))
        {
            let (topic, needed) = (&stored.record.topic, stored.record.wrapped.master());
            return Err(KeyError::new(match masters.iter().any(|master| master.id == needed) {
                true => format!("the stored key of topic {topic} was tampered with; nothing was changed"),
                false => {
                    format!("wrong master key {current}: topic {topic} needs master key {needed}; nothing was changed")
                }
            }));
        }
        for (stored, key) in keys.topics.values_mut().flatten().zip(unwrapped) {
            stored.key = stored.key.take().or(key);
        }
        keys.masters = masters;
        self.is_active.store(true, Ordering::Release);
        Ok(current)
    }

    /// Switches to the keys loaded by a store open. A key whose file was lost while in use is kept, since memory has
    /// the last copy.
    pub(crate) fn adopt(&self, loaded: &Keyring) {
        let mut keys = self.write();
        let old = std::mem::replace(&mut *keys, std::mem::take(&mut loaded.write()));
        keys.destructions = old.destructions;
        keys.has_own |= old.has_own;
        for stored in old.topics.into_values().flatten() {
            let known = keys.topics.entry(stored.record.topic.clone()).or_default();
            if known.iter().all(|other| other.record.wrapped.id != stored.record.wrapped.id) {
                known.push(stored);
            }
        }
        self.is_active.fetch_or(loaded.is_active(), Ordering::Release);
    }

    pub(crate) fn master(&self) -> Option<Arc<Key>> {
        self.read().masters.first().cloned()
    }

    /// Wraps a key with the current master key, in succession to `previous`. `None` without a master key.
    pub(crate) fn rewrap(&self, key: &Key, previous: &WrappedKey, salt: [u8; 16]) -> Option<WrappedKey> {
        let masters = &self.read().masters;
        // A store that was down for several rotations catches up on all of them.
        let rotations = masters.iter().position(|master| master.id == previous.master()).unwrap_or(1);
        Some(masters.first()?.wrap(key, previous.generation().saturating_add(rotations as u32), salt))
    }

    /// A master key that is in use and not among `masters`.
    pub(crate) fn master_missing_from(&self, masters: &[MasterKey]) -> Option<KeyId> {
        let offered = Vec::from_iter(masters.iter().map(MasterKey::id));
        let keys = self.read();
        let usable = keys.topics.values().flatten().filter(|stored| stored.key.is_some());
        let current = keys.masters.first().map(|master| master.id);
        usable.map(|stored| stored.record.wrapped.master()).chain(current).find(|id| !offered.contains(id))
    }

    pub(crate) fn unwrap(&self, wrapped: &WrappedKey) -> Option<Arc<Key>> {
        unwrap(&self.read().masters, wrapped)
    }

    pub(crate) fn insert(&self, stored: StoredKey) {
        self.insert_if(stored, |_| true);
    }

    /// Inserts a key if `is_current` accepts the count of [destructions](Keyring::destructions). Returns whether it
    /// did.
    pub(crate) fn insert_if(&self, stored: StoredKey, is_current: impl FnOnce(u64) -> bool) -> bool {
        let mut keys = self.write();
        if !is_current(keys.destructions) {
            return false;
        }
        keys.has_own |= stored.record.is_own;
        keys.topics.entry(stored.record.topic.clone()).or_default().push(stored);
        self.is_active.store(true, Ordering::Release);
        true
    }

    /// Replaces a key's entry, unless it was removed meanwhile.
    pub(crate) fn update(&self, stored: StoredKey) {
        let mut keys = self.write();
        if let Some(old) =
            keys.topics.get_mut(&stored.record.topic).into_iter().flatten().find(|old| old.file == stored.file)
        {
            *old = stored;
        }
    }

    pub(crate) fn remove(&self, topic: &Topic) -> Vec<StoredKey> {
        let mut keys = self.write();
        keys.destructions += 1;
        keys.topics.remove(topic).unwrap_or_default()
    }

    pub(crate) fn destructions(&self) -> u64 {
        self.read().destructions
    }

    /// Records a key file whose old contents survive under another hard link.
    pub(crate) fn note_hard_linked(&self, path: String) {
        tracing::warn!(path, "another hard link to this key file keeps its old contents");
        let unreached = &mut self.write().unreached;
        unreached.truncate(HARD_LINKED_MAX - 1);
        unreached.insert(0, path);
    }

    /// Returns and clears the paths recorded by [`Keyring::note_hard_linked`].
    pub(crate) fn take_hard_linked(&self) -> Vec<String> {
        std::mem::take(&mut self.write().unreached)
    }

    pub(crate) fn of_topic(&self, topic: &Topic) -> Vec<StoredKey> {
        self.read().topics.get(topic).cloned().unwrap_or_default()
    }

    pub(crate) fn all(&self) -> Vec<StoredKey> {
        self.read().topics.values().flatten().cloned().collect()
    }

    /// Whether any key could not be unwrapped.
    pub(crate) fn lacks_master(&self) -> bool {
        self.read().topics.values().flatten().any(|stored| stored.key.is_none())
    }

    /// The key for a topic's appends, or `None` if they are stored in plaintext.
    pub(crate) fn append_key(&self, topic: &Topic) -> Result<Option<Arc<Key>>, KeyError> {
        let keys = self.read();
        let own = keys.topics.get(topic).into_iter().flatten().find(|stored| stored.record.is_own);
        match own.and_then(|stored| stored.key.clone()) {
            None if !keys.masters.is_empty() => {
                Err(KeyError::new("the topic's key could not be stored yet: free disk space and retry"))
            }
            None if keys.has_own || keys.topics.contains_key(topic) => {
                Err(KeyError::new("the store is encrypted, so appends need its master key: set encryption.key_file"))
            }
            key => Ok(key),
        }
    }

    /// Whether the topic should have a key for its appends and has none.
    pub(crate) fn lacks_key(&self, topic: &Topic) -> bool {
        self.is_active() && self.append_key(topic).is_err() && self.master().is_some()
    }

    pub(crate) fn key(&self, topic: &Topic, id: KeyId) -> Result<Arc<Key>, KeyError> {
        let keys = self.read();
        let stored = keys.topics.get(topic).into_iter().flatten().find(|stored| stored.record.wrapped.id == id);
        let Some(StoredKey { key, record, .. }) = stored else {
            return Err(KeyError::new(format!(
                "topic {topic} is encrypted with key {id}, which was destroyed or is missing from strandline.keys; \
                 `strandline repair --apply` restores it if a bucket has it"
            )));
        };
        let master = record.wrapped.master();
        key.clone().ok_or_else(|| {
            KeyError::new(format!("topic {topic} is encrypted and needs master key {master}: set encryption.key_file"))
        })
    }
}
