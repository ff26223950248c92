//! The handle through which any thread appends to a log and reads from it.

use super::follower::Follower;
use super::keyed::KeyRule;
#[cfg(feature = "simulation")]
use super::keyed::KeyRules;
use crate::batch::{Batch, BatchBuilder, BatchLimits};
use crate::config::CheckedConfig;
use crate::encryption::Decryptor;
use crate::error::{AppendError, Overloaded, ReadError};
use crate::id::{LogId, Offset};
use crate::log::shared::Bounds;
use crate::log::{AppendPosition, Level, Receipt, SharedLog};
use crate::pending::{Answer, Observer, Pending, Unfinished, pair};
use crate::segment::time::Time;
use crate::shard::protocol::{
    Admitted, Class, Command, LogNumber, OpenedLog, Queue, RawResponse, ReadBatches, ReadResponse, Refused, SeekMatch,
    SeekResponse, Unverified, decrypted, failed_append, offset_of, verified,
};
use std::sync::Arc;
use strandline_disk::prefetch::prefetch;

/// A pending read. Payload checksums are verified on the thread that takes the result.
pub type Reading = Unfinished<RawResponse, ReadResponse>;

/// A pending offset lookup by time.
pub type Seeking = Unfinished<SeekResponse, Result<Offset, ReadError>>;

/// A pending append.
pub type Appending = Pending<Result<Receipt, AppendError>>;

/// Options for [`Log::read_with`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadOptions {
    /// Approximate payload bytes to return, capped at `read_bytes_max`. The first batch is always returned whole.
    pub bytes: usize,
    /// Include batches that are written but not yet durable. A power failure may lose them. This also lifts
    /// the limit of the high watermark.
    pub past_durable: bool,
}

/// One log of a store. Cheap to clone; usable from any thread and any async runtime.
#[derive(Clone)]
pub struct Log {
    id: LogId,
    pub(super) number: LogNumber,
    pub(super) limits: BatchLimits,
    stored_bytes_max: u32,
    /// Whether it is named as the log in which a node records its atomic writes.
    is_intent_log: bool,
    read_bytes_max: usize,
    pub(super) pin_bytes_max: u64,
    pub(super) queue: Arc<Queue>,
    pub(super) shared: Arc<SharedLog>,
    pub(super) key_rule: Arc<KeyRule>,
}

// Released programs may rely on `RefUnwindSafe`, which a new private field could silently remove.
#[cfg(not(any(loom, shuttle)))]
const _: &dyn std::panic::RefUnwindSafe = &std::marker::PhantomData::<Log>;

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Log({})", self.id)
    }
}

impl Log {
    pub(super) fn new(
        id: LogId,
        opened: OpenedLog,
        config: &CheckedConfig,
        queue: Arc<Queue>,
        key_rule: Arc<KeyRule>,
    ) -> Log {
        let OpenedLog { number, shared } = opened;
        let limits = BatchLimits { records_max: config.batch_records_max, bytes_max: config.batch_bytes_max };
        Log {
            is_intent_log: id.topic.as_bytes() == super::node::ATOMIC_TOPIC.as_bytes(),
            id,
            number,
            limits,
            stored_bytes_max: config.stored_batch_bytes_max(),
            read_bytes_max: config.read_bytes_max as usize,
            pin_bytes_max: config.pin_bytes_max,
            queue,
            shared,
            key_rule,
        }
    }

    /// A log of a shard that a test drives.
    #[cfg(feature = "simulation")]
    #[must_use]
    pub fn simulated(id: LogId, opened: OpenedLog, config: &CheckedConfig, queue: Arc<Queue>) -> Log {
        Log::new(id, opened, config, queue, KeyRule::new(KeyRules::new(None, false)))
    }

    /// The log's topic and partition.
    #[must_use]
    pub fn id(&self) -> &LogId {
        &self.id
    }

    /// A handle for rewriting stored records. It accepts any batch that fits a commit, ignoring the batch limits.
    #[must_use]
    pub fn for_stored_records(&self) -> Log {
        Log { limits: BatchLimits { records_max: u32::MAX, bytes_max: self.stored_bytes_max }, ..self.clone() }
    }

    /// Starts a batch, reusing a pooled buffer if one is available.
    #[must_use]
    pub fn batch(&self) -> BatchBuilder {
        // Its append checks both, which with many logs are no longer in the cache.
        prefetch(&raw const self.shared.access);
        prefetch(Arc::as_ptr(&self.key_rule));
        BatchBuilder::pooled(self.limits, self.queue.payload())
    }

    /// Appends a batch atomically and acknowledges it once it is durable. On a compacted topic every record needs a key
    /// ([`AppendError::Keyless`]).
    ///
    /// ```
    /// # use strandline::{Config, RangeNumber, Record, Store, Topic};
    /// # let directory = tempfile::tempdir()?;
    /// # let config = Config { segment_bytes: 4 << 20, ..Config::new(directory.path().join("store")) };
    /// # let store = Store::open(config)?;
    /// # let log = store.log(&Topic::new("events")?, RangeNumber::default())?;
    /// let mut batch = log.batch();
    /// batch.push(&Record { key: Some(b"moon"), value: Some(b"full"), ..Record::default() })?;
    /// let receipt = log.append(batch.build()?)?.wait()?; // Or .await it, poll it, or hand it to on_ready.
    /// assert_eq!((receipt.first.0, receipt.end.0), (0, 1));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Returns the batch in [`Overloaded`] immediately if `outstanding_max` or `outstanding_bytes_max` is reached. All
    /// other errors arrive through the [`Appending`].
    pub fn append(&self, batch: Batch) -> Result<Appending, Overloaded> {
        self.append_with(batch, Level::Durable)
    }

    /// Like [`Log::append`], but acknowledges at `level`. Accepted or written batches become durable within
    /// `flush_interval` or after `flush_bytes`; [`Log::until_durable`] waits for that.
    ///
    /// # Errors
    /// As [`Log::append`].
    pub fn append_with(&self, batch: Batch, level: Level) -> Result<Appending, Overloaded> {
        self.submit_append(batch, level, AppendPosition::Next)
    }

    /// The token for [`Log::append_in_order`]: a count of rejections and full-disk recoveries since the store opened.
    #[must_use]
    pub fn refusals(&self) -> u64 {
        self.shared.refusals()
    }

    /// Like [`Log::append_with`], but fails if the log has rejected an append since `refusals` was read, so that
    /// pipelined appends cannot be reordered (a small batch may fit on a disk where a large one did not). Read
    /// [`Log::refusals`] when the producer has no append in flight, and use that value until it next has none.
    ///
    /// This also allows retries without duplicates. A batch that got [`AppendError::Failed`] may be in the log once it
    /// recovers: read `refusals`, search up to [`Log::latest`], and resend with that value only if the batch is absent.
    ///
    /// ```
    /// # use strandline::{Config, Level, RangeNumber, Record, Store, Topic};
    /// # let directory = tempfile::tempdir()?;
    /// # let config = Config { segment_bytes: 4 << 20, ..Config::new(directory.path().join("store")) };
    /// # let store = Store::open(config)?;
    /// # let log = store.log(&Topic::new("events")?, RangeNumber::default())?;
    /// let refusals = log.refusals();
    /// let mut appends = Vec::new();
    /// for value in [b"first", b"later"] {
    ///     let mut batch = log.batch();
    ///     batch.push(&Record { value: Some(value), ..Record::default() })?;
    ///     appends.push(log.append_in_order(batch.build()?, Level::Durable, refusals)?);
    /// }
    /// // If one append is rejected, so are all later ones. Resend them in order.
    /// for append in appends {
    ///     append.wait()?;
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`Log::append`]. Resolves to [`AppendError::Overtaking`] if `refusals` is stale.
    pub fn append_in_order(&self, batch: Batch, level: Level, refusals: u64) -> Result<Appending, Overloaded> {
        self.submit_append(batch, level, AppendPosition::Behind(refusals))
    }

    /// Appends a replicated batch at exactly `expected`, which must be the end of this log. A fenced log accepts it up
    /// to the fence's repair limit, and a compacted topic accepts it even without keys.
    ///
    /// ```
    /// # use strandline::{Config, RangeNumber, Record, Store, Topic};
    /// # let directory = tempfile::tempdir()?;
    /// # let config = Config { segment_bytes: 4 << 20, ..Config::new(directory.path().join("store")) };
    /// # let store = Store::open(config)?;
    /// # let log = store.log(&Topic::new("events")?, RangeNumber::default())?;
    /// use strandline::{AppendError, Offset};
    ///
    /// let batch = || {
    ///     let mut batch = log.batch();
    ///     batch.push(&Record { value: Some(b"from the leader"), ..Record::default() })?;
    ///     batch.build()
    /// };
    /// log.follow(Offset(0), batch()?)?.wait()?;
    /// let again = log.follow(Offset(0), batch()?)?.wait();
    /// assert!(matches!(again, Err(AppendError::OutOfSync { .. })));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`Log::append`]. Resolves to [`AppendError::OutOfSync`] if the log does not end at `expected`.
    pub fn follow(&self, expected: Offset, batch: Batch) -> Result<Appending, Overloaded> {
        self.follow_with(expected, batch, Level::Durable)
    }

    /// Like [`Log::follow`], but acknowledges at `level`.
    pub fn follow_with(&self, expected: Offset, batch: Batch, level: Level) -> Result<Appending, Overloaded> {
        self.submit_append(batch, level, AppendPosition::At(expected))
    }

    #[inline]
    pub(super) fn submit_append(
        &self,
        mut batch: Batch,
        level: Level,
        place: AppendPosition,
    ) -> Result<Appending, Overloaded> {
        match self.prepare(&mut batch, place) {
            Some(error) => Ok(failed_append(error)),
            None => self.queue.append(self.number, batch, level, place).map_err(|overloaded| self.returned(overloaded)),
        }
    }

    /// The checks that can reject a batch before it reaches the shard.
    #[inline]
    pub(super) fn check(&self, batch: &Batch, place: AppendPosition) -> Option<AppendError> {
        if self.is_intent_log && self.queue.has_node.load(std::sync::atomic::Ordering::Relaxed) {
            let reason = "it holds only the records of atomic writes";
            return Some(AppendError::Internal { log: self.id.clone(), reason });
        }
        self.too_large(batch).or_else(|| {
            let needs_keys = batch.flags().has_keyless && place.offset().is_none();
            let cleanup = needs_keys.then(|| self.key_rule.compaction(&self.id.topic))??;
            Some(AppendError::Keyless { log: self.id.clone(), cleanup })
        })
    }

    /// Appends a batch durably, waiting for queue capacity if the store is overloaded.
    ///
    /// # Errors
    /// [`AppendError`].
    pub async fn append_when_room(&self, batch: Batch) -> Result<Receipt, AppendError> {
        self.outcome(self.submit_when_room(batch, AppendPosition::Next).await).await
    }

    /// Like [`Log::append_when_room`], but only if the batch gets the offset `expected`: optimistic concurrency
    /// control.
    ///
    /// # Errors
    /// [`AppendError::OutOfSync`] with the log's end, which includes appends in flight, or another [`AppendError`].
    pub async fn append_at(&self, expected: Offset, batch: Batch) -> Result<Receipt, AppendError> {
        self.outcome(self.submit_when_room(batch, AppendPosition::Expected(expected)).await).await
    }

    /// Starts an append with the conditions of both [`Log::append_at`] and [`Log::append_in_order`].
    pub fn submit_at(&self, expected: Offset, refusals: u64, batch: Batch) -> Result<Appending, Overloaded> {
        self.submit_append(batch, Level::Durable, AppendPosition::ExpectedBehind(expected, refusals))
    }

    /// Resolves when the log's shard next releases capacity for appends. After [`Overloaded`], call this, try once
    /// more, and only then await it.
    pub fn capacity_released(&self) -> impl Future<Output = ()> + Send + use<> {
        self.queue.listen_for_capacity()
    }

    /// An empty buffer for the payload of a [`ForeignBatch`](crate::ForeignBatch), pooled if one is available.
    #[must_use]
    pub fn buffer(&self) -> Vec<u8> {
        self.buffer_for(0)
    }

    /// A buffer to extend by a payload of `bytes`, for [`Batch::foreign_from`]. A large one is then written without a
    /// copy.
    #[must_use]
    pub fn buffer_for(&self, bytes: usize) -> Vec<u8> {
        let mut buffer = self.queue.payload();
        crate::batch::prepare_buffer(&mut buffer, bytes);
        buffer
    }

    /// False once the log is deleted or its store is closed. A new log of the same name needs a new handle.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.shared.is_open()
    }

    /// Like [`Log::append_when_room`], but acknowledges at `level`.
    pub async fn append_with_when_room(&self, batch: Batch, level: Level) -> Result<Receipt, AppendError> {
        self.outcome(self.submit_with_when_room(batch, level, AppendPosition::Next).await).await
    }

    pub(super) fn submit_when_room(&self, batch: Batch, place: AppendPosition) -> impl Future<Output = Appending> {
        self.submit_with_when_room(batch, Level::Durable, place)
    }

    async fn submit_with_when_room(&self, mut batch: Batch, level: Level, place: AppendPosition) -> Appending {
        if let Some(error) = self.prepare(&mut batch, place) {
            return failed_append(error);
        }
        let mut listener = None;
        loop {
            match self.queue.append(self.number, batch, level, place) {
                Ok(pending) => return pending,
                Err(overloaded) => batch = overloaded.batch,
            }
            // Listening allocates, so it comes after the first try. Another try follows it, or a release could be
            // missed.
            match listener.take() {
                Some(listener) => listener.await,
                None => listener = Some(self.queue.listen_for_capacity()),
            }
        }
    }

    /// The blocking form of [`Log::append_when_room`].
    ///
    /// # Errors
    /// [`AppendError`].
    pub fn append_blocking(&self, batch: Batch) -> Result<Receipt, AppendError> {
        let appending = crate::pending::block_on(self.submit_when_room(batch, AppendPosition::Next));
        if self.queue.may_hang() { crate::pending::block_on(self.outcome(appending)) } else { appending.wait() }
    }

    /// Resolves when an acknowledged append is durable. `now` forces a flush instead of waiting for `flush_interval` or
    /// `flush_bytes`.
    pub fn until_durable(&self, receipt: &Receipt, now: bool) -> Pending<Result<(), AppendError>> {
        let (reply, pending) = pair();
        if receipt.level == Level::Durable {
            reply.give(Ok(()));
            return pending;
        }
        match self.queue.admit(Class::Wait) {
            Ok(admitted) => {
                let (log, receipt) = (self.number, *receipt);
                self.queue.push(Command::UntilDurable { log, receipt, now, reply, admitted });
            }
            Err(Refused::Closed) => reply.give(Err(AppendError::Closed)),
            Err(Refused::Overloaded(outstanding)) => {
                reply.give(Err(AppendError::Overloaded { outstanding, limit: self.queue.limit() }));
            }
        }
        pending
    }

    /// Reads whole durable batches starting at `offset`: as many as fit in `bytes`, but at least one. The result is
    /// empty at the end of the log. Checksums are verified on the thread that takes the result. The batches share a
    /// store buffer until all are dropped; use [`crate::StoredBatch::detached`] to keep one for long.
    ///
    /// ```
    /// # use strandline::{Config, RangeNumber, Record, Store, Topic};
    /// # let directory = tempfile::tempdir()?;
    /// # let config = Config { segment_bytes: 4 << 20, ..Config::new(directory.path().join("store")) };
    /// # let store = Store::open(config)?;
    /// # let log = store.log(&Topic::new("events")?, RangeNumber::default())?;
    /// # for value in ["one", "two", "three"] {
    /// #     let mut batch = log.batch();
    /// #     batch.push(&Record { value: Some(value.as_bytes()), ..Record::default() })?;
    /// #     log.append(batch.build()?)?.wait()?;
    /// # }
    /// let read = log.read(log.earliest(), 64 << 10).wait()?;
    /// let mut values = Vec::new();
    /// for record in read.batches.iter().flat_map(|batch| batch.records()) {
    ///     values.extend(record?.value.map(<[u8]>::to_vec));
    /// }
    /// assert_eq!(values, [b"one".to_vec(), b"two".to_vec(), b"three".to_vec()]);
    /// assert_eq!(read.next, log.latest());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn read(&self, offset: Offset, bytes: usize) -> Reading {
        self.read_with(offset, ReadOptions { bytes, past_durable: false })
    }

    /// Like [`Log::read`], with options. Hits in the tail cache or the page cache complete immediately on the calling
    /// thread.
    pub fn read_with(&self, offset: Offset, options: ReadOptions) -> Reading {
        if let Some(read @ Ok(_)) = self.read_cached(offset, options) {
            return Unfinished::ready(read.map(Unverified::from), verified);
        }
        self.start_read(offset, options, None, decrypted)
    }

    /// Like [`Log::read_with`], but waits for queue capacity instead of failing with [`ReadError::Overloaded`].
    ///
    /// # Errors
    /// As [`Log::read`].
    pub async fn read_when_room(&self, offset: Offset, options: ReadOptions) -> ReadResponse {
        match self.read_cached(offset, options) {
            Some(read) => read,
            None => Box::pin(self.unless_offline(self.read_as(offset, options, decrypted)))
                .await
                .unwrap_or(Err(ReadError::ShardGone)),
        }
    }

    /// Like [`Log::read_when_room`], but leaves batches encrypted.
    pub async fn read_stored(&self, offset: Offset, options: ReadOptions) -> ReadResponse {
        self.read_as(offset, options, verified).await
    }

    async fn read_as(
        &self,
        offset: Offset,
        options: ReadOptions,
        finish: fn(RawResponse) -> ReadResponse,
    ) -> ReadResponse {
        match self.start_read(offset, options, None, finish).await {
            Err(ReadError::Overloaded { .. }) => {
                let admitted = self.queue.wait_for_admission(Class::Read).await.ok_or(ReadError::Closed)?;
                self.start_read(offset, options, Some(admitted), finish).await
            }
            read => read,
        }
    }

    /// A read that needs neither the shard nor a channel, if the tail cache or the page cache has it.
    #[inline]
    #[must_use]
    pub fn read_cached(&self, offset: Offset, options: ReadOptions) -> Option<ReadResponse> {
        let limit = self.shared.replica.high_watermark().filter(|_| !options.past_durable);
        let bytes = options.bytes.clamp(1, self.read_bytes_max);
        let tail = self.shared.read(offset, bytes, options.past_durable);
        let is_lookup = tail.is_none();
        let batches = tail.or_else(|| self.shared.look_up(offset, bytes, &self.queue.lookup_poller))?;
        let mut read = ReadBatches { next: batches.last().map_or(offset, |last| last.end()), batches };
        limit.inspect(|limit| read.cut(offset, *limit));
        if !read.batches.iter().any(|batch| batch.header().is_encrypted()) {
            return Some(Ok(read));
        }
        let keys = Decryptor::new(self.keyring()?, &self.id.topic);
        let read =
            decrypted(Ok(Unverified::good(read.batches, offset).up_to(read.next).with_keys(keys, self.shared.clone())));
        // The shard's read names the segment.
        if is_lookup && read.is_err() {
            return None;
        }
        self.queue.faults.observe(offset.0, &read);
        Some(read)
    }

    fn start_read(
        &self,
        offset: Offset,
        options: ReadOptions,
        admitted: Option<Admitted>,
        finish: fn(RawResponse) -> ReadResponse,
    ) -> Reading {
        let ReadOptions { bytes, past_durable } = options;
        let bytes = bytes.clamp(1, self.read_bytes_max);
        let limit = self.shared.replica.high_watermark().filter(|_| !past_durable);
        if let Some(batches) = self.shared.read(offset, bytes, past_durable) {
            let mut read = Unverified::good(batches, offset);
            if let Some(limit) = limit {
                read = read.below(offset, limit);
            }
            if read.batches().iter().any(|batch| batch.header().is_encrypted())
                && let Some(keyring) = self.keyring()
            {
                read = read.with_keys(Decryptor::new(keyring, &self.id.topic), self.shared.clone());
            }
            return Unfinished::ready(Ok(read), finish);
        }
        let (mut reply, pending) = pair::<RawResponse>();
        if let Some(keyring) = self.keyring() {
            let ((inner, encrypted), keys, log) =
                (pair(), Decryptor::new(keyring, &self.id.topic), self.shared.clone());
            let outer = std::mem::replace(&mut reply, inner);
            encrypted.on_ready(move |read: RawResponse| outer.give(read.map(|read| read.with_keys(keys, log))));
        }
        if let Some(limit) = limit {
            let (inner, unlimited) = pair();
            let outer = std::mem::replace(&mut reply, inner);
            unlimited.on_ready(move |read| outer.give(read.map(|read| read.below(offset, limit))));
        }

        let log = self.number;
        self.submit_read(reply, admitted, |reply, admitted| Command::Read {
            log,
            offset,
            bytes,
            past_durable,
            reply,
            admitted,
        });
        Unfinished::new(pending, finish).observed(self.queue.faults.clone(), offset.0)
    }

    /// Finds the first batch (by store time) or record (by client timestamp) at or after `time` and returns its offset,
    /// or the durable end if there is none. A match in a foreign batch returns the batch's first offset. Fails if
    /// corrupt data could contain the match.
    pub fn offset_at(&self, time: Time) -> Seeking {
        self.offset_at_from(time, Offset(0))
    }

    /// Like [`Log::offset_at`], ignoring the records before `from`.
    pub fn offset_at_from(&self, time: Time, from: Offset) -> Seeking {
        let cached = self.shared.look_up_time(time, &self.queue.lookup_poller);
        if let Some(batch) = cached.filter(|batch| batch.first() >= from && !batch.header().is_encrypted()) {
            return Unfinished::ready(Ok(SeekMatch::in_batch(batch, time)), offset_of);
        }
        let (reply, pending) = pair();
        let log = self.number;
        self.submit_read(reply, None, |reply, admitted| Command::Seek { log, time, from, reply, admitted });
        Unfinished::new(pending, offset_of)
    }

    /// Queues a read command, or completes it with an error if the queue is full or closed.
    fn submit_read<T>(
        &self,
        reply: Answer<Result<T, ReadError>>,
        admitted: Option<Admitted>,
        command: impl FnOnce(Answer<Result<T, ReadError>>, Admitted) -> Command,
    ) {
        match admitted.map_or_else(|| self.queue.admit(Class::Read), Ok) {
            Ok(admitted) => self.queue.push(command(reply, admitted)),
            Err(Refused::Closed) => reply.give(Err(ReadError::Closed)),
            Err(Refused::Overloaded(outstanding)) => {
                reply.give(Err(ReadError::Overloaded { outstanding, limit: self.queue.limit() }));
            }
        }
    }

    /// Creates a reader that starts at `from` and waits for new records.
    #[must_use]
    pub fn follower(&self, from: Offset) -> Follower {
        Follower::new(self.clone(), from)
    }

    pub(super) fn shared(&self) -> &SharedLog {
        &self.shared
    }

    /// The earliest readable offset. Does not block.
    #[must_use]
    pub fn earliest(&self) -> Offset {
        self.bounds().start
    }

    /// One past the last readable offset. Does not block.
    #[must_use]
    pub fn latest(&self) -> Offset {
        self.bounds().end
    }

    /// The log's current start and end offsets. Does not block.
    #[must_use]
    pub fn bounds(&self) -> Bounds {
        self.shared.bounds()
    }

    pub(super) fn too_large(&self, batch: &Batch) -> Option<AppendError> {
        let (bytes, records) = (batch.plaintext_bytes(), batch.record_count());
        if bytes > self.limits.bytes_max as usize {
            return Some(AppendError::BatchTooLarge { bytes, limit: self.limits.bytes_max });
        }
        (records > self.limits.records_max)
            .then_some(AppendError::TooManyRecords { records, limit: self.limits.records_max })
    }
}
