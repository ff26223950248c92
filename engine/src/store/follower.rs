//! Tails a log. Recent records come from the tail cache, without involving a store thread.

use super::log::{Log, ReadOptions};
use crate::error::ReadError;
use crate::id::Offset;
use crate::shard::protocol::{ReadAnswer, ReadBatches};
use event_listener::{EventListener, Listener};
use futures_util::Stream;
use futures_util::future::BoxFuture;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

/// A cursor that reads a log in order and waits at its end. Works on any thread and async runtime, and is cancel-safe.
///
/// As a [`Stream`] it yields reads of up to 1 MiB, and ends after an error until the next [`Follower::seek`].
///
/// ```
/// # use strandline::{Config, Offset, RangeNumber, Record, Store, Topic};
/// # let directory = tempfile::tempdir()?;
/// # let config = Config { segment_bytes: 4 << 20, spare_files_min: 0, ..Config::new(directory.path().join("store")) };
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
    stream: StreamState,
}

impl Follower {
    pub(super) fn new(log: Log, position: Offset) -> Follower {
        Follower { cuts: log.shared().cuts(), log, position, past_durable: false, stream: StreamState::default() }
    }

    /// Sets whether to read written records that are not yet durable, which a power failure may lose.
    #[must_use]
    pub fn past_durable(self, past_durable: bool) -> Follower {
        Follower { past_durable, stream: StreamState::default(), ..self }
    }

    /// The next offset to read.
    #[must_use]
    pub fn position(&self) -> Offset {
        self.position
    }

    /// Moves to `offset`, accepting any truncation so far.
    pub fn seek(&mut self, offset: Offset) {
        (self.position, self.cuts) = (offset, self.log.shared().cuts());
        self.stream = StreamState::default();
    }

    /// Waits for the next batches and returns about `bytes` of them, at least one.
    ///
    /// # Errors
    /// The position does not move on an error; use [`Follower::seek`] to skip [`ReadError::Corrupt`] data. If the log
    /// was truncated below the position, even if it has grown back, the error is [`ReadError::OutOfRange`] with the
    /// truncation point as its `end`.
    pub async fn next(&mut self, bytes: usize) -> ReadAnswer {
        loop {
            let end = self.readable_end();
            let read = self.log.read_when_room(self.position, self.options(bytes)).await;
            let Some(read) = self.validate(read)? else { continue };
            if !read.batches.is_empty() {
                return Ok(self.moved_on(read));
            }
            self.position = read.next; // Behind offsets of which nothing is left.
            while let Some(moved) = self.listen_if_nothing_new(end) {
                moved.await;
            }
        }
    }

    /// Like [`Follower::next`], but returns no batches at the end of the log instead of waiting there.
    ///
    /// # Errors
    /// As [`Follower::next`].
    pub async fn next_available(&mut self, bytes: usize) -> ReadAnswer {
        loop {
            let read = self.log.read_when_room(self.position, self.options(bytes)).await;
            if let Some(read) = self.validate(read)? {
                return Ok(self.moved_on(read));
            }
        }
    }

    /// Blocking form of [`Follower::next`]. Returns no batches if `timeout` passes first.
    ///
    /// # Errors
    /// As [`Follower::next`].
    pub fn next_blocking(&mut self, bytes: usize, timeout: Option<Duration>) -> ReadAnswer {
        // A time that is too far away to be told is none.
        let deadline = timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        loop {
            let end = self.readable_end();
            let read = crate::pending::block_on(self.log.read_when_room(self.position, self.options(bytes)));
            let Some(read) = self.validate(read)? else { continue };
            if !read.batches.is_empty() {
                return Ok(self.moved_on(read));
            }
            self.position = read.next;
            while let Some(moved) = self.listen_if_nothing_new(end) {
                match deadline {
                    None => moved.wait(),
                    Some(deadline) if moved.wait_deadline(deadline).is_none() => return Ok(read),
                    Some(_) => {}
                }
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

    /// `None` if the read may have raced with a truncation and must be repeated.
    fn validate(&mut self, read: ReadAnswer) -> Result<Option<ReadBatches>, ReadError> {
        if self.check_truncation()? { Ok(None) } else { read.map(Some) }
    }

    fn options(&self, bytes: usize) -> ReadOptions {
        ReadOptions { bytes, past_durable: self.past_durable }
    }

    fn moved_on(&mut self, read: ReadBatches) -> ReadBatches {
        self.position = read.next;
        self.stream = StreamState::default();
        read
    }

    pub(super) fn readable_end(&self) -> Offset {
        let bounds = self.log.bounds();
        if self.past_durable { bounds.written_end } else { self.log.high_watermark().unwrap_or(bounds.end) }
    }

    /// The next change, unless there was one since an empty read that started when the log was readable up to `end`.
    fn listen_if_nothing_new(&self, end: Offset) -> Option<EventListener> {
        let (shared, moved) = (self.log.shared(), self.log.shared().listen()); // First, so that no change is missed.
        // A high watermark may be inside the next batch, or below the position.
        let is_at_end = end == self.position || (!self.past_durable && self.log.high_watermark().is_some());
        let is_in_range = shared.is_open() && shared.cuts() == self.cuts && self.log.earliest() <= self.position;
        (is_in_range && is_at_end && self.readable_end() == end).then_some(moved)
    }
}

#[derive(Default)]
struct StreamState {
    /// A copy of the follower, reading. The mutex only keeps `Follower` `Sync`.
    reading: Mutex<Option<BoxFuture<'static, (Follower, ReadAnswer)>>>,
    has_failed: bool,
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
    type Item = ReadAnswer;

    fn poll_next(mut self: std::pin::Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<ReadAnswer>> {
        if self.stream.has_failed {
            return Poll::Ready(None);
        }
        let mut copy = self.clone();
        let reading = self.stream.reading.get_mut().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(|| {
            Box::pin(async move {
                let read = copy.next(1 << 20).await;
                (copy, read)
            })
        });
        let (advanced, read) = ready!(reading.as_mut().poll(context));
        *self = advanced;
        self.stream.has_failed = read.is_err();
        Poll::Ready(Some(read))
    }
}
