//! Scans a segment in one pass: finds its batches, its end, corruption below the end and torn writes past it.
//!
//! An invalid batch at offset 120 is corrupt if anything proves that this offset had been durable: a known end, or a
//! later batch within the look-ahead whose `durable_to` exceeds 120. Otherwise nothing from there on was acknowledged,
//! and it is a torn write. The scan continues past such a batch, and rolls back if it finds no proof.
#![cfg_attr(not(test), deny(clippy::arithmetic_side_effects))]

use super::active::batch_limit;
use super::chain::Chain;
use super::index::SegmentIndex;
use super::reader::SegmentReader;
use super::source::SegmentSource;
use super::stream::ByteStream;
use super::tail::Tail;
use crate::format::batch::{BatchHeader, HEADER_BYTES};
use crate::format::index::IndexEntry;
use crate::format::scan::StopReason;
use crate::format::segment::DATA_START;
use crate::id::{Cut, Offset, Uid};
use std::collections::VecDeque;
use strandline_disk::{BLOCK, Disk, DiskError, Position};

/// What is known of a segment before its scan.
#[derive(Clone, Copy, Debug)]
pub struct Expected {
    pub uid: Uid,
    pub base: Offset,
    /// Its end, if something else proves it.
    pub end: Option<Offset>,
    pub size: u64,
    /// How far past its end to look, in bytes: the most that may have been in flight.
    pub look_ahead: u64,
    /// The log's last truncation.
    pub cut: Option<Cut>,
}

/// A corrupt range before a segment's end. It is left unchanged on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// Where it starts.
    pub position: Position,
    /// Where valid data resumes.
    pub until: Position,
    /// The first offset that cannot be read.
    pub from: Offset,
    /// The first offset after it.
    pub to: Offset,
    /// The check that failed.
    pub reason: String,
}

/// Bytes past the end, which were never acknowledged as durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Torn {
    pub end: Position,
    /// The number of valid batches among them.
    pub batches: usize,
}

#[derive(Debug)]
pub struct Scanned {
    pub index: SegmentIndex,
    /// The valid batches from `start` on, without durable markers.
    pub batches: u64,
    /// Where the scan began. Everything before that is durable.
    pub start: Position,
    /// The position after the last batch.
    pub end: Position,
    pub end_offset: Offset,
    /// The largest `durable_to`.
    pub durable_to: Offset,
    pub damage: Vec<Damage>,
    pub torn: Option<Torn>,
    /// The end of the last truncated batch that is still in the file, however far past the end.
    pub truncated_to: Option<Position>,
    pub tail: Tail,
}

/// Scans a whole segment.
pub async fn scan<D: Disk>(source: SegmentSource<D>, expected: &Expected) -> Result<Scanned, DiskError> {
    Scanner::new(source, expected, SegmentIndex::default()).run().await
}

/// The state at an invalid batch, to return to unless it proves to be corruption.
struct Rollback {
    chain: Chain,
    last: Option<IndexEntry>,
    damage: usize,
    valid: usize,
}

pub(crate) struct Scanner<D> {
    pub reader: SegmentReader<D>,
    expected: Expected,
    /// No batch ends after it.
    data_limit: Position,
    start: Position,
    chain: Chain,
    index: SegmentIndex,
    /// The batch that a checkpointed index ends with, until it has been verified.
    checkpoint: Option<IndexEntry>,
    /// Why the chain broke, while searching for its continuation.
    broken: Option<StopReason>,
    damage: Vec<Damage>,
    unproven: VecDeque<Rollback>,
    /// The valid batches so far, and the end of the last valid header's batch.
    valid: usize,
    seen_end: Position,
    tail: Option<Tail>,
}

impl<D: Disk> Scanner<D> {
    /// Starts at the last batch of `index`, or at the beginning if there is none or it does not verify.
    pub(crate) fn new(source: SegmentSource<D>, expected: &Expected, index: SegmentIndex) -> Self {
        let (checkpoint, mut chain) = (index.last(), Chain::new(expected));
        if let Some(last) = checkpoint {
            (chain.position, chain.next) = (last.position, last.first_offset);
        }
        let data_limit = match expected.end {
            // It may have been shrunk, leaving space for its own index only.
            Some(_) => Position(expected.size.saturating_sub(BLOCK as u64)),
            None => batch_limit(expected.size).plus(HEADER_BYTES).block_ceiling(BLOCK),
        };
        let (start, valid, (broken, damage, unproven, tail)) = (chain.position, 0, Default::default());
        let (reader, expected) = (SegmentReader::new(source, expected.uid, start..Position(expected.size)), *expected);
        let seen_end = start;
        Scanner {
            reader,
            expected,
            data_limit,
            start,
            chain,
            index,
            checkpoint,
            broken,
            damage,
            unproven,
            valid,
            seen_end,
            tail,
        }
    }

    /// Avoids reading far past the end of the data, if that is known.
    #[must_use]
    pub(crate) fn ending_at(mut self, end: Option<Position>) -> Self {
        end.into_iter().for_each(|end| self.reader.stream.expect_end(end.plus(HEADER_BYTES)));
        self
    }

    /// Reads the header block, with the same request as the first batches if the scan starts there.
    pub(crate) async fn first_block(&mut self) -> Result<Vec<u8>, DiskError> {
        let stream = &mut self.reader.stream;
        let mut own = ByteStream::new(stream.source().clone(), DATA_START);
        let stream = if self.checkpoint.is_some() { &mut own } else { stream };
        Ok(stream.slice(Position(0)..DATA_START).await?.to_vec())
    }

    pub(crate) async fn run(mut self) -> Result<Scanned, DiskError> {
        while self.step().await? {}
        self.finish().await
    }

    /// Scans until it has read another extent. Returns whether more remains.
    pub(crate) async fn step(&mut self) -> Result<bool, DiskError> {
        let bytes_read = self.reader.stream.bytes_read();
        while self.reader.stream.bytes_read() == bytes_read {
            let limit = self
                .unproven
                .front()
                .map_or(Position(self.expected.size), |first| self.window_end(first.chain.position));
            match self.broken {
                None if self.unproven.is_empty() || self.reader.position() < limit => self.follow().await?,
                Some(why) if self.reader.position() < limit => self.search(why, limit).await?,
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Takes the batch at the end of the chain.
    async fn follow(&mut self) -> Result<(), DiskError> {
        let header = match self.reader.header().await? {
            Ok(header) => self.reader.verify(&header).await?.map(|()| header),
            Err(why) => Err(why.into()),
        };
        let checkpoint = self.checkpoint.take();
        let is_next = |header: &BatchHeader| {
            header.first == self.chain.next
                && self.admits(header)
                && checkpoint.is_none_or(|entry| entry.store_time_ms == header.store_time_ms && !header.is_mark())
        };
        let header = match header {
            Ok(header) if !is_next(&header) => Err(StopReason::Refused(header)),
            other => other,
        };
        match header {
            Ok(header) => self.accept(&header, true),
            Err(_) if checkpoint.is_some() => {
                (self.chain, self.start, self.seen_end) = (Chain::new(&self.expected), DATA_START, DATA_START);
                self.index = SegmentIndex::new(self.index.entries_max());
                self.reader.seek(DATA_START);
            }
            Err(why) => self.note_break(why),
        }
        Ok(())
    }

    fn note_break(&mut self, why: StopReason) {
        let at = self.chain.position;
        self.broken = Some(why);
        if let StopReason::PayloadChecksum(header) = why {
            self.skip_invalid(&header, self.window_end(at));
        }
        if self.chain.known_end().is_some() {
            return;
        }
        if self.unproven.is_empty() {
            let block = self.reader.stream.buffered(at.block_floor(BLOCK)..at);
            self.tail = (block.len() as u64 == at.since(at.block_floor(BLOCK))).then(|| Tail::from_block(at, block));
            self.reader.stream.expect_end(self.window_end(at));
        }
        let (chain, last, damage, valid) = (self.chain, self.index.last(), self.damage.len(), self.valid);
        self.unproven.push_back(Rollback { chain, last, damage, valid });
    }

    /// Looks for a valid batch after a break.
    async fn search(&mut self, why: StopReason, limit: Position) -> Result<(), DiskError> {
        let Some(header) = self.reader.search_step(limit).await? else { return Ok(()) };
        let at = self.reader.position();
        if self.reader.verify(&header).await?.is_err() {
            self.skip_invalid(&header, limit);
            return Ok(());
        }
        let resumes = self.admits(&header) && !self.chain.is_complete();
        if resumes {
            self.note_damage(at, header.first, why.to_string());
            self.broken = None;
        }
        self.accept(&header, resumes);
        Ok(())
    }

    fn skip_invalid(&mut self, header: &BatchHeader, limit: Position) {
        self.reader.skip(header);
        self.seen_end = self.reader.position().min(limit).min(self.reader.stream.end());
    }

    fn admits(&self, header: &BatchHeader) -> bool {
        self.chain.admits(header) && self.reader.position().plus(header.total_length()) <= self.data_limit
    }

    /// Moves past a valid batch.
    #[inline]
    fn accept(&mut self, header: &BatchHeader, continues_chain: bool) {
        let at = self.reader.position();
        if continues_chain {
            self.chain.push(at, header);
            if !header.is_mark() {
                self.index.note(at, header);
            }
        }
        let is_proven = |earlier: &mut Rollback| header.durable_to > earlier.chain.next && earlier.chain.admits(header);
        while (continues_chain || self.unproven.len() > 1) && self.unproven.pop_front_if(is_proven).is_some() {
            self.reader.stream.expect_end(Position(self.expected.size));
        }
        self.reader.skip(header);
        (self.valid, self.seen_end) = (self.valid.saturating_add(1), self.reader.position());
    }

    fn note_damage(&mut self, until: Position, to: Offset, reason: String) {
        self.damage.push(Damage { position: self.chain.position, until, from: self.chain.next, to, reason });
    }

    /// How far anything may have been in flight if the durable end was `at`.
    fn window_end(&self, at: Position) -> Position {
        at.plus(self.expected.look_ahead as usize).min(Position(self.expected.size)).max(at)
    }

    /// The valid batches and the damage so far, with everything after them as unreadable.
    pub(crate) fn abort(mut self, error: &DiskError) -> (u64, Vec<Damage>) {
        let end = self.expected.end.unwrap_or(self.chain.next);
        self.note_damage(Position(self.expected.size), end, format!("it cannot be read: {error}"));
        (self.chain.batches, self.damage)
    }

    /// Call this after the last [`Scanner::step`]. Fails if an unreadable block may hide the true end.
    pub(crate) async fn finish(mut self) -> Result<Scanned, DiskError> {
        let mut torn = None;
        if let Some(Rollback { chain, last, damage, valid }) = self.unproven.pop_front() {
            self.chain = chain;
            self.index.rewind(last);
            self.damage.truncate(damage);
            let end = self.reader.nonzero_end().min(self.window_end(chain.position)).max(self.seen_end);
            torn = (end > chain.position).then(|| Torn { end, batches: self.valid.saturating_sub(valid) });
        } else if let (Some(why), Some(end)) = (self.broken, self.chain.known_end()) {
            self.note_damage(self.chain.position, end, why.to_string());
            self.chain.next = end;
        }
        let Chain { position: end, next: end_offset, batches, durable_to, .. } = self.chain;
        if self.expected.end.is_none()
            && let Some(error) = self.reader.stream.unread_in(end.block_floor(BLOCK)..self.window_end(end))
        {
            return Err(error.clone());
        }
        let truncated_to = if self.chain.may_have_truncated() { self.last_batch_end(end).await? } else { None };
        let tail = match self.tail.take().filter(|tail| tail.end() == end) {
            Some(tail) => tail,
            None => Tail::from_block(end, self.reader.stream.slice(end.block_floor(BLOCK)..end).await?),
        };
        let Scanner { index, start, damage, .. } = self;
        Ok(Scanned { index, batches, start, end, end_offset, durable_to, damage, torn, truncated_to, tail })
    }

    /// The end of the last batch with a valid header from `from` on.
    async fn last_batch_end(&mut self, from: Position) -> Result<Option<Position>, DiskError> {
        let (reader, size, mut last) = (&mut self.reader, Position(self.expected.size), None);
        reader.seek(from);
        reader.stream.expect_end(size);
        while let Some(header) = reader.find_header(size).await? {
            reader.skip(&header);
            last = Some(reader.position().min(size));
        }
        reader.stream.unread_in(from.block_floor(BLOCK)..size).map_or(Ok(last), |error| Err(error.clone()))
    }
}
