//! Read-ahead for sequential readers; a log may have several.
//!
//! The index predicts where a prefetch will end, so the next one can start at once. A wrong prediction discards those
//! after it.

use super::window::window_end;
use crate::format::index::Index;
use crate::id::Offset;
use crate::log::Log;
use crate::log::locate::{Place, locate};
use crate::pending::Answer;
use crate::shard::protocol::{Admitted, LogNumber, RawAnswer, Unverified};
use std::collections::VecDeque;
use strandline_disk::Position;

/// Prefetch depth per stream, including the read being waited for.
const PREFETCHES: usize = 3;

/// The number of sequential readers tracked.
const STREAMS: usize = 16;

pub type Caller = (Answer<RawAnswer>, Admitted);

pub struct ReadAhead {
    /// Least recently used first.
    streams: VecDeque<Stream>,
    /// The limit on bytes requested by all prefetches.
    bytes_max: usize,
    next_number: u64,
    reads: u64,
}

/// A reader that appears to be sequential.
struct Stream {
    log: LogNumber,
    next: Offset,
    bytes: usize,
    /// The count of all reads at its latest one.
    read_at: u64,
    /// In offset order.
    prefetches: VecDeque<Prefetch>,
}

struct Prefetch {
    /// Distinguishes this read from discarded ones that are still in flight.
    number: u64,
    start: Offset,
    /// Where the next prefetch starts, once known or predicted.
    end: Option<Offset>,
    state: State,
}

/// How far reading a prefetch has come.
enum State {
    /// With the caller waiting for it, if any.
    InFlight(Option<Caller>),
    Ready(Box<RawAnswer>),
}

/// The result of a prefetch lookup.
pub enum Served {
    /// A hit.
    Now(Caller, Box<RawAnswer>),
    /// The caller now waits for an in-flight prefetch.
    Later,
    /// A miss.
    No(Caller),
}

impl Prefetch {
    fn is_waited_for(&self) -> bool {
        matches!(self.state, State::InFlight(Some(_)))
    }
}

impl Stream {
    fn bytes_ahead(&self) -> usize {
        self.prefetches.len() * self.bytes
    }

    /// Drops prefetches that have no waiter.
    fn discard(&mut self) {
        self.prefetches.retain(Prefetch::is_waited_for);
    }

    /// Like `discard`, for those after index `place`.
    fn discard_after(&mut self, place: usize) {
        let mut number = 0;
        self.prefetches.retain(|prefetch| {
            number += 1;
            number <= place + 1 || prefetch.is_waited_for()
        });
    }
}

impl ReadAhead {
    pub fn new(bytes_max: usize) -> ReadAhead {
        ReadAhead { streams: VecDeque::new(), bytes_max, next_number: 0, reads: 0 }
    }

    /// Serves a read from a completed or in-flight prefetch.
    pub fn serve(&mut self, log: LogNumber, offset: Offset, bytes: usize, reader: Caller) -> Served {
        let Some((stream, place)) = self.find(log, offset, bytes) else { return Served::No(reader) };
        match &mut stream.prefetches[place].state {
            // A prefetch has one waiter; a second caller reads separately.
            State::InFlight(Some(_)) => return Served::No(reader),
            State::InFlight(waiting) => *waiting = Some(reader),
            State::Ready(_) => {
                let Some(Prefetch { state: State::Ready(answer), .. }) = stream.prefetches.remove(place) else {
                    return Served::No(reader);
                };
                stream.next = offset;
                return Served::Now(reader, answer);
            }
        }
        stream.next = offset;
        Served::Later
    }

    /// Invalidates a log's prefetches. Reads that wait for one are reissued on completion.
    pub fn forget(&mut self, log: LogNumber) {
        self.streams.iter_mut().filter(|stream| stream.log == log).for_each(Stream::discard);
    }

    fn find(&mut self, log: LogNumber, offset: Offset, bytes: usize) -> Option<(&mut Stream, usize)> {
        let streams = self.streams.iter_mut().filter(|stream| stream.log == log && stream.bytes == bytes);
        streams.into_iter().find_map(|stream| {
            let place = stream.prefetches.iter().position(|prefetch| prefetch.start == offset)?;
            Some((stream, place))
        })
    }

    /// Stores a completed prefetch, or returns it with its waiter and request.
    pub fn landed(&mut self, number: u64, answer: RawAnswer) -> Option<(Caller, RawAnswer)> {
        // It may have been discarded.
        let (stream, place) = self.streams.iter_mut().find_map(|stream| {
            let place = stream.prefetches.iter().position(|prefetch| prefetch.number == number)?;
            Some((stream, place))
        })?;
        let end = answer.as_ref().ok().map(Unverified::next);
        let prefetch = &mut stream.prefetches[place];
        if prefetch.end.is_some() && prefetch.end != end {
            stream.discard_after(place);
        }
        let prefetch = &mut stream.prefetches[place];
        prefetch.end = end;
        match &mut prefetch.state {
            State::InFlight(Some(_)) => {
                let Prefetch { state: State::InFlight(Some(reader)), .. } = stream.prefetches.remove(place)? else {
                    return None;
                };
                return Some((reader, answer));
            }
            // Errors are not cached.
            _ if answer.is_err() => drop(stream.prefetches.remove(place)),
            state => *state = State::Ready(Box::new(answer)),
        }
        None
    }

    /// Records a read that ended at `next`. Returns whether the reader is sequential.
    pub fn note(&mut self, log: LogNumber, offset: Offset, bytes: usize, next: Offset) -> bool {
        let matches = |stream: &Stream| (stream.log, stream.next, stream.bytes) == (log, offset, bytes);
        let known = self.streams.iter().position(matches).and_then(|place| self.streams.remove(place));
        let reads_on = known.is_some();
        let mut stream = known.unwrap_or(Stream { log, next, bytes, read_at: 0, prefetches: VecDeque::new() });
        self.reads += 1;
        stream.read_at = self.reads;
        stream.next = next;
        if stream.prefetches.front().is_some_and(|prefetch| prefetch.start != next) {
            stream.discard();
        }
        self.streams.push_back(stream);
        while self.streams.len() > STREAMS {
            let idle = |stream: &Stream| !stream.prefetches.iter().any(Prefetch::is_waited_for);
            let Some(oldest) = self.streams.iter().position(idle) else { break };
            self.streams.remove(oldest);
        }
        reads_on
    }

    /// The start of another prefetch for the stream at `next`, if the limits allow one.
    pub fn wants(&mut self, log: LogNumber, next: Offset, bytes: usize) -> Option<Offset> {
        let matches = |stream: &Stream| (stream.log, stream.next, stream.bytes) == (log, next, bytes);
        let place = self.streams.iter().position(matches)?;
        let own = self.streams[place].prefetches.len();
        let reads = self.reads;
        let is_active = |stream: &Stream| reads - stream.read_at < STREAMS as u64;
        // Active streams share the budget, or they would evict what the others are about to read.
        let sharers = self.streams.iter().filter(|stream| is_active(stream) && !stream.prefetches.is_empty()).count();
        if own >= PREFETCHES || (own > 0 && (own + 1) * bytes * sharers > self.bytes_max) {
            return None;
        }
        let mut ahead: usize = self.streams.iter().map(Stream::bytes_ahead).sum();
        for other in (0..self.streams.len()).filter(|other| *other != place) {
            // Only a stream's first prefetch may evict those of active streams.
            if (own > 0 && is_active(&self.streams[other])) || ahead + bytes <= self.bytes_max {
                break;
            }
            let stream = &mut self.streams[other];
            ahead -= stream.bytes_ahead();
            stream.discard();
            ahead += stream.bytes_ahead();
        }
        if ahead + bytes > self.bytes_max {
            return None;
        }
        self.streams[place].prefetches.back().map_or(Some(next), |last| last.end)
    }

    /// Registers an in-flight prefetch for the stream at `next` and returns its number.
    pub fn push(&mut self, log: LogNumber, next: Offset, bytes: usize, start: Offset, end: Option<Offset>) -> u64 {
        let number = self.next_number;
        self.next_number += 1;
        let matches = |stream: &&mut Stream| (stream.log, stream.next, stream.bytes) == (log, next, bytes);
        if let Some(stream) = self.streams.iter_mut().find(matches) {
            stream.prefetches.push_back(Prefetch { number, start, end, state: State::InFlight(None) });
        }
        number
    }
}

/// Predicts from a loaded index the position and offset at which a read of about `bytes` ends.
pub fn predict_end(log: &Log<Admitted>, offset: Offset, bytes: usize) -> Option<(Position, Offset)> {
    let (index, to, end) = match locate(log, offset, false).ok()? {
        Place::Closed(place) => {
            let closed = &log.segments.closed()[place];
            let loaded = closed.loaded.as_ref()?;
            (&loaded.index, loaded.data_end, Some(closed.end))
        }
        // Its end is still advancing.
        Place::Active(active) => (&active.index, active.durable_end(), None),
        Place::End => return None,
    };
    predict_by_index(index, to, end, offset, bytes)
}

fn predict_by_index(
    index: &Index,
    to: Position,
    end: Option<Offset>,
    offset: Offset,
    bytes: usize,
) -> Option<(Position, Offset)> {
    let from = index.locate(offset);
    let most = window_end(from, bytes).min(from.plus(bytes));
    if most >= to {
        return end.map(|end| (to, end));
    }
    let place = index.entries().partition_point(|entry| entry.position <= most);
    let entry = index.entries().get(place.checked_sub(1)?)?;
    (entry.first_offset > offset).then_some((entry.position, entry.first_offset))
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::format::batch::BatchHeader;
    use strandline_disk::BLOCK;

    const LOG: LogNumber = LogNumber(0);
    const BYTES: usize = 64 << 10;

    /// Batches of one record and `length` bytes, from the start of the data on.
    fn index_of(batches: u64, length: u64) -> Index {
        let mut index = Index::new();
        for number in 0..batches {
            let header = BatchHeader { first: Offset(number), end: Offset(number + 1), ..BatchHeader::default() };
            index.note(Position(BLOCK as u64 + number * length), &header);
        }
        index
    }

    #[test]
    fn a_stretch_is_foreseen_to_end_where_a_batch_begins_and_within_what_was_asked_for() {
        let index = index_of(1_000, 1_000);
        let to = Position(BLOCK as u64 + 1_000_000);
        let mut offset = Offset(0);
        while let Some((until, next)) = predict_by_index(&index, to, Some(Offset(1_000)), offset, BYTES) {
            assert_eq!(until.0, BLOCK as u64 + next.0 * 1_000);
            assert!(next > offset && until.since(index.locate(offset)) <= BYTES as u64);
            offset = next;
            if offset == Offset(1_000) {
                break;
            }
        }
        assert_eq!(offset, Offset(1_000), "one behind the other, to the end of the segment");
        assert_eq!(predict_by_index(&index, to, None, Offset(999), BYTES), None, "the end of a write head moves on");
        assert_eq!(
            predict_by_index(&index_of(9, 100_000), to, None, Offset(3), BYTES),
            None,
            "a batch is larger than that"
        );
    }

    fn answer(next: u64) -> RawAnswer {
        Ok(Unverified::good(Vec::new(), Offset(next)))
    }

    #[test]
    fn a_stretch_that_ends_elsewhere_takes_those_behind_it_along() {
        let mut ahead = ReadAhead::new(10 * BYTES);
        assert!(!ahead.note(LOG, Offset(0), BYTES, Offset(10)), "one read is no habit");
        assert!(ahead.note(LOG, Offset(10), BYTES, Offset(20)));
        assert_eq!(ahead.wants(LOG, Offset(20), BYTES), Some(Offset(20)));
        let first = ahead.push(LOG, Offset(20), BYTES, Offset(20), Some(Offset(30)));
        assert_eq!(ahead.wants(LOG, Offset(20), BYTES), Some(Offset(30)));
        let second = ahead.push(LOG, Offset(20), BYTES, Offset(30), None);
        assert_eq!(ahead.wants(LOG, Offset(20), BYTES), None, "that is enough");
        assert!(ahead.landed(first, answer(25)).is_none());
        assert_eq!(ahead.wants(LOG, Offset(20), BYTES), Some(Offset(25)));
        assert!(ahead.landed(second, answer(40)).is_none());
        assert!(ahead.find(LOG, Offset(30), BYTES).is_none(), "nobody would ask for it");
    }

    #[test]
    fn what_is_ahead_of_all_callers_together_stays_within_its_limit_and_the_last_one_to_read_comes_first() {
        let mut ahead = ReadAhead::new((PREFETCHES + 1) * BYTES);
        for (log, pushed) in [(LogNumber(0), PREFETCHES), (LogNumber(1), 1), (LogNumber(2), 2)] {
            ahead.note(log, Offset(0), BYTES, Offset(10));
            ahead.note(log, Offset(10), BYTES, Offset(20));
            let mut prefetches = 0;
            while let Some(start) = ahead.wants(log, Offset(20), BYTES) {
                ahead.push(log, Offset(20), BYTES, start, Some(start.plus(10)));
                prefetches += 1;
            }
            assert_eq!(prefetches, pushed, "{log:?}");
            assert!(ahead.streams.iter().map(Stream::bytes_ahead).sum::<usize>() <= (PREFETCHES + 1) * BYTES);
        }
        ahead.forget(LogNumber(2));
        assert!(ahead.find(LogNumber(2), Offset(20), BYTES).is_none());
    }
}
