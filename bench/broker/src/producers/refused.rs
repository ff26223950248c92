//! Batches that were refused before their partition saw them, as when their topic did not exist yet. A partition
//! accepts any sequence number from an unknown producer, so without this the next batch would overtake the retry.

use super::BatchId;
use antidote::Mutex;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicBool, Ordering};

const ENTRIES_MAX: usize = 10_000;

/// The first such batch of each producer and partition.
#[derive(Debug, Default)]
pub(crate) struct RefusedBatches {
    has_any: AtomicBool,
    first: Mutex<BTreeMap<(i64, u64), BatchId>>,
}

fn key(batch: BatchId, partition: impl Hash) -> (i64, u64) {
    let mut hasher = DefaultHasher::new();
    partition.hash(&mut hasher);
    (batch.producer, hasher.finish())
}

fn precedes(one: BatchId, other: BatchId) -> bool {
    one.epoch == other.epoch && (1..=i32::MAX / 2).contains(&super::distance(one.sequence, other.sequence))
}

impl RefusedBatches {
    pub(crate) fn add(&self, partition: impl Hash, batch: BatchId) {
        let mut first = self.first.lock();
        if first.len() >= ENTRIES_MAX {
            first.pop_first(); // Producer IDs rise with time.
        }
        let known = first.entry(key(batch, partition)).or_insert(batch);
        if known.epoch < batch.epoch || precedes(batch, *known) {
            *known = batch;
        }
        self.has_any.store(true, Ordering::Release);
    }

    /// Called when `batch` reaches its partition. Removes and returns the refused batch that must precede it, if any.
    pub(crate) fn take(&self, partition: impl Hash, batch: BatchId) -> Option<BatchId> {
        if !self.has_any.load(Ordering::Acquire) {
            return None;
        }
        let mut first = self.first.lock();
        let refused = first.remove(&key(batch, partition));
        self.has_any.store(!first.is_empty(), Ordering::Release);
        refused.filter(|refused| precedes(*refused, batch))
    }
}
