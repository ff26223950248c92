//! Tails a log. Recent records come from the tail cache, without involving a store thread.

use super::log::{Log, ReadOptions, Reading};
use crate::error::ReadError;
use crate::id::Offset;
use crate::log::SharedLog;
use crate::log::footprint::Footprint;
use crate::log::waiters::{Waiter, WaiterKey};
use crate::pending::{block_on, block_until};
use crate::shard::protocol::{ReadBatches, ReadResponse};
use antidote::Mutex;
use futures_util::Stream;
use futures_util::future::BoxFuture;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

const STREAM_READ_BYTES: usize = 1 << 20;

/// A cursor that reads a log in order and waits at its end. Works on any thread and async runtime, and is cancel-safe.
///
/// As a [`Stream`] it yields reads of up to 1 MiB, and ends after an error until the next [`Follower::seek`].
///
/// ```
/// # use strandline::{Config, Offset, RangeNumber, Record, Store, Topic};
/// # let directory = tempfile::tempdir()?;
/// # let config = Config { segment_bytes: 4 << 20, ..Config::new(directory.path().join("store")) };
/// # let store = Store::open(config)?;
/// # let log = store.log(&Topic::new("events")?, RangeNumber::default())?;
/// # let mut batch = log.batch();
/// # batch.push(&Record { value: Some(b"tide"), ..Record::default() })?;
/// # log.append(batch.build()?)?.wait()?;
/// let mut follower = log.follower(Offset(0));
/// let read = follower.next_blocking(64 << 10, None)?; // Or .next(bytes).await.
/// for record in read.batches.iter().flat_map(|batch| batch.records()) {
///     assert_eq!(record?.value, Some(&b"tide"[..]));
/// }
/// assert_eq!(follower.position(), Offset(1)); // It waits there for more.
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Follower {
    log: Log,
    position: Offset,
    past_durable: bool,
    /// How many truncations `position` has been checked against.
    cuts: u64,
    /// The readable end at its last read, if that found nothing. A high watermark may be inside the next batch.
    exhausted_at: Option<Offset>,
    /// Where the next batch probably is in memory.
    addresses: [usize; 2],
    registration: Registration,
    stream: StreamState,
}

impl Follower {
    pub(super) fn new(log: Log, position: Offset) -> Follower {
        Follower {
            cuts: log.shared().cuts(),
            log,
            position,
            past_durable: false,
            exhausted_at: None,
            addresses: [0; 2],
            registration: Registration(None),
            stream: StreamState::default(),
        }
    }

    /// Sets whether to read written records that are not yet durable, which a power failure may lose.
    #[must_use]
    pub fn past_durable(self, past_durable: bool) -> Follower {
        Follower { past_durable, exhausted_at: None, stream: StreamState::default(), ..self }
    }

    /// The log that it reads.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// The next offset to read.
    #[must_use]
    pub fn position(&self) -> Offset {
        self.position
    }

    /// Moves to `offset`, accepting any truncation so far.
    pub fn seek(&mut self, offset: Offset) {
        (self.position, self.cuts) = (offset, self.log.shared().cuts());
        self.exhausted_at = None;
        self.stream = StreamState::default();
    }

    /// How many of the log's truncations its position has been checked against.
    #[must_use]
    pub fn cuts(&self) -> u64 {
        self.cuts
    }

    /// Moves back over records that were read but not used. Unlike a seek, it hides no truncation.
    pub fn rewind(&mut self, offset: Offset) {
        if offset < self.position {
            self.position = offset;
            self.exhausted_at = None;
        }
    }

    /// Waits for the next batches and returns about `bytes` of them, at least one.
    ///
    /// # Errors
    /// The position does not move on an error; use [`Follower::seek`] to skip [`ReadError::Corrupt`] data. If the log
    /// was truncated below the position, even if it has grown back, the error is [`ReadError::OutOfRange`] with the
    /// truncation point as its `end`.
    pub async fn next(&mut self, bytes: usize) -> ReadResponse {
        loop {
            poll_fn(|context| self.poll_ready(context)).await;
            let read = self.next_after_recovery(bytes).await?;
            if !read.batches.is_empty() {
                return Ok(read);
            }
        }
    }

    /// Like [`Follower::next`], but returns no batches at the end of the log instead of waiting there.
    ///
    /// # Errors
    /// As [`Follower::next`].
    pub async fn next_available(&mut self, bytes: usize) -> ReadResponse {
        // A read that has failed or is outdated is repeated.
        if let Some(ahead) = self.stream.ahead.take()
            && ahead.position == self.position
            && let Some(read @ Ok(_)) = self.log.unless_offline(ahead.reading).await
            && self.log.is_open()
            && self.log.earliest() <= self.position
            && let Some(read) = self.advance(ahead.end, read)?
        {
            return Ok(read);
        }
        loop {
            let end = self.readable_end();
            let read = self.log.read_when_room(self.position, self.options(bytes)).await;
            if let Some(read) = self.advance(end, read)? {
                self.stream = StreamState::default();
                return Ok(read);
            }
        }
    }

    /// Starts the read of the next [`Follower::next_available`], so that the shard finds its batches while the caller is
    /// busy. It never waits for space in the queue, where a request that is not polled would hold up other readers.
    pub fn read_ahead(&mut self, bytes: usize) {
        let end = self.readable_end();
        let reading = self.log.read_with(self.position, self.options(bytes));
        self.stream.ahead = Some(Box::new(ReadAhead { position: self.position, end, reading }));
    }

    /// Like [`Follower::next_available`], but waits while the store is reopened.
    async fn next_after_recovery(&mut self, bytes: usize) -> ReadResponse {
        loop {
            match self.next_available(bytes).await {
                Err(ReadError::ShardGone) if self.log.queue.outlives_shard() => {
                    Box::pin(self.log.queue.until_suspended(false)).await
                }
                read => return read,
            }
        }
    }

    /// Blocking form of [`Follower::next`]. Returns no batches if `timeout` passes first.
    ///
    /// # Errors
    /// As [`Follower::next`].
    pub fn next_blocking(&mut self, bytes: usize, timeout: Option<Duration>) -> ReadResponse {
        // A deadline that overflows `Instant` counts as no deadline.
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        loop {
            let read = match block_on(self.next_available(bytes)) {
                Err(ReadError::ShardGone) => {
                    block_until(self.next_after_recovery(bytes), deadline).unwrap_or(Err(ReadError::ShardGone))?
                }
                read => read?,
            };
            if !read.batches.is_empty() || block_until(poll_fn(|context| self.poll_ready(context)), deadline).is_none()
            {
                return Ok(read);
            }
        }
    }

    /// Fails if records before the position were truncated. Otherwise returns whether there was a new truncation.
    pub(super) fn check_truncation(&mut self) -> Result<bool, ReadError> {
        let shared = self.log.shared();
        let cuts = shared.cuts();
        if cuts == self.cuts {
            return Ok(false);
        }
        if let Some(end) = shared.lowest_cut_since(self.cuts).filter(|end| *end < self.position) {
            let (log, earliest) = (shared.id.clone(), shared.bounds().start);
            return Err(ReadError::OutOfRange { log, requested: self.position, earliest, end: end.max(earliest) });
        }
        self.cuts = cuts;
        Ok(true)
    }

    /// Moves past a read that started when the log was readable up to `end`. `None` if it may have raced with a
    /// truncation and must be repeated.
    #[inline]
    fn advance(&mut self, end: Offset, read: ReadResponse) -> Result<Option<ReadBatches>, ReadError> {
        self.exhausted_at = None;
        if self.check_truncation()? {
            return Ok(None);
        }
        let read = read?;
        self.position = read.next;
        match read.batches.last() {
            Some(last) => self.addresses = last.addresses(),
            None => self.exhausted_at = Some(end),
        }
        Ok(Some(read))
    }

    fn options(&self, bytes: usize) -> ReadOptions {
        ReadOptions { bytes, past_durable: self.past_durable }
    }

    #[inline]
    fn high_watermark(&self) -> Option<Offset> {
        self.log.shared.replica.high_watermark().filter(|_| !self.past_durable)
    }

    #[inline]
    fn readable_end(&self) -> Offset {
        let bounds = self.log.shared.bounds();
        self.high_watermark().unwrap_or(if self.past_durable { bounds.written_end } else { bounds.end })
    }

    /// Whether a read would return neither batches nor an error, or has to wait for the log's drive.
    #[inline]
    fn is_idle(&self) -> bool {
        let shared = self.log.shared();
        let end = self.readable_end();
        let is_at_end = (end == self.position && shared.is_end_known())
            || (self.exhausted_at == Some(end) && self.high_watermark().is_some());
        let has_nothing = is_at_end && shared.cuts() == self.cuts && shared.bounds().start <= self.position;
        // Resuming the queue wakes its tailing readers.
        (has_nothing || (self.log.queue.is_suspended() && !self.log.queue.is_closed())) && shared.is_open()
    }

    /// Ready once a read may return batches or an error.
    #[inline]
    fn poll_ready(&mut self, context: &Context<'_>) -> Poll<()> {
        self.ready_or_register(|| Waiter::Task(context.waker().clone()))
    }

    #[inline]
    pub(super) fn ready_or_register(&mut self, waiter: impl FnOnce() -> Waiter) -> Poll<()> {
        let shared = &self.log.shared;
        shared.prefetch_for_read();
        let [page, batch] = self.addresses;
        let footprint = Footprint { task: 0, log: Arc::as_ptr(shared).addr(), page, batch };
        if !self.is_idle() {
            footprint.prefetch_batch();
            return Poll::Ready(());
        }
        let previous = self.registration.0.as_ref().map(|(_, key)| *key);
        let waiter = waiter();
        let footprint = Footprint { task: waiter.address(), ..footprint };
        let key = shared.waiters.register(previous, waiter, footprint);
        self.registration.0.get_or_insert_with(|| (shared.clone(), key)).1 = key;
        if self.is_idle() { Poll::Pending } else { Poll::Ready(()) }
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<ReadResponse> {
        loop {
            let read = if let Some(reading) = self.stream.reading.get_mut() {
                let (advanced, read) = ready!(reading.as_mut().poll(context));
                *self = advanced;
                Some(read?)
            } else {
                ready!(self.poll_ready(context));
                let end = self.readable_end();
                let Some(read) = self.log.read_cached(self.position, self.options(STREAM_READ_BYTES)) else {
                    self.start_reading();
                    continue;
                };
                self.advance(end, read)?
            };
            if let Some(read) = read.filter(|read| !read.batches.is_empty()) {
                return Poll::Ready(Ok(read));
            }
        }
    }

    fn start_reading(&mut self) {
        let mut copy = self.clone();
        self.stream.reading = Mutex::new(Some(Box::pin(async move {
            let read = copy.next_after_recovery(STREAM_READ_BYTES).await;
            (copy, read)
        })));
    }
}

/// A read that [`Follower::read_ahead`] has started.
struct ReadAhead {
    position: Offset,
    /// The log's readable end at that time.
    end: Offset,
    reading: Reading,
}

/// Removes its follower's waker, which an idle log would otherwise keep.
#[derive(Debug)]
struct Registration(Option<(Arc<SharedLog>, WaiterKey)>);

impl Clone for Registration {
    fn clone(&self) -> Registration {
        Registration(None)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        drop(self.0.take().and_then(|(shared, key)| shared.waiters.remove(key)));
    }
}

#[derive(Default)]
struct StreamState {
    /// A copy of the follower, reading. The mutex only keeps `Follower` `Sync`.
    reading: Mutex<Option<BoxFuture<'static, (Follower, ReadResponse)>>>,
    has_failed: bool,
    ahead: Option<Box<ReadAhead>>,
}

impl Clone for StreamState {
    fn clone(&self) -> StreamState {
        StreamState::default()
    }
}

impl std::fmt::Debug for StreamState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("..")
    }
}

impl Stream for Follower {
    type Item = ReadResponse;

    fn poll_next(mut self: std::pin::Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<ReadResponse>> {
        if self.stream.has_failed {
            return Poll::Ready(None);
        }
        let read = ready!(self.poll_read(context));
        self.stream.has_failed = read.is_err();
        Poll::Ready(Some(read))
    }
}
