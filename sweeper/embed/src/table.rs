//! A small durable map.

use crate::policies::ACTOR;
use crate::roles::not_readable;
use crate::topics::topic_of;
use crate::{AtomicWrite, Error, Log, Result, Strandline};
use std::collections::BTreeMap;
use strandline::pending::block_on;

/// A map over a compacted topic, for metadata that fits in memory. Cheap to clone. Reads see every acknowledged write,
/// and a cancelled write happens whole or not at all. If its [log](Table::log) has a role, writes need the leader and wait
/// for its replicas, and a replica's rows may be outdated.
#[derive(Clone, Debug)]
pub struct Table {
    pub(crate) inner: strandline_sweeper::node::Table,
    store: Strandline,
}

impl Strandline {
    /// Opens a topic as a table, and reads all its rows. A missing topic is created; an existing one must be compacted.
    pub fn table(&self, topic: &str) -> Result<Table> {
        Ok(Table { inner: self.node()?.table(&topic_of(topic)?, ACTOR)?, store: self.clone() })
    }

    /// The non-blocking form of [`Strandline::table`].
    pub async fn table_async(&self, topic: &str) -> Result<Table> {
        let topic = topic.to_owned();
        self.unblock(move |handle| handle.table(&topic)).await
    }
}

impl Table {
    /// The partition that stores it, to give it a [role](Log::become_leader).
    #[must_use]
    pub fn log(&self) -> Log {
        self.store.wrap(self.inner.log().clone())
    }

    /// The value of a key.
    #[inline]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        block_on(self.get_async(key))
    }

    /// The non-blocking form of [`Table::get`].
    pub async fn get_async(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.await_readable().await?;
        Ok(self.inner.get(key.as_ref()).await?)
    }

    /// A copy of all rows.
    #[inline]
    pub fn rows(&self) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        block_on(self.rows_async())
    }

    /// The non-blocking form of [`Table::rows`].
    pub async fn rows_async(&self) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        self.await_readable().await?;
        Ok(self.inner.rows().await?)
    }

    /// Durably sets a key.
    #[inline]
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        block_on(self.put_async(key, value))
    }

    /// The non-blocking form of [`Table::put`].
    pub async fn put_async(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<()> {
        self.set(key.as_ref(), Some(value.as_ref())).await
    }

    /// Durably deletes a key.
    #[inline]
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<()> {
        block_on(self.delete_async(key))
    }

    /// The non-blocking form of [`Table::delete`].
    pub async fn delete_async(&self, key: impl AsRef<[u8]>) -> Result<()> {
        self.set(key.as_ref(), None).await
    }

    /// Durably replaces the value of a key if it is `expected`, and returns whether it was. `None` means absent.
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
        let confirmation = self.store.confirmation(self.inner.log())?;
        self.inner.set(key, value).await?;
        let Some(confirmation) = confirmation else { return Ok(()) };
        Ok(confirmation.of_records().wait().await?)
    }

    async fn await_readable(&self) -> Result<()> {
        let Some(readable) = self.store.until_readable(self.inner.log()) else { return Ok(()) };
        readable.wait().await.map_err(|_| Error::NotLeader(not_readable(self.inner.log())))
    }
}
