//! Read responses. Payload verification and decompression run on the receiver's thread, to keep them off the shard.

use crate::batch::StoredBatch;
use crate::encryption::{Decryptor, NotDecrypted};
use crate::error::ReadError;
use crate::id::{Offset, SegmentId, Seq};
use crate::log::SharedLog;
use crate::segment::cache::Extent;
use crate::segment::time::Time;
use std::sync::Arc;
use strandline_disk::cooperate::{yield_if_due, yielding};

/// Verifying this much takes a few microseconds.
const BYTES_PER_CHECK: usize = 64 << 10;

/// Whole batches, as they were appended.
#[derive(Debug, Default)]
pub struct ReadBatches {
    /// The batches, starting with the requested offset or the next that survived compaction. Empty at the log's end.
    pub batches: Vec<StoredBatch>,
    /// The offset to read next.
    pub next: Offset,
}

impl ReadBatches {
    /// Drops the batches beyond `bytes` of [decoded size](StoredBatch::decoded_bytes), but never the first, and moves `next`
    /// back to them. A read limits only stored bytes, so call this before decompressing all of it at once.
    pub fn limit_decoded(&mut self, bytes: usize) {
        let mut total = 0;
        let fitting = self.batches.iter().take_while(|batch| {
            total += batch.decoded_bytes();
            total <= bytes
        });
        let count = fitting.count().max(1);
        if count < self.batches.len() {
            self.next = self.batches[count - 1].end();
            self.batches.truncate(count);
        }
    }

    pub(crate) fn cut(&mut self, offset: Offset, limit: Offset) {
        let count = self.batches.partition_point(|batch| batch.end() <= limit);
        self.next = self.batches.get(count).map_or(self.next, StoredBatch::first).min(limit).max(offset);
        self.batches.truncate(count);
    }
}

/// The result of a read.
pub type ReadResponse = Result<ReadBatches, ReadError>;

/// Batches with verified headers. Their payloads must be verified before they are exposed.
#[derive(Debug)]
pub struct Unverified {
    read: ReadBatches,
    /// The source segment and requested offset; `None` if the batches never left memory.
    from: Option<(SegmentId, Offset)>,
    /// The cached bytes that they came from.
    extents: Vec<Arc<Extent>>,
    /// Whether commits were running, to which verification should leave the CPU.
    is_paced: bool,
    /// Only in a store that has keys.
    keys: Option<Box<(Decryptor, Arc<SharedLog>)>>,
}

pub(crate) type RawResponse = Result<Unverified, ReadError>;

impl Unverified {
    #[must_use]
    pub(crate) fn new(
        batches: Vec<StoredBatch>,
        (segment, offset): (SegmentId, Offset),
        extents: Vec<Arc<Extent>>,
        is_paced: bool,
    ) -> Unverified {
        Unverified { from: Some((segment, offset)), extents, is_paced, ..Unverified::good(batches, offset) }
    }

    /// Advances the next offset over a trailing compaction gap.
    #[must_use]
    pub(crate) fn up_to(mut self, next: Offset) -> Unverified {
        self.read.next = self.read.next.max(next);
        self
    }

    /// Drops the batches that end after `limit` from a read at `offset`.
    #[must_use]
    pub(crate) fn below(mut self, offset: Offset, limit: Offset) -> Unverified {
        self.read.cut(offset, limit);
        self
    }

    /// Whether the read found only a compaction gap.
    #[must_use]
    pub(crate) fn is_gap(&self, offset: Offset) -> bool {
        self.read.batches.is_empty() && self.read.next > offset
    }

    /// Batches that never left memory.
    #[must_use]
    pub(crate) fn good(batches: Vec<StoredBatch>, offset: Offset) -> Unverified {
        let next = batches.last().map_or(offset, StoredBatch::end);
        Unverified { read: ReadBatches { batches, next }, from: None, extents: Vec::new(), is_paced: false, keys: None }
    }

    #[must_use]
    pub(crate) fn with_keys(self, keys: Decryptor, log: Arc<SharedLog>) -> Unverified {
        Unverified { keys: Some(Box::new((keys, log))), ..self }
    }

    /// The next offset, assuming that all payloads are valid.
    #[must_use]
    pub(crate) fn next(&self) -> Offset {
        self.read.next
    }

    /// For headers only: the payloads are unverified.
    #[must_use]
    pub(crate) fn batches(&self) -> &[StoredBatch] {
        &self.read.batches
    }

    /// Keeps only the batch at `index`.
    #[must_use]
    pub(crate) fn only(mut self, index: usize) -> Unverified {
        self.read.batches.truncate(index + 1);
        self.read.batches.drain(..index.min(self.read.batches.len()));
        let first = self.read.batches.first().map_or(self.read.next, StoredBatch::first);
        let from = self.from.map(|(segment, _)| (segment, first));
        Unverified { from, extents: self.extents, ..Unverified::good(self.read.batches, first) }
    }
}

impl From<ReadBatches> for Unverified {
    fn from(read: ReadBatches) -> Unverified {
        Unverified { read, ..Unverified::good(Vec::new(), Offset(0)) }
    }
}

/// Verifies payloads and returns the batches before the first corrupt one.
///
/// # Errors
/// The read's error, or [`ReadError::Corrupt`] if the first batch is corrupt.
pub fn verified(reply: RawResponse) -> ReadResponse {
    let Unverified { mut read, from, extents, is_paced, .. } = reply?;
    let Some((segment, offset)) = from else { return Ok(read) };
    let may_yield = is_paced && crate::pending::is_blocking();
    let Some(index) = yielding(may_yield, || first_corrupt(&read.batches)) else { return Ok(read) };
    extents.iter().for_each(|extent| extent.distrust());
    let bad = read.batches.split_off(index);
    match (read.batches.last(), bad.first()) {
        (None, Some(bad)) => Err(ReadError::Corrupt {
            segment,
            position: bad.position(),
            from: offset,
            to: bad.end(),
            reason: "payload checksum mismatch".to_owned(),
        }),
        (last, _) => {
            read.next = last.map_or(offset, StoredBatch::end);
            Ok(read)
        }
    }
}

fn first_corrupt(batches: &[StoredBatch]) -> Option<usize> {
    let mut bytes = 0;
    batches.iter().position(|batch| {
        bytes += batch.header().total_length();
        if bytes >= BYTES_PER_CHECK {
            bytes = 0;
            yield_if_due();
        }
        !batch.verifies()
    })
}

/// Verifies and decrypts payloads, and returns the batches before the first that fails.
///
/// # Errors
/// As [`verified`], or the first batch's key is missing.
pub(crate) fn decrypted(reply: RawResponse) -> ReadResponse {
    let mut unverified = reply?;
    if !unverified.batches().iter().any(|batch| batch.header().is_encrypted()) {
        return verified(Ok(unverified));
    }
    let (keys, source) = (unverified.keys.take(), unverified.from.clone().map(|(segment, _)| segment));
    let log = keys.as_ref().map(|keys| keys.1.clone());
    let (mut keys, segment) = match (keys.map(|keys| *keys), source) {
        (Some((keys, log)), source) => (keys, source.unwrap_or(SegmentId { log: log.id.clone(), seq: Seq::default() })),
        (None, Some(segment)) => (Decryptor::new(&Arc::default(), &segment.log.topic), segment),
        // A replica got its first key during the read.
        (None, None) => return Err(ReadError::Overloaded { outstanding: 0, limit: 0 }),
    };
    // A valid tag makes the checksum redundant.
    let is_all_encrypted = unverified.batches().iter().all(|batch| batch.header().is_encrypted());
    if is_all_encrypted && keys.open_all(&mut unverified.read.batches).is_ok() {
        return Ok(unverified.read);
    }
    let mut read = verified(Ok(unverified))?;
    let Err((index, why)) = keys.open_all(&mut read.batches) else { return Ok(read) };
    let bad = read.batches.split_off(index).swap_remove(0);
    match (read.batches.last(), why) {
        (Some(last), _) => Ok(ReadBatches { next: last.end(), ..read }),
        // The key was destroyed with its topic, after the batches were read.
        (None, NotDecrypted::NoKey(_)) if log.is_some_and(|log| !log.is_open()) && keys.has_destroyed_keys() => {
            Err(ReadError::Deleted { log: segment.log })
        }
        (None, NotDecrypted::NoKey(error)) => Err(ReadError::Key { segment, position: bad.position(), source: error }),
        (None, NotDecrypted::Forged) => {
            let reason = "authentication failed: the batch was tampered with".to_owned();
            Err(ReadError::Corrupt { segment, position: bad.position(), from: bad.first(), to: bad.end(), reason })
        }
    }
}

/// The result of a lookup by time.
#[derive(Debug)]
pub enum SeekMatch {
    At(Offset),
    /// The first record of this batch at or after `from` with a client timestamp of at least `time_ms`.
    Within {
        read: Unverified,
        time_ms: i64,
        from: Offset,
    },
}

impl SeekMatch {
    /// The match in a verified, unencrypted batch that reaches `time`.
    pub(crate) fn in_batch(batch: StoredBatch, time: Time) -> SeekMatch {
        let from = batch.first();
        match time {
            Time::Client(time_ms) if !batch.is_foreign() => {
                SeekMatch::Within { read: Unverified::good(vec![batch], from), time_ms, from }
            }
            Time::Client(_) | Time::Store(_) => SeekMatch::At(from),
        }
    }
}

pub(crate) type SeekResponse = Result<SeekMatch, ReadError>;

/// Resolves a lookup to an offset, verifying and decoding the batch if needed.
///
/// # Errors
/// The lookup's error.
pub(crate) fn offset_of(reply: SeekResponse) -> Result<Offset, ReadError> {
    let (read, time_ms, from) = match reply? {
        SeekMatch::At(offset) => return Ok(offset),
        SeekMatch::Within { read, time_ms, from } => (decrypted(Ok(read))?, time_ms, from),
    };
    let Some(batch) = read.batches.first() else { return Ok(from) };
    let mut records = batch.records().map_while(Result::ok).filter(|record| record.offset >= from);
    let found = records.find(|record| record.timestamp_ms >= Some(time_ms));
    // An application-supplied header may overstate its timestamps. Fall back to the batch's start.
    Ok(found.map_or(batch.first().max(from), |record| record.offset))
}
