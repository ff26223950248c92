//! Recognizes sequential readers and reads ahead of them into the block cache, across segments.
//!
//! A reader is sequential if it starts where a recent read of that log ended, however many other logs it read between.

use super::fetch::{SegmentVersion, file_key};
use super::{Reader, ReaderCompletion, remote};
use crate::format::segment::DATA_START;
use crate::id::Offset;
use crate::log::locate::{Place, locate};
use crate::segment::cache::FileKey;
use crate::segment::closed::Loaded;
use crate::segment::remote::AHEAD_BYTES;
use crate::shard::core::Core;
use crate::shard::file_cache;
use crate::shard::protocol::LogNumber;
use futures_util::FutureExt;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use strandline_disk::{Disk, Position};

/// The number of recent reads that are remembered.
const HISTORY: usize = 4_096;
/// For all logs of one reader together.
const AHEAD_BYTES_MAX: u64 = 4 << 20;

/// Where a read ended.
#[derive(Clone, Copy)]
struct Cursor {
    file: FileKey,
    position: Position,
    /// The bytes that its reader has read in sequence.
    run: u64,
    /// The bytes of all reads until then.
    total: u64,
}

#[derive(Default)]
pub struct History {
    cursors: BTreeMap<(LogNumber, Offset), Cursor>,
    /// Oldest first, with each cursor's `total`.
    order: VecDeque<((LogNumber, Offset), u64)>,
    total: u64,
}

impl History {
    /// The position of `offset` in a file, if a read ended there. It saves the search from an index entry.
    pub fn position(&self, log: LogNumber, offset: Offset, file: FileKey) -> Option<Position> {
        self.cursors.get(&(log, offset)).filter(|cursor| cursor.file == file).map(|cursor| cursor.position)
    }

    /// Records a read, and returns how many bytes to read ahead of it. Concurrent readers share `budget`.
    pub fn note(
        &mut self,
        log: LogNumber,
        (offsets, is_log_start): (Range<Offset>, bool),
        (file, span): (FileKey, Range<Position>),
        (budget, most): (u64, u64),
    ) -> u64 {
        let (previous, bytes) = (self.cursors.get(&(log, offsets.start)).copied(), span.end.since(span.start));
        self.total += bytes;
        let (key, total, run) = ((log, offsets.end), self.total, previous.map_or(0, |cursor| cursor.run) + bytes);
        self.cursors.insert(key, Cursor { file, position: span.end, run, total });
        self.order.push_back((key, total));
        if self.order.len() > HISTORY
            && let Some((key, total)) = self.order.pop_front()
            && self.cursors.get(&key).is_some_and(|cursor| cursor.total == total)
        {
            self.cursors.remove(&key);
        }
        let share = match previous {
            // Its part of the reads since its last one. Among many, a single read has a whole round to complete.
            Some(previous) => {
                let part = |all: u64| all.saturating_mul(bytes) / (total - previous.total).max(1);
                part(budget).min(part(most).max(bytes))
            }
            None if is_log_start => (budget / 64).min(bytes),
            None => 0,
        };
        Some(share.min(4 * run).min(most)).filter(|ahead| *ahead >= bytes.min(most)).unwrap_or(0)
    }
}

/// How far all readers together, and one of them, may read ahead of `offset`.
pub fn limits<D>(core: &Core<D>, number: LogNumber, offset: Offset) -> (u64, u64) {
    let log = &core.logs[number];
    match locate(log, offset, false) {
        Ok(Place::Closed(index)) if log.segments.closed()[index].evicted.is_some() => {
            (AHEAD_BYTES as u64, AHEAD_BYTES as u64)
        }
        _ => (core.cx.cache.read_ahead_bytes() as u64, AHEAD_BYTES_MAX),
    }
}

/// A segment that was opened to read `bytes` ahead from `offset`.
pub struct Opened {
    number: LogNumber,
    version: SegmentVersion,
    loaded: Option<Rc<Loaded>>,
    offset: Offset,
    bytes: u64,
}

impl Reader {
    /// Starts caching `bytes` from `offset` on. Errors are left for the reader to meet.
    pub(super) fn read_ahead<D: Disk>(
        &mut self,
        core: &Core<D>,
        number: LogNumber,
        mut offset: Offset,
        mut bytes: u64,
    ) {
        let (cx, log) = (&core.cx, &core.logs[number]);
        // One segment more at most, so that a reader keeps two files open.
        for _ in 0..2 {
            if bytes == 0 || cx.is_closing() || log.gate.is_exclusive() {
                return;
            }
            let (uid, file, index, limit, next) = match locate(log, offset, false) {
                Ok(Place::Closed(place)) => {
                    let closed = &log.segments.closed()[place];
                    if closed.evicted.is_some() {
                        let from =
                            self.history.position(number, offset, file_key(log, closed.uid)).unwrap_or(DATA_START);
                        return remote::read_ahead(log.segments.closed().range(place..), from, bytes, cx.now().boot_ns);
                    }
                    let Some(loaded) = &closed.loaded else {
                        if !cx.descriptors.are_scarce() && self.opening.insert(number) {
                            let (env, version, closed) = (cx.env(), SegmentVersion::of(log, closed), closed.clone());
                            self.begin_task(cx, number, async move {
                                let loaded = file_cache::load(&env, &closed).await.ok();
                                ReaderCompletion::Opened(Box::new(Opened { number, version, loaded, offset, bytes }))
                            });
                        }
                        return;
                    };
                    loaded.used_ns.set(cx.now().boot_ns);
                    (closed.uid, loaded.file.local(), &*loaded.index, loaded.data_end, Some(closed.end))
                }
                Ok(Place::Active(active)) => {
                    let limit = log.backlog.start().map_or(active.durable_end(), |(position, _)| position);
                    (active.uid, active.file.as_ref(), &active.index, limit, None)
                }
                _ => return,
            };
            let (key, Some(file)) = (file_key(log, uid), file) else { return };
            let from = self.history.position(number, offset, key).unwrap_or_else(|| index.locate(offset));
            if let Some(reads) = cx.cache.file(key).prefetch((&cx.disk, file), from..from.plus(bytes as usize), limit) {
                self.begin_task(cx, number, reads.map(move |()| ReaderCompletion::Prefetched(number)));
            }
            let Some(next) = next else { return };
            (offset, bytes) = (next, bytes.saturating_sub(limit.since(from).max(1 << 16)));
        }
    }

    pub(super) fn complete_open<D: Disk>(&mut self, core: &mut Core<D>, opened: Opened) {
        let Opened { number, version, loaded, offset, bytes } = opened;
        self.end_task(number);
        version.keep_open(core, number, loaded);
        if version.resolve(&mut core.logs[number]).is_some_and(|closed| closed.loaded.is_some()) {
            self.read_ahead(core, number, offset, bytes);
        }
        self.opening.remove(&number); // Last, so that each read opens one segment at most.
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Uid;

    const BYTES: u64 = 256 << 10;

    fn read(history: &mut History, log: usize, step: u64, budget: u64) -> u64 {
        let span = Position(step * BYTES)..Position((step + 1) * BYTES);
        history.note(
            LogNumber(log),
            (Offset(step)..Offset(step + 1), false),
            ((Uid(1), 0), span),
            (budget, AHEAD_BYTES_MAX),
        )
    }

    #[test]
    fn read_ahead_grows_for_a_sequential_reader_only() {
        let mut history = History::default();
        assert_eq!([5, 6, 7, 20, 3].map(|step| read(&mut history, 0, step, 1 << 30) / BYTES), [0, 8, 12, 0, 0]);
        assert_eq!(history.position(LogNumber(0), Offset(8), (Uid(1), 0)), Some(Position(8 * BYTES)));
        assert_eq!(history.position(LogNumber(0), Offset(8), (Uid(1), 1)), None, "it was truncated since");
    }

    #[test]
    fn logs_that_are_read_in_turns_are_one_read_ahead_if_the_budget_allows() {
        let mut history = History::default();
        let mut round = |step, budget| (0..500).map(|log| read(&mut history, log, step, budget)).collect::<Vec<_>>();
        round(0, 0);
        (1..20).for_each(|step| assert_eq!(round(step, 1_000 * BYTES), [BYTES; 500]));
        assert_eq!(round(20, 400 * BYTES), [0; 500]);
        assert_eq!(history.cursors.len(), HISTORY);
    }
}
