//! Appends to, reads, searches and trims one partition.

use crate::cursors::Cursors;
use crate::{Appending, Batch, Follow, Records, Result, Strandline};
use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};
use strandline::Level;
use strandline::pending::block_on;
use strandline::{AppendError, BatchError, Offset, OperationError, Overloaded, ReadError, Receipt, Record, Time};

/// One partition of a topic. Cheap to clone. Concurrent appends share their disk writes.
///
/// If the partition is [replicated](Log::role), as in a cluster, its calls keep their meaning. A write succeeds once the
/// in-sync replicas have it, and a read shows every such write. Both need the leader, and otherwise fail with
/// [`NotLeader`](crate::ErrorKind::NotLeader). Only [`Log::offsets`], [`Log::follow`] and a
/// [`Subscription`](crate::Subscription) work on any copy.
#[derive(Clone, Debug)]
pub struct Log {
    pub(crate) inner: strandline::Log,
    pub(crate) cursors: Cursors,
    pub(crate) _store: Option<Strandline>,
    /// See [`Log::local`].
    pub(crate) is_local: bool,
}

impl From<strandline::Log> for Log {
    fn from(inner: strandline::Log) -> Log {
        Log { inner, cursors: Cursors::default(), _store: None, is_local: false }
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
        self.inner.id().partition.get()
    }

    /// Durably appends a value, and returns its offset.
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// assert_eq!(log.append("first")?, 0);
    /// assert_eq!(log.append("second")?, 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// - [`TooLarge`](crate::ErrorKind::TooLarge) if the record does not fit a batch.
    /// - [`Invalid`](crate::ErrorKind::Invalid) if it has no key and the topic is compacted.
    /// - [`Full`](crate::ErrorKind::Full) if the disk is full.
    /// - [`BacklogFull`](crate::ErrorKind::BacklogFull) if the partition has reached its backlog limit.
    /// - [`NotLeader`](crate::ErrorKind::NotLeader) on a replica.
    /// - [`Unavailable`](crate::ErrorKind::Unavailable) if too few copies are in sync, or if the drive has failed. In the
    ///   latter case, the record may have been stored.
    /// - [`Unconfirmed`](crate::ErrorKind::Unconfirmed) if the replicas do not confirm it in time.
    pub fn append(&self, value: impl AsRef<[u8]>) -> Result<u64> {
        self.append_record(&Record { value: Some(value.as_ref()), ..Record::default() })
    }

    /// The non-blocking form of [`Log::append`].
    pub async fn append_async(&self, value: impl AsRef<[u8]>) -> Result<u64> {
        self.append_record_async(&Record { value: Some(value.as_ref()), ..Record::default() }).await
    }

    /// Like [`Log::append`], with a key, timestamp or headers. A record without a value is a tombstone.
    ///
    /// ```
    /// # use strandline_embed::{Record, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// log.append_record(&Record::new("online").with_key("device-7"))?;
    /// log.append_record(&Record::tombstone("device-7"))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`Log::append`].
    pub fn append_record(&self, record: &Record<'_>) -> Result<u64> {
        Ok(self.append_blocking(self.batch_of_one(record)?)?.start)
    }

    /// The non-blocking form of [`Log::append_record`].
    pub async fn append_record_async(&self, record: &Record<'_>) -> Result<u64> {
        Ok(self.append_built(self.batch_of_one(record)?).await?.start)
    }

    /// Starts an append, for pipelining. It fails if too many are in flight.
    ///
    /// ```
    /// # use strandline_embed::{Record, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// let first = log.submit(&Record::new("first"))?;
    /// let second = log.submit(&Record::new("second"))?;
    /// first.wait()?;
    /// second.wait()?;
    /// assert_eq!(log.offsets(), 0..2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`TooLarge`](crate::ErrorKind::TooLarge) if the record does not fit a batch, and
    /// [`Unavailable`](crate::ErrorKind::Unavailable) if the store is overloaded or too few copies are in sync, and
    /// [`NotLeader`](crate::ErrorKind::NotLeader) on a replica. The returned append reports all other failures.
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
    ///
    /// ```
    /// # use strandline_embed::{Record, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// let mut batch = log.batch();
    /// batch.push(&Record::new("debit"))?;
    /// batch.push(&Record::new("credit"))?;
    /// assert_eq!(log.append_batch(batch)?, 0..2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`Log::append`], and [`Invalid`](crate::ErrorKind::Invalid) for an empty batch.
    pub fn append_batch(&self, batch: Batch) -> Result<Range<u64>> {
        self.append_blocking(batch.build()?)
    }

    /// The non-blocking form of [`Log::append_batch`]. If it is cancelled, the batch is stored whole or not at all.
    pub async fn append_batch_async(&self, batch: Batch) -> Result<Range<u64>> {
        self.append_built(batch.build()?).await
    }

    /// Like [`Log::append_batch`], but returns at a weaker `level`. The records become durable, and only then readable,
    /// within [`Config::flush_interval`](crate::Config::flush_interval). A crash or a full disk before that may lose them,
    /// and so may a failover before the replicas have them.
    ///
    /// ```
    /// # use strandline_embed::{Level, Record, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// let mut batch = log.batch();
    /// batch.push(&Record::new("sample"))?;
    /// let offsets = log.append_with(batch, Level::Accepted)?;
    /// assert_eq!(log.flush()?, offsets.end);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`Log::append_batch`], until the batch has reached `level`.
    #[inline]
    pub fn append_with(&self, batch: Batch, level: Level) -> Result<Range<u64>> {
        block_on(self.append_with_async(batch, level))
    }

    /// The non-blocking form of [`Log::append_with`].
    pub async fn append_with_async(&self, batch: Batch, level: Level) -> Result<Range<u64>> {
        let batch = batch.build()?;
        let confirmation = if level == Level::Durable { self.begin_append()? } else { None };
        self.confirm(self.inner.append_with_when_room(batch, level).await, confirmation).await.map(offsets_of)
    }

    /// Makes all earlier appends durable, and returns the log's durable end. A full disk can drop appends that were
    /// only [accepted](Level::Accepted), and the end is then lower than theirs. A leader waits for its replicas.
    ///
    /// # Errors
    ///
    /// Fails if the log rejects appends after a failed write.
    #[inline]
    pub fn flush(&self) -> Result<u64> {
        block_on(self.flush_async())
    }

    /// The non-blocking form of [`Log::flush`].
    pub async fn flush_async(&self) -> Result<u64> {
        let confirmation = self.begin_write()?;
        let info = self.inner.unless_offline(self.inner.stats()).await.unwrap_or(Err(OperationError::ShardGone))?;
        if let Some(failure) = info.failed {
            return Err(AppendError::Latched { log: info.id, failure: Box::new(failure) }.into());
        }
        if let Some(confirmation) = confirmation {
            confirmation.of_records_below(info.bounds.end).wait().await?;
        }
        Ok(info.bounds.end.0)
    }

    /// Like [`Log::append_batch`], but only if the batch gets the offset `expected`.
    ///
    /// ```
    /// # use strandline_embed::{ErrorKind, Record, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// let mut batch = log.batch();
    /// batch.push(&Record::new("created"))?;
    /// assert_eq!(log.append_at(0, batch.clone())?, 0..1);
    /// assert_eq!(log.append_at(0, batch).unwrap_err().kind(), ErrorKind::Conflict);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`Conflict`](crate::ErrorKind::Conflict) if the log ends at another offset, and those of [`Log::append_batch`].
    #[inline]
    pub fn append_at(&self, expected: u64, batch: Batch) -> Result<Range<u64>> {
        block_on(self.append_at_async(expected, batch))
    }

    /// The non-blocking form of [`Log::append_at`].
    pub async fn append_at_async(&self, expected: u64, batch: Batch) -> Result<Range<u64>> {
        let batch = batch.build()?;
        let confirmation = self.begin_append()?;
        self.confirm(self.inner.append_at(Offset(expected), batch).await, confirmation).await.map(offsets_of)
    }

    /// Like [`Log::submit`], for a batch. Clone the batch first to be able to retry.
    pub fn submit_batch(&self, batch: Batch) -> Result<Appending> {
        self.start(batch.build()?)
    }

    /// The records from exactly `from` to the log's current end. The iterator blocks on reads. If the store closes
    /// first, it ends with an error, so that a partial scan is never taken for a complete one. A leader first waits
    /// for its replicas, and fails with [`Error::NotReadable`](crate::Error::NotReadable) if they take too long.
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// log.append("hello")?;
    /// for record in log.records(log.offsets().start) {
    ///     assert_eq!(record?.value(), Some(&b"hello"[..]));
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// The iterator yields those of [`Log::read`], also if retention or a truncation overtakes it.
    pub fn records(&self, from: u64) -> Records {
        Records(self.records_async(from))
    }

    /// The non-blocking form of [`Log::records`].
    pub fn records_async(&self, from: u64) -> Follow {
        Follow::scan(self, from)
    }

    /// A stream of the records from exactly `from` on, which waits for new ones until the store closes.
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// let mut records = log.follow(0).blocking(); // in a task, await `next` on the stream instead
    /// log.append("hello")?;
    /// assert_eq!(records.next().expect("the store is open")?.offset(), 0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// The stream yields [`OutOfRange`](crate::ErrorKind::OutOfRange) if retention or a truncation overtakes it, and
    /// [`Corrupt`](crate::ErrorKind::Corrupt) at corrupt data.
    pub fn follow(&self, from: u64) -> Follow {
        Follow::new(self, from, None)
    }

    /// The readable offsets. Does not block, so on a replicated partition they are those of this node's copy, which may be
    /// outdated or empty.
    ///
    /// While the partition's drive has been missing since the start, they are unknown, and this returns `0..u64::MAX`. Any
    /// call that is given that end fails.
    #[must_use]
    pub fn offsets(&self) -> Range<u64> {
        if self.inner.latest().0 == 0 && self.inner.is_open() && !self.inner.is_available() {
            return 0..u64::MAX;
        }
        self.inner.earliest().0..self.inner.high_watermark().unwrap_or(self.inner.latest()).0
    }

    /// The offset of the first record that was appended at or after `time`, or else the log's end.
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// log.append("hello")?;
    /// let hour_ago = std::time::SystemTime::now() - std::time::Duration::from_secs(3600);
    /// assert_eq!(log.offset_at(hour_ago)?, 0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`Corrupt`](crate::ErrorKind::Corrupt) if the search reaches corrupt data.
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
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// log.append("done")?;
    /// let next = log.append("pending")?;
    /// log.trim(next)?;
    /// assert_eq!(log.offsets(), 1..2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`OutOfRange`](crate::ErrorKind::OutOfRange) past the log's end, [`NotLeader`](crate::ErrorKind::NotLeader) on a
    /// replica, and [`Invalid`](crate::ErrorKind::Invalid) for a topic that is refused.
    #[inline]
    pub fn trim(&self, before: u64) -> Result<u64> {
        block_on(self.trim_async(before))
    }

    /// The non-blocking form of [`Log::trim`].
    pub async fn trim_async(&self, before: u64) -> Result<u64> {
        self.inner.check_leader().map_err(|error| self.redirect(error))?;
        if let Some(store) = &self._store {
            store.node()?.admit_trim(&self.inner, Offset(before)).await?;
        }
        let confirmation = self.begin_write()?;
        let trimmed = self.inner.unless_offline(self.inner.trim(Offset(before))).await;
        let start = trimmed.unwrap_or(Err(OperationError::ShardGone))?;
        if let Some(confirmation) = confirmation {
            confirmation.of_new_commits().wait().await?;
        }
        Ok(start.0)
    }

    /// The engine's log, for sealing, pinning and repair.
    #[must_use]
    pub fn engine(&self) -> &strandline::Log {
        &self.inner
    }

    #[inline]
    fn append_blocking(&self, batch: strandline::Batch) -> Result<Range<u64>> {
        let confirmation = self.begin_append()?;
        match self.inner.append_blocking(batch) {
            Ok(receipt) if confirmation.is_none() => Ok(offsets_of(receipt)),
            outcome => block_on(self.confirm(outcome, confirmation)).map(offsets_of),
        }
    }

    #[inline]
    async fn append_built(&self, batch: strandline::Batch) -> Result<Range<u64>> {
        let confirmation = self.begin_append()?;
        self.confirm(self.inner.append_when_room(batch).await, confirmation).await.map(offsets_of)
    }

    async fn find(&self, time: Time) -> Result<u64> {
        self.await_current().await?;
        Ok(self.inner.unless_offline(self.inner.offset_at(time)).await.unwrap_or(Err(ReadError::ShardGone))?.0)
    }

    #[inline]
    fn start(&self, batch: strandline::Batch) -> Result<Appending> {
        let confirmation = self.begin_append()?;
        match self.inner.append(batch) {
            Ok(appending) => Ok(Appending::new(self, appending, confirmation)),
            Err(Overloaded { outstanding, limit, .. }) => Err(AppendError::Overloaded { outstanding, limit }.into()),
        }
    }

    #[inline]
    fn batch_of_one(&self, record: &Record<'_>) -> std::result::Result<strandline::Batch, BatchError> {
        let mut batch = self.inner.batch();
        batch.push(record)?;
        batch.build()
    }
}

#[inline]
pub(crate) fn offsets_of(receipt: Receipt) -> Range<u64> {
    receipt.first.0..receipt.end.0
}
