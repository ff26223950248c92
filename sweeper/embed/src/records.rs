//! Reads records one at a time, without copying them.

use crate::cursors::{Cursor, Read};

use crate::{Entries, Entry, Log, Result, Strandline};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use strandline::pending::block_on;
use strandline::{Follower, Offset, ReadBatches, ReadError, StoredBatch};

pub(crate) const READ_BYTES: usize = 1 << 20;
/// A scan's reads aim at this many batches. The caller then works on one read while the shard parses the next, and both
/// stay in the CPU's cache.
const SCAN_BATCHES: usize = 512;
const SCAN_BYTES_MIN: usize = 128 << 10;

enum Source {
    Tail(Follower),
    /// Each read comes with the log's count of truncations at that time.
    Scan(BoxStream<'static, std::result::Result<(ReadBatches, u64), ReadError>>),
    /// A scan of a leader, whose end is not known yet, or a stream that fails at once.
    Unreadable(BoxFuture<'static, Result<()>>),
    Ended,
}

/// The size of the read that follows these batches.
fn next_scan_bytes(batches: &[StoredBatch]) -> usize {
    let bytes: usize = batches.iter().map(|batch| batch.header().total_length()).sum();
    (bytes / batches.len().max(1)).saturating_mul(SCAN_BATCHES).clamp(SCAN_BYTES_MIN, READ_BYTES)
}

/// Reads up to `end` without waiting for records.
fn scan(follower: Follower, end: u64) -> Source {
    let from = follower.position();
    let was_available = follower.log().is_available();
    let is_end_known = follower.log().is_end_known();
    let step = move |(mut follower, bytes): (Follower, usize)| async move {
        let position = follower.position();
        // The end of a log whose drive was offline may be outdated.
        if !was_available {
            return Err(ReadError::ShardGone);
        }
        // A start past the end is an error, which the first read reports.
        if position.0 == end || (position.0 > end && position > from) {
            if !is_end_known {
                // The read reports why, unless the log has recovered meanwhile.
                return follower.next_available(1).await.and(Err(ReadError::ShardGone));
            }
            return Ok(None);
        }
        let read = follower.next_available(bytes).await?;
        let bytes = next_scan_bytes(&read.batches);
        if read.next.0 < end {
            follower.read_ahead(bytes);
        }
        Ok((read.next != position).then(|| ((read, follower.cuts()), (follower, bytes))))
    };
    Source::Scan(stream::try_unfold((follower, SCAN_BYTES_MIN), step).boxed())
}

/// A [`Stream`] of records. It waits out overload, and ends after any other error, such as when retention overtakes it
/// or a truncation removes what it has read.
#[must_use]
pub struct Follow {
    source: Source,
    offsets: Range<u64>,
    batches: std::vec::IntoIter<StoredBatch>,
    entries: Option<Entries>,
    log: strandline::Log,
    last: Read,
    /// Keeps the cursor registered and the store open, until the stream ends.
    open: Option<(Cursor, Option<Strandline>)>,
}

impl Follow {
    /// Reads to the log's current end.
    pub(crate) fn scan(log: &Log, from: u64) -> Follow {
        let mut scan = Follow::new(log, from, Some(log.offsets().end));
        if let Some(readable) = log.begin_read().transpose() {
            let log = log.clone();
            scan.source = Source::Unreadable(Box::pin(async move { log.finish_read(readable?).await }));
        }
        scan
    }

    pub(crate) fn new(log: &Log, from: u64, end: Option<u64>) -> Follow {
        let follower = log.inner.follower(Offset(from));
        let source = match end {
            Some(end) => scan(follower, end),
            None => match log.check_copy() {
                Ok(()) => Source::Tail(follower),
                Err(error) => Source::Unreadable(Box::pin(async { Err(error) })),
            },
        };
        let offsets = from..end.unwrap_or(u64::MAX);
        let open = Some((log.cursors.add(), log._store.clone()));
        let log = log.inner.clone();
        Follow { source, offsets, batches: Default::default(), entries: None, log, last: Read::default(), open }
    }

    /// The next record, without importing a `StreamExt`. Cancel-safe.
    #[inline]
    pub async fn next(&mut self) -> Option<Result<Entry>> {
        StreamExt::next(self).await
    }

    /// The rest of the current batch, or the next one. It is never empty. Cancel-safe.
    pub async fn next_batch(&mut self) -> Option<Result<Entries>> {
        poll_fn(|context| self.poll_fill(context)).await.map(|()| self.entries.take()).transpose()
    }

    #[inline]
    fn is_drained(&self) -> bool {
        self.entries.as_ref().is_none_or(|entries| entries.len() == 0)
    }

    /// Whether a record can be returned without further checks.
    #[inline]
    fn has_next(&self) -> bool {
        !self.is_drained() && self.log.cuts() == self.last.cuts
    }

    #[inline]
    fn take_next(&mut self) -> Option<Result<Entry>> {
        self.entries.as_mut()?.next().map(Ok)
    }

    /// The blocking form of `poll_fill`. It enters `block_on` only to read, since that costs as much as decoding a small
    /// batch.
    fn fill_blocking(&mut self) -> Result<()> {
        self.decode_buffered().inspect_err(|_| self.end())?;
        if self.has_next() { Ok(()) } else { block_on(poll_fn(|context| self.poll_fill(context))) }
    }

    /// Leaves at least one record in `entries`, unless the stream ends.
    fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        let result = ready!(self.poll_decode(context)).and_then(|()| self.check_truncation());
        if self.entries.is_none() {
            self.end();
        }
        Poll::Ready(result)
    }

    fn end(&mut self) {
        self.source = Source::Ended;
        self.batches = Default::default();
        self.open = None;
    }

    /// Fails if the next record was truncated after it was read.
    fn check_truncation(&mut self) -> Result<()> {
        let next = self.entries.as_ref().and_then(Entries::next_offset);
        let Some((next, cut)) = next.zip(self.last.cut(&self.log)).filter(|(next, cut)| cut <= next) else {
            return Ok(());
        };
        self.entries = None;
        let (log, earliest) = (self.log.id().clone(), self.log.earliest());
        Err(ReadError::OutOfRange { log, requested: Offset(next), earliest, end: Offset(cut).max(earliest) }.into())
    }

    /// Leaves at least one record in `entries`, or none and no batches.
    #[inline]
    fn decode_buffered(&mut self) -> Result<()> {
        while self.is_drained() {
            // A stream that waits holds no buffer.
            self.entries = None;
            let Some(batch) = self.batches.next().filter(|batch| batch.first().0 < self.offsets.end) else {
                self.batches = Default::default();
                break;
            };
            self.entries = Some(Entries::decode(batch, &self.offsets)?);
        }
        Ok(())
    }

    #[inline]
    fn poll_decode(&mut self, context: &mut Context<'_>) -> Poll<Result<()>> {
        loop {
            self.decode_buffered()?;
            if self.entries.is_some() {
                break;
            }
            let read = match &mut self.source {
                Source::Tail(follower) => {
                    let read = ready!(follower.poll_next_unpin(context))
                        .filter(|read| !matches!(read, Err(ReadError::Closed)));
                    read.map(|read| Ok((read?, follower.cuts())))
                }
                Source::Scan(reads) => ready!(reads.poll_next_unpin(context)),
                Source::Unreadable(readable) => {
                    ready!(readable.as_mut().poll(context))?;
                    self.offsets.end = self.log.high_watermark().unwrap_or(self.log.latest()).0;
                    self.source = scan(self.log.follower(Offset(self.offsets.start)), self.offsets.end);
                    continue;
                }
                Source::Ended => None,
            };
            let Some(read) = read else { break };
            let (read, cuts) = read?;
            self.last = Read { cuts, end: read.next.0 };
            if let Some((cursor, _)) = &self.open {
                cursor.set(&self.log, self.offsets.start, self.last);
            }
            self.batches = read.batches.into_iter();
        }
        Poll::Ready(Ok(()))
    }

    /// The same records as a blocking iterator.
    pub fn blocking(self) -> Records {
        Records(self)
    }
}

impl Stream for Follow {
    type Item = Result<Entry>;

    #[inline]
    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Entry>>> {
        if !self.has_next() {
            ready!(self.poll_fill(context))?;
        }
        Poll::Ready(self.take_next())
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

    #[inline]
    fn next(&mut self) -> Option<Result<Entry>> {
        // Only `take_next` returns a record. One from a call that is not inlined would force all through memory.
        if !self.0.has_next()
            && let Err(error) = self.0.fill_blocking()
        {
            return Some(Err(error));
        }
        self.0.take_next()
    }
}
