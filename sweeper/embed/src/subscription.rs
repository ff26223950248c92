//! Reads many partitions from one task.

use crate::cursors::{Cursor, Read};
use crate::records::READ_BYTES;
use crate::{Entries, Log, Result, Strandline};
use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;
use strandline::Offset;

/// Well above `READ_BYTES`, since what exceeds it is read again.
const DECODED_BYTES_MAX: usize = 16 << 20;

/// Positions in many logs, under keys of your choice. One wait returns those with new records, and idle logs cost it nothing.
///
/// ```
/// # use strandline_embed::{Policy, Strandline, Subscription};
/// # let directory = tempfile::tempdir()?;
/// # let store = Strandline::builder(directory.path().join("data")).open()?;
/// let logs = store.create_topic("events", 8, &Policy::default())?;
/// let mut subscription = Subscription::new();
/// logs.iter().for_each(|log| subscription.insert(log.partition(), log, 0));
/// logs[5].append("hello")?;
/// for partition in subscription.ready(None) {
///     for record in subscription.read(&partition)?.into_iter().flatten() {
///         assert_eq!((partition, record.value()), (5, Some(&b"hello"[..])));
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Subscription<K> {
    followers: strandline::Subscription<K>,
    /// Each entry also keeps its log's store open.
    cursors: HashMap<K, (Cursor, Option<Strandline>)>,
}

impl<K> Default for Subscription<K> {
    fn default() -> Self {
        Subscription { followers: Default::default(), cursors: HashMap::new() }
    }
}

impl<K: Clone + Eq + Hash> Subscription<K> {
    /// Creates a subscription without logs.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Reads `log` from exactly `from` on, in place of whatever had this key.
    pub fn insert(&mut self, key: K, log: &Log, from: u64) {
        self.cursors.insert(key.clone(), (log.cursors.add(), log._store.clone()));
        self.followers.insert(key, log.inner.follower(Offset(from)));
    }

    /// Stops reading a log, and returns its next offset.
    pub fn remove(&mut self, key: &K) -> Option<u64> {
        self.cursors.remove(key);
        self.followers.remove(key).map(|follower| follower.position().0)
    }

    /// The next offset to read from a log.
    pub(crate) fn position(&mut self, key: &K) -> Option<u64> {
        self.followers.get_mut(key).map(|follower| follower.position().0)
    }

    /// Waits for the keys of the logs that have records or an error to read, or until `timeout`. A key is returned until
    /// its log is read to the end, so after an error insert it at another offset or remove it. A log whose drive is
    /// offline is not ready.
    pub fn ready(&mut self, timeout: Option<Duration>) -> Vec<K> {
        self.followers.ready_blocking(timeout)
    }

    /// The non-blocking form of [`Subscription::ready`]. Cancel-safe.
    pub async fn ready_async(&mut self) -> Vec<K> {
        self.followers.ready().await
    }

    /// The next batches of a log, up to 1 MiB as stored and 16 MiB decompressed. There are none at its end, or for an
    /// unknown key. An error does not move the position.
    ///
    /// # Errors
    ///
    /// [`OutOfRange`](crate::ErrorKind::OutOfRange) if the position is outside the log, and
    /// [`Corrupt`](crate::ErrorKind::Corrupt) at corrupt data.
    #[inline]
    pub fn read(&mut self, key: &K) -> Result<Vec<Entries>> {
        strandline::pending::block_on(self.read_async(key))
    }

    /// The non-blocking form of [`Subscription::read`]. Cancel-safe.
    pub async fn read_async(&mut self, key: &K) -> Result<Vec<Entries>> {
        self.read_up_to(key, READ_BYTES).await
    }

    pub(crate) async fn read_up_to(&mut self, key: &K, bytes: usize) -> Result<Vec<Entries>> {
        let Some(follower) = self.followers.get_mut(key) else { return Ok(Vec::new()) };
        let from = follower.position();
        let mut batches = Vec::new();
        let mut read = follower.next_available(bytes).await?;
        read.limit_decoded(DECODED_BYTES_MAX);
        follower.rewind(read.next);
        self.cursors[key].0.set(follower.log(), from.0, Read { cuts: follower.cuts(), end: read.next.0 });
        for batch in read.batches {
            let first = batch.first();
            match Entries::decode(batch, &(from.0..u64::MAX)) {
                Ok(entries) => batches.extend((entries.len() > 0).then_some(entries)),
                Err(error) => {
                    follower.rewind(first.max(from));
                    return if batches.is_empty() { Err(error) } else { Ok(batches) };
                }
            }
        }
        Ok(batches)
    }
}
