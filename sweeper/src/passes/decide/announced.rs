//! Queues the keys of the next batch, so that their slots in the key map are prefetched together.

use super::key_map::{HashedKey, KeyMap};
use strandline::Offset;

/// Maximum keys prefetched per batch (3 MiB). Further keys are looked up one at a time.
const KEYS_MAX: usize = 1 << 16;

/// The hashed keys of one batch, in offset order.
#[derive(Debug, Default)]
pub(crate) struct PrefetchQueue {
    keys: Vec<(Offset, HashedKey)>,
    has_begun: bool,
}

impl PrefetchQueue {
    /// Queues a key of the next batch.
    pub(crate) fn add(&mut self, keys: &KeyMap, offset: Offset, key: &[u8]) {
        if std::mem::take(&mut self.has_begun) {
            self.keys.clear();
        }
        if self.keys.len() < KEYS_MAX {
            self.keys.push((offset, keys.hash(key)));
        }
    }

    /// Prefetches the queued keys at the start of their batch.
    pub(crate) fn begin(&mut self, keys: &KeyMap) {
        self.has_begun = true;
        if self.keys.len() > 1 {
            keys.fetch(self.keys.iter().map(|(_, key)| *key));
        }
    }

    /// Discards the queued keys, because their batch is skipped.
    pub(crate) fn clear(&mut self) {
        self.keys.clear();
    }

    /// Returns the hash of a record's key, from the queue if it is there.
    pub(crate) fn hash(&self, keys: &KeyMap, offset: Offset, key: &[u8]) -> HashedKey {
        let at = self.keys.binary_search_by_key(&offset, |(offset, _)| *offset).ok();
        at.and_then(|at| self.keys.get(at)).map_or_else(|| keys.hash(key), |(_, hashed)| *hashed)
    }
}
