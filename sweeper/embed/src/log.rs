//! Appends to, reads, searches and trims one partition.

use crate::cursors::Cursors;
use crate::{Batch, Follow, Records, Result, Strandline};
use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};
use strandline::pending::block_on;
use strandline::{AppendError, Appending, BatchError, Offset, OperationError, Overloaded, ReadError, Record, Time};

/// One partition of a topic. Cheap to clone. Concurrent appends share their disk writes.
#[derive(Clone, Debug)]
pub struct Log {
    pub(crate) inner: strandline::Log,
    pub(crate) cursors: Cursors,
    pub(crate) _store: Option<Strandline>,
}

impl From<strandline::Log> for Log {
    fn from(inner: strandline::Log) -> Log {
        Log { inner, cursors: Cursors::default(), _store: None }
    }
}

impl Log {
    /// The topic's name. Bytes that are not UTF-8 are replaced.
    #[must_use]
    pub fn topic(&self) -> String {
        String::from_utf8_lossy(self.inner.id().topic.as_bytes()).into_owned()
    }

    /// The partition number.
    #[must_use]
    pub fn partition(&self) -> u32 {
        self.inner.id().range.get()
    }

    /// Durably appends a value, and returns its offset.
    pub fn append(&self, value: impl AsRef<[u8]>) -> Result<u64> {
        self.append_record(&Record { value: Some(value.as_ref()), ..Record::default() })
    }

    /// The non-blocking form of [`Log::append`].
    pub async fn append_async(&self, value: impl AsRef<[u8]>) -> Result<u64> {
        self.append_record_async(&Record { value: Some(value.as_ref()), ..Record::default() }).await
    }

    /// Like [`Log::append`], with a key, timestamp or headers. A record without a value is a tombstone.
    pub fn append_record(&self, record: &Record<'_>) -> Result<u64> {
        Ok(self.inner.append_blocking(self.batch_of_one(record)?)?.first.0)
    }

    /// The non-blocking form of [`Log::append_record`].
    pub async fn append_record_async(&self, record: &Record<'_>) -> Result<u64> {
        Ok(self.inner.append_when_room(self.batch_of_one(record)?).await?.first.0)
    }

    /// Starts an append, for pipelining. If too many are in flight, the error
    /// [`is_overloaded`](crate::Error::is_overloaded).
    #[inline]
    pub fn submit(&self, record: &Record<'_>) -> Result<Appending> {
        self.start(self.batch_of_one(record)?)
    }

    /// Starts an empty batch.
    #[must_use]
    pub fn batch(&self) -> Batch {
        Batch::new(self.inner.batch())
    }

    /// Durably appends all records of a batch or none, and returns their offsets.
    pub fn append_batch(&self, batch: Batch) -> Result<Range<u64>> {
        let receipt = self.inner.append_blocking(batch.build()?)?;
        Ok(receipt.first.0..receipt.end.0)
    }

    /// The non-blocking form of [`Log::append_batch`]. If it is cancelled, the batch is stored whole or not at all.
    pub async fn append_batch_async(&self, batch: Batch) -> Result<Range<u64>> {
        let receipt = self.inner.append_when_room(batch.build()?).await?;
        Ok(receipt.first.0..receipt.end.0)
    }

    /// Like [`Log::append_batch`], but only if the batch gets the offset `expected`. Otherwise the error
    /// [`is_conflict`](crate::Error::is_conflict).
    #[inline]
    pub fn append_at(&self, expected: u64, batch: Batch) -> Result<Range<u64>> {
        block_on(self.append_at_async(expected, batch))
    }

    /// The non-blocking form of [`Log::append_at`].
    pub async fn append_at_async(&self, expected: u64, batch: Batch) -> Result<Range<u64>> {
        let receipt = self.inner.append_at(Offset(expected), batch.build()?).await?;
        Ok(receipt.first.0..receipt.end.0)
    }

    /// Like [`Log::submit`], for a batch. Clone the batch first to be able to retry.
    pub fn submit_batch(&self, batch: Batch) -> Result<Appending> {
        self.start(batch.build()?)
    }

    /// The records from exactly `from` to the log's current end. The iterator blocks on reads. If the store
    /// closes first, it ends with an error, so that a partial scan is never taken for a complete one. A new leader
    /// first waits for its replicas, and fails with [`Error::NotReadable`](crate::Error::NotReadable) if they take too long.
    pub fn records(&self, from: u64) -> Records {
        Records(self.records_async(from))
    }

    /// The non-blocking form of [`Log::records`].
    pub fn records_async(&self, from: u64) -> Follow {
        Follow::scan(self, from)
    }

    /// A stream of the records from exactly `from` on, which waits for new ones until the store closes.
    pub fn follow(&self, from: u64) -> Follow {
        Follow::new(self, from, None)
    }

    /// The readable offsets.
    ///
    /// They are `0..0` while a drive that was missing at the start is not [available](strandline::Log::is_available).
    #[must_use]
    pub fn offsets(&self) -> Range<u64> {
        self.inner.earliest().0..self.inner.high_watermark().unwrap_or(self.inner.latest()).0
    }

    /// The offset of the first record that was appended at or after `time`, or else the log's end.
    #[inline]
    pub fn offset_at(&self, time: SystemTime) -> Result<u64> {
        block_on(self.offset_at_async(time))
    }

    /// The non-blocking form of [`Log::offset_at`].
    pub async fn offset_at_async(&self, time: SystemTime) -> Result<u64> {
        let time_ms = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        self.find(Time::Store(time_ms.try_into().unwrap_or(u64::MAX))).await
    }

    /// Like [`Log::offset_at`], by the producer's [`Record::timestamp_ms`]. Records without one never match.
    #[inline]
    pub fn offset_at_timestamp(&self, timestamp_ms: i64) -> Result<u64> {
        block_on(self.offset_at_timestamp_async(timestamp_ms))
    }

    /// The non-blocking form of [`Log::offset_at_timestamp`].
    pub async fn offset_at_timestamp_async(&self, timestamp_ms: i64) -> Result<u64> {
        self.find(Time::Client(timestamp_ms)).await
    }

    /// Durably deletes the records before an offset, and returns the log's new start. Internal topics and Raft's are
    /// refused.
    #[inline]
    pub fn trim(&self, before: u64) -> Result<u64> {
        block_on(self.trim_async(before))
    }

    /// The non-blocking form of [`Log::trim`].
    pub async fn trim_async(&self, before: u64) -> Result<u64> {
        self.inner.check_leader()?;
        if let Some(store) = &self._store {
            store.node()?.check_trim_to(&self.inner, Offset(before))?;
        }
        let trimmed = self.inner.unless_offline(self.inner.trim(Offset(before))).await;
        Ok(trimmed.unwrap_or(Err(OperationError::ShardGone))?.0)
    }

    /// The engine's log, for weaker acknowledgement levels.
    #[must_use]
    pub fn engine(&self) -> &strandline::Log {
        &self.inner
    }

    async fn find(&self, time: Time) -> Result<u64> {
        Ok(self.inner.unless_offline(self.inner.offset_at(time)).await.unwrap_or(Err(ReadError::ShardGone))?.0)
    }

    #[inline]
    fn start(&self, batch: strandline::Batch) -> Result<Appending> {
        self.inner
            .append(batch)
            .map_err(|Overloaded { outstanding, limit, .. }| AppendError::Overloaded { outstanding, limit }.into())
    }

    #[inline]
    fn batch_of_one(&self, record: &Record<'_>) -> std::result::Result<strandline::Batch, BatchError> {
        let mut batch = self.inner.batch();
        batch.push(record)?;
        batch.build()
    }
}
