//! Reads records one at a time, without copying them.

use crate::{Log, Result};
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use std::collections::VecDeque;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};
use strandline::format::record;
use strandline::{Follower, Header, Offset, ReadError, StoredBatch};

const READ_BYTES: usize = 1 << 20;

/// A record that was read. It keeps its read's buffer alive, so copy what you keep for long.
#[derive(Clone, Debug)]
pub struct Entry {
    batch: StoredBatch,
    offset: u64,
    timestamp_ms: Option<i64>,
    key: Option<Range<usize>>,
    value: Option<Range<usize>>,
    /// Where the record starts in the unpacked payload.
    start: usize,
}

impl Entry {
    /// Its offset in the log.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Its key, if it has one.
    #[must_use]
    pub fn key(&self) -> Option<&[u8]> {
        self.batch.unpacked().ok()?.get(self.key.clone()?)
    }

    /// Its value, or `None` for a tombstone.
    #[must_use]
    pub fn value(&self) -> Option<&[u8]> {
        self.batch.unpacked().ok()?.get(self.value.clone()?)
    }

    /// The producer's timestamp, or else the append time, in Unix milliseconds.
    #[must_use]
    pub fn timestamp_ms(&self) -> i64 {
        self.timestamp_ms.unwrap_or(self.batch.store_time_ms() as i64)
    }

    /// Its headers, in order.
    pub fn headers(&self) -> impl Iterator<Item = Header<'_>> {
        let from_here = self.batch.unpacked().map(|payload| &payload[self.start..]);
        let record = from_here
            .and_then(|bytes| record::Records::new(bytes, self.batch.first(), self.batch.end(), 1).next().transpose());
        record.ok().flatten().expect("the record was decoded before").headers()
    }
}

struct Cursor {
    _log: Log,
    follower: Follower,
    from: u64,
    end: Option<u64>,
    batches: std::vec::IntoIter<StoredBatch>,
    entries: VecDeque<Entry>,
}

impl Cursor {
    async fn next(&mut self) -> Result<Option<Entry>> {
        loop {
            if let Some(entry) = self.entries.pop_front() {
                return Ok(Some(entry).filter(|entry| self.end.is_none_or(|end| entry.offset < end)));
            }
            if let Some(batch) = self.batches.next() {
                self.decode(&batch)?;
                continue;
            }
            let position = self.follower.position();
            let read = match self.end {
                Some(end) if position.0 == end => return Ok(None),
                Some(_) => self.follower.next_available(READ_BYTES).await,
                None => Follower::next(&mut self.follower, READ_BYTES).await,
            };
            let read = match read {
                Err(ReadError::Closed) if self.end.is_none() => return Ok(None),
                read => read?,
            };
            if read.next == position {
                return Ok(None);
            }
            self.batches = read.batches.into_iter();
        }
    }

    fn decode(&mut self, batch: &StoredBatch) -> Result<()> {
        let payload = batch.unpacked()?;
        let (base, mut records) = (payload.as_ptr().addr(), batch.records());
        let range = |part: &[u8]| part.as_ptr().addr() - base..part.as_ptr_range().end.addr() - base;
        loop {
            let start = payload.len() - records.left();
            let Some(record) = records.next().transpose()? else { return Ok(()) };
            let (offset, timestamp_ms, key, value) =
                (record.offset.0, record.timestamp_ms, record.key.map(range), record.value.map(range));
            self.entries.extend((offset >= self.from).then(|| Entry {
                batch: batch.clone(),
                offset,
                timestamp_ms,
                key,
                value,
                start,
            }));
        }
    }
}

/// A [`Stream`] of records. It waits out overload, and ends after any other error, such as when retention overtakes it.
#[must_use]
pub struct Follow(BoxStream<'static, Result<Entry>>);

impl Follow {
    pub(crate) fn new(log: &Log, from: u64, end: Option<u64>) -> Follow {
        let (follower, batches, entries) = (log.inner.follower(Offset(from)), Vec::new().into_iter(), VecDeque::new());
        let cursor = Box::new(Cursor { _log: log.clone(), follower, from, end, batches, entries });
        Follow(
            stream::try_unfold(cursor, |mut cursor| async { Ok(cursor.next().await?.map(|entry| (entry, cursor))) })
                .boxed(),
        )
    }

    /// The next record, without importing a `StreamExt`. Cancel-safe.
    pub async fn next(&mut self) -> Option<Result<Entry>> {
        self.0.next().await
    }

    /// The same records as a blocking iterator.
    pub fn blocking(self) -> Records {
        Records(self)
    }
}

impl Stream for Follow {
    type Item = Result<Entry>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Entry>>> {
        self.0.poll_next_unpin(context)
    }
}

impl std::fmt::Debug for Follow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Follow")
    }
}

/// A blocking iterator over records. It ends after an error.
#[derive(Debug)]
#[must_use]
pub struct Records(pub(crate) Follow);

impl Iterator for Records {
    type Item = Result<Entry>;

    fn next(&mut self) -> Option<Result<Entry>> {
        strandline::pending::block_on(self.0.next())
    }
}
