//! Replays a keyed log into the caller's map of the latest value per key.

use super::follower::Follower;
use super::log::Log;
use crate::batch::{StoredBatch, StoredRecord};
use crate::error::ReadError;
use crate::id::Offset;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, Hash};

const READ_BYTES: usize = 1 << 20;

/// The map that a [`Table`] updates.
pub trait Rows {
    /// Sets `key` to the value of `record`.
    fn put(&mut self, key: &[u8], record: &StoredRecord<'_>);

    /// Removes `key`, for a tombstone.
    fn remove(&mut self, key: &[u8]);
}

impl<K: From<Vec<u8>> + Eq + Hash, S: BuildHasher> Rows for HashMap<K, Vec<u8>, S> {
    fn put(&mut self, key: &[u8], record: &StoredRecord<'_>) {
        self.insert(key.to_vec().into(), record.value.unwrap_or_default().to_vec());
    }

    fn remove(&mut self, key: &[u8]) {
        HashMap::remove(self, &K::from(key.to_vec()));
    }
}

impl<K: From<Vec<u8>> + Ord> Rows for BTreeMap<K, Vec<u8>> {
    fn put(&mut self, key: &[u8], record: &StoredRecord<'_>) {
        self.insert(key.to_vec().into(), record.value.unwrap_or_default().to_vec());
    }

    fn remove(&mut self, key: &[u8]) {
        BTreeMap::remove(self, &K::from(key.to_vec()));
    }
}

/// What a [`Table`] read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// Records with a key and a value.
    pub puts: u64,
    /// Tombstones.
    pub removes: u64,
    /// Records without a key, which are skipped.
    pub keyless: u64,
    /// Batches in an application's own layout, which are skipped.
    pub opaque: u64,
}

/// A reader that keeps a table up to date.
#[derive(Debug)]
pub struct Table {
    log: Log,
    follower: Follower,
}

impl Log {
    /// Reads this log as a table, from its earliest record. Compaction does not change the result.
    #[must_use]
    pub fn table(&self) -> Table {
        Table { follower: self.follower(self.earliest()), log: self.clone() }
    }
}

impl Table {
    /// The next offset to apply.
    #[must_use]
    pub fn position(&self) -> Offset {
        self.follower.position()
    }

    /// Applies every record that is durable now. Blocks.
    ///
    /// # Errors
    /// [`ReadError::OutOfRange`] if the log was trimmed past the position or truncated below it: clear the rows and
    /// call [`Table::restart`]. Otherwise as [`Log::read`]; the next call resumes where this one stopped.
    pub fn catch_up(&mut self, rows: &mut impl Rows) -> Result<Applied, ReadError> {
        crate::pending::block_on(self.catch_up_async(rows))
    }

    /// The non-blocking form of [`Table::catch_up`].
    ///
    /// # Errors
    /// As [`Table::catch_up`].
    pub async fn catch_up_async(&mut self, rows: &mut impl Rows) -> Result<Applied, ReadError> {
        let (end, mut applied) = (self.log.latest(), Applied::default());
        while self.position() < end.min(self.log.latest()) {
            let from = self.position();
            let read = self.follower.next_available(READ_BYTES).await?;
            if read.next == from {
                break; // At the high watermark.
            }
            read.batches.into_iter().for_each(|batch| apply(&batch, from, rows, &mut applied));
        }
        self.follower.check_truncation()?;
        Ok(applied)
    }

    /// Waits for the next records and applies them.
    ///
    /// # Errors
    /// As [`Table::catch_up`].
    pub async fn next(&mut self, rows: &mut impl Rows) -> Result<Applied, ReadError> {
        let (from, mut applied) = (self.position(), Applied::default());
        let read = self.follower.next(READ_BYTES).await?;
        read.batches.into_iter().for_each(|batch| apply(&batch, from, rows, &mut applied));
        Ok(applied)
    }

    /// Starts again from the earliest record. Clear the rows first.
    pub fn restart(&mut self) {
        self.follower.seek(self.log.earliest());
    }
}

/// Applies a batch's records at or after `from`.
fn apply(batch: &StoredBatch, from: Offset, rows: &mut impl Rows, applied: &mut Applied) {
    for record in batch.records() {
        let Ok(record) = record else {
            applied.opaque += 1;
            return;
        };
        match (record.key, record.value) {
            _ if record.offset < from => {}
            (None, _) => applied.keyless += 1,
            (Some(key), Some(_)) => {
                rows.put(key, &record);
                applied.puts += 1;
            }
            (Some(key), None) => {
                rows.remove(key);
                applied.removes += 1;
            }
        }
    }
}
