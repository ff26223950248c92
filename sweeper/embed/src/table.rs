//! A small durable map.

use crate::policies::ACTOR;

use crate::topics::topic_of;
use crate::{AtomicWrite, Error, Log, Result, Rows, Strandline};
use std::ops::{Bound, RangeBounds};
use strandline::pending::block_on;

/// A map over a compacted topic, for metadata that fits in memory. Cheap to clone. Reads see every acknowledged write,
/// and a cancelled write happens whole or not at all. If its [log](Table::log) has a role, reads and writes need the leader,
/// and wait for its replicas.
#[derive(Clone, Debug)]
pub struct Table {
    pub(crate) inner: strandline_sweeper::node::Table,
    store: Strandline,
    /// The handle of its log, which says whether it is local.
    log: Log,
}

impl Strandline {
    /// Opens a topic as a table, and reads all its rows. A missing topic is created; an existing one must be compacted.
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// let owners = store.table("owners")?;
    /// owners.put("orders", "node-1")?;
    /// assert_eq!(owners.get("orders")?, Some(b"node-1".to_vec()));
    /// owners.delete("orders")?;
    /// assert!(owners.rows()?.is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if the topic's cleanup policy is not `compact`,
    /// [`Corrupt`](crate::ErrorKind::Corrupt) if its rows are corrupt, and those of [`Strandline::create_topic`].
    pub fn table(&self, topic: &str) -> Result<Table> {
        let _name = strandline::pending::block_on(self.lock_name(topic)?);
        self.open_table(topic)
    }

    fn open_table(&self, topic: &str) -> Result<Table> {
        let inner = self.node()?.table(&topic_of(topic)?, ACTOR)?;
        Ok(Table { log: self.wrap(inner.log().clone()), inner, store: self.clone() })
    }

    /// The non-blocking form of [`Strandline::table`].
    pub async fn table_async(&self, topic: &str) -> Result<Table> {
        let name = self.lock_name(topic)?.await;
        let topic = topic.to_owned();
        self.unblock_locked(name, move |handle| handle.open_table(&topic)).await
    }
}

impl Table {
    /// The partition that stores it, to give it a [role](Log::become_leader).
    #[must_use]
    pub fn log(&self) -> Log {
        Log { is_local: self.log.is_local, ..self.store.wrap(self.inner.log().clone()) }
    }

    /// A handle of just this node's copy, as [`Log::local`] is. **Its rows may be outdated, and a failover can lose its
    /// `put` and `delete`.** It also reads on a replica, and needs no round trip on a leader.
    #[must_use]
    pub fn local(&self) -> Table {
        Table { log: self.log.local(), ..self.clone() }
    }

    /// The node's handle, whose reads wait for no replica.
    #[doc(hidden)]
    #[must_use]
    pub fn of_node(&self) -> &strandline_sweeper::node::Table {
        &self.inner
    }

    /// The value of a key.
    ///
    /// # Errors
    ///
    /// [`Deleted`](crate::ErrorKind::Deleted) if the topic was deleted, and [`NotLeader`](crate::ErrorKind::NotLeader)
    /// on a replica, or if a leader's replicas take too long. Loading new rows can fail as in [`Log::read`].
    #[inline]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        block_on(self.get_async(key))
    }

    /// The non-blocking form of [`Table::get`].
    pub async fn get_async(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.await_readable().await?;
        Ok(self.inner.get(key.as_ref()).await?)
    }

    /// All rows. Later writes do not change the result.
    ///
    /// # Errors
    ///
    /// Those of [`Table::get`].
    #[inline]
    pub fn rows(&self) -> Result<Rows> {
        block_on(self.rows_async())
    }

    /// The non-blocking form of [`Table::rows`].
    pub async fn rows_async(&self) -> Result<Rows> {
        self.await_readable().await?;
        Ok(self.inner.rows().await?)
    }

    /// The rows whose keys are in a range. Its cost does not depend on the other rows.
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// let timers = store.table("timers")?;
    /// timers.put("09:00", "open")?;
    /// timers.put("17:00", "close")?;
    /// assert_eq!(timers.range(b"08:00".to_vec()..b"12:00".to_vec())?.len(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`Table::get`].
    #[inline]
    pub fn range<K: AsRef<[u8]>>(&self, keys: impl RangeBounds<K>) -> Result<Rows> {
        block_on(self.range_async(keys))
    }

    /// The non-blocking form of [`Table::range`].
    pub async fn range_async<K: AsRef<[u8]>>(&self, keys: impl RangeBounds<K>) -> Result<Rows> {
        self.await_readable().await?;
        Ok(self.inner.range(keys.start_bound().map(K::as_ref), keys.end_bound().map(K::as_ref)).await?)
    }

    /// The rows whose keys start with `prefix`. Its cost does not depend on the other rows.
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// let state = store.table("state")?;
    /// state.put("queue/jobs", "open")?;
    /// state.put("user/ada", "admin")?;
    /// assert_eq!(state.prefix("queue/")?.len(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`Table::get`].
    #[inline]
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Rows> {
        block_on(self.prefix_async(prefix))
    }

    /// The non-blocking form of [`Table::prefix`].
    pub async fn prefix_async(&self, prefix: impl AsRef<[u8]>) -> Result<Rows> {
        let start = prefix.as_ref().to_vec();
        let end = match start.iter().rposition(|byte| *byte < u8::MAX) {
            Some(last) => Bound::Excluded([&start[..last], &[start[last] + 1]].concat()),
            None => Bound::Unbounded,
        };
        self.range_async((Bound::Included(start), end)).await
    }

    /// Durably sets a key.
    ///
    /// # Errors
    ///
    /// [`TooLarge`](crate::ErrorKind::TooLarge) if the row does not fit a batch, [`Full`](crate::ErrorKind::Full) if
    /// the disk is full, [`NotLeader`](crate::ErrorKind::NotLeader) on a replica, and
    /// [`Unconfirmed`](crate::ErrorKind::Unconfirmed) if the replicas do not confirm it in time.
    #[inline]
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        block_on(self.put_async(key, value))
    }

    /// The non-blocking form of [`Table::put`].
    pub async fn put_async(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.set(key.as_ref(), Some(value.as_ref())).await
    }

    /// Durably deletes a key.
    ///
    /// # Errors
    ///
    /// Those of [`Table::put`].
    #[inline]
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<()> {
        block_on(self.delete_async(key))
    }

    /// The non-blocking form of [`Table::delete`].
    pub async fn delete_async(&self, key: impl AsRef<[u8]>) -> Result<()> {
        match self.set(key.as_ref(), None).await {
            Err(Error::Append(error)) if error.is_out_of_space() => {
                // An atomic write that only deletes may use the reserve.
                let mut write = AtomicWrite::default();
                write.delete(self, key.as_ref());
                self.store.write_async(write).await.map(drop)
            }
            result => result,
        }
    }

    /// Durably replaces the value of a key if it is `expected`, and returns whether it was. `None` means absent.
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// let owners = store.table("owners")?;
    /// assert!(owners.compare_and_set("orders", None, Some("node-1".as_bytes()))?);
    /// assert!(!owners.compare_and_set("orders", None, Some("node-2".as_bytes()))?);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`Table::put`]. Finding another value is not an error.
    #[inline]
    pub fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        expected: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Result<bool> {
        block_on(self.compare_and_set_async(key, expected, value))
    }

    /// The non-blocking form of [`Table::compare_and_set`].
    pub async fn compare_and_set_async(
        &self,
        key: impl AsRef<[u8]>,
        expected: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> Result<bool> {
        let key = key.as_ref();
        if self.inner.log().stored_role().is_none() {
            return Ok(self.inner.compare_and_set(key, expected, value).await?);
        }
        // The rows in memory lack the writes that await their replicas.
        let mut write = AtomicWrite::default();
        match value {
            Some(value) => write.expect_row(self, key, expected).put(self, key, value),
            None => write.expect_row(self, key, expected).delete(self, key),
        };
        self.store
            .write_async(write)
            .await
            .map(|_| true)
            .or_else(|error| if error.is_conflict() { Ok(false) } else { Err(error) })
    }

    async fn set(&self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        let confirmation = if value.is_some() { self.log.begin_append()? } else { self.log.begin_write()? };
        self.inner.set(key, value).await?;
        let Some(confirmation) = confirmation else { return Ok(()) };
        Ok(confirmation.of_records().wait().await?)
    }

    async fn await_readable(&self) -> Result<()> {
        if self.inner.log().provenance().recopy_end.is_some() {
            let message = format!(
                "this copy of {} lacks rows until it has caught up: read from the leader",
                self.inner.log().id()
            );
            return Err(self.log.redirect(Error::NotLeader(message.into())));
        }
        match self.log.await_current().await {
            Err(Error::NotReadable(why)) => Err(Error::NotLeader(why.into())),
            result => result,
        }
    }
}
