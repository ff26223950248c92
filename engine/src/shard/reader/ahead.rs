//! Recognizes sequential readers and reads ahead of them into the block cache, across segments.
//!
//! A reader is sequential if it starts where a recent read of that log ended, however many other logs it read between.

use super::fetch::{SegmentVersion, file_key};
use super::{ReaderCompletion, ShardReader, remote};
use crate::format::segment::DATA_START;
use crate::id::Offset;
use crate::log::locate::{ReadStart, locate};
use crate::scheduler::need::{AppendRate, Need};
use crate::segment::cache::{FileKey, SharedNeed};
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
/// The read-ahead limit for all logs of one reader together.
const AHEAD_BYTES_MAX: u64 = 4 << 20;

/// Where a read ended.
struct Cursor {
    file: FileKey,
    position: Position,
    /// The bytes that its reader has read in sequence.
    run: u64,
    /// The bytes of all reads until then.
    total: u64,
    need: SharedNeed,
}

/// A log that has been read from the disk.
struct Followed {
    rate: AppendRate,
    /// Shared by its readers that are not sequential.
    need: SharedNeed,
}

#[derive(Default)]
pub(crate) struct History {
    cursors: BTreeMap<(LogNumber, Offset), Cursor>,
    /// Oldest first, with each cursor's `total`.
    order: VecDeque<((LogNumber, Offset), u64)>,
    total: u64,
    logs: BTreeMap<LogNumber, Followed>,
}

impl History {
    /// The bandwidth need of the reader at `offset`, in a log to which `appended` bytes have been appended.
    pub(crate) fn need(&mut self, log: LogNumber, offset: Offset, appended: u64, now_ns: u64) -> SharedNeed {
        let followed = self.logs.entry(log).or_insert_with(|| Followed {
            rate: AppendRate::new(appended, now_ns),
            need: Rc::new(Need::starting_at(now_ns).into()),
        });
        let shared = self.cursors.get(&(log, offset)).map_or(&followed.need, |cursor| &cursor.need);
        let mut need = shared.get();
        need.follow(followed.rate.sample(appended, now_ns));
        shared.set(need);
        shared.clone()
    }

    pub(crate) fn forget(&mut self, log: LogNumber) {
        self.logs.remove(&log);
    }

    /// The position of `offset` in a file, if a read ended there. It saves the search from an index entry.
    pub(crate) fn position(&self, log: LogNumber, offset: Offset, file: FileKey) -> Option<Position> {
        self.cursors.get(&(log, offset)).filter(|cursor| cursor.file == file).map(|cursor| cursor.position)
    }

    /// Records a read, and returns how many bytes to read ahead of it. Concurrent readers share `budget`.
    pub(crate) fn note(
        &mut self,
        log: LogNumber,
        (offsets, is_log_start): (Range<Offset>, bool),
        (file, span): (FileKey, Range<Position>),
        (budget, most): (u64, u64),
    ) -> u64 {
        let (previous, bytes) = (self.cursors.get_mut(&(log, offsets.start)), span.end.since(span.start));
        self.total += bytes;
        let (key, total, run) =
            ((log, offsets.end), self.total, previous.as_ref().map_or(0, |cursor| cursor.run) + bytes);
        let previous_total = previous.as_ref().map(|cursor| cursor.total);
        let need = match previous {
            // Another reader that passes the same offset gets a need of its own.
            Some(cursor) => {
                let copy = Rc::new(cursor.need.get().into());
                std::mem::replace(&mut cursor.need, copy)
            }
            None => Rc::new(self.logs.get(&log).map(|log| log.need.get()).unwrap_or_default().into()),
        };
        self.cursors.insert(key, Cursor { file, position: span.end, run, total, need });
        self.order.push_back((key, total));
        if self.order.len() > HISTORY
            && let Some((key, total)) = self.order.pop_front()
            && self.cursors.get(&key).is_some_and(|cursor| cursor.total == total)
        {
            self.cursors.remove(&key);
        }
        let share = match previous_total {
            // Its share of all reads since its last one. Among many readers, one read has a whole round to complete.
            Some(previous_total) => {
                let part = |all: u64| all.saturating_mul(bytes) / (total - previous_total).max(1);
                part(budget).min(part(most).max(bytes))
            }
            None if is_log_start => (budget / 64).min(bytes),
            None => 0,
        };
        Some(share.min(4 * run).min(most)).filter(|ahead| *ahead >= bytes.min(most)).unwrap_or(0)
    }
}

/// How far all readers together, and one of them, may read ahead of `offset`.
pub(crate) fn limits<D>(core: &Core<D>, number: LogNumber, offset: Offset) -> (u64, u64) {
    let log = &core.logs[number];
    match locate(log, offset, false) {
        Ok(ReadStart::Closed(index)) if log.segments.closed()[index].evicted.is_some() => {
            (AHEAD_BYTES as u64, AHEAD_BYTES as u64)
        }
        _ => (
            core.cx.cache.read_ahead_bytes() as u64,
            core.cx.common.services.scheduler.read_ahead_bytes().max(AHEAD_BYTES_MAX),
        ),
    }
}

/// A segment that was opened to read `bytes` ahead from `offset`.
pub(crate) struct Opened {
    number: LogNumber,
    version: SegmentVersion,
    loaded: Option<Rc<Loaded>>,
    offset: Offset,
    bytes: u64,
    need: SharedNeed,
}

impl ShardReader {
    pub(super) fn need<D: Disk>(&mut self, core: &Core<D>, number: LogNumber, offset: Offset) -> SharedNeed {
        self.history.need(number, offset, core.logs[number].appends.accepted_bytes(), core.cx.now().boot_ns)
    }

    /// Starts caching `bytes` from `offset` on. Errors are left for the reader to meet.
    pub(super) fn read_ahead<D: Disk>(
        &mut self,
        core: &Core<D>,
        number: LogNumber,
        mut offset: Offset,
        mut bytes: u64,
        need: SharedNeed,
    ) {
        let (cx, log) = (&core.cx, &core.logs[number]);
        // One segment more at most, so that a reader keeps two files open.
        for _ in 0..2 {
            if bytes == 0 || cx.is_closing() || log.gate.is_exclusive() {
                return;
            }
            let (uid, file, index, limit, next) = match locate(log, offset, false) {
                Ok(ReadStart::Closed(closed_index)) => {
                    let closed = &log.segments.closed()[closed_index];
                    if closed.evicted.is_some() {
                        let from =
                            self.history.position(number, offset, file_key(log, closed.uid)).unwrap_or(DATA_START);
                        return remote::read_ahead(
                            log.segments.closed().range(closed_index..),
                            from,
                            bytes,
                            cx.now().boot_ns,
                        );
                    }
                    let Some(loaded) = &closed.loaded else {
                        if !cx.descriptors.are_scarce() && self.opening.insert(number) {
                            let (env, version, closed) = (cx.env(), SegmentVersion::of(log, closed), closed.clone());
                            self.begin_task(cx, number, async move {
                                let loaded = file_cache::load(&env, &closed).await.ok();
                                ReaderCompletion::Opened(Box::new(Opened {
                                    number,
                                    version,
                                    loaded,
                                    offset,
                                    bytes,
                                    need,
                                }))
                            });
                        }
                        return;
                    };
                    loaded.used_ns.set(cx.now().boot_ns);
                    (closed.uid, loaded.file.local(), &*loaded.index, loaded.data_end, Some(closed.end))
                }
                Ok(ReadStart::Active(active)) => {
                    let (backlog, _) = log.backlog_of(active, log.appends.durable_end());
                    let limit = backlog.start().map_or(active.durable_end(), |(position, _)| position);
                    (active.uid, active.file.as_ref(), &active.index, limit, None)
                }
                _ => return,
            };
            let (key, Some(file)) = (file_key(log, uid), file) else { return };
            let from = self.history.position(number, offset, key).unwrap_or_else(|| index.locate(offset));
            let cached = cx.cache.file(key, need.clone());
            if let Some(reads) = cached.prefetch((&cx.disk, file), from..from.plus(bytes as usize), limit) {
                self.begin_task(cx, number, reads.map(move |()| ReaderCompletion::Prefetched(number)));
            }
            let Some(next) = next else { return };
            (offset, bytes) = (next, bytes.saturating_sub(limit.since(from).max(1 << 16)));
        }
    }

    pub(super) fn complete_open<D: Disk>(&mut self, core: &mut Core<D>, opened: Opened) {
        let Opened { number, version, loaded, offset, bytes, need } = opened;
        self.end_task(number);
        version.keep_open(core, number, loaded);
        if version.resolve(&mut core.logs[number]).is_some_and(|closed| closed.loaded.is_some()) {
            self.read_ahead(core, number, offset, bytes, need);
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
    fn each_sequential_reader_has_a_need_that_follows_only_its_own_log() {
        const SECOND: u64 = 1_000_000_000;
        let mut history = History::default();
        let mut needs = Vec::new();
        for second in 0..10 {
            needs.clear();
            for (log, step, appended) in [(0, second, second << 20), (0, 100 + second, second << 20), (1, second, 0)] {
                needs.push(history.need(LogNumber(log), Offset(step), appended, second * SECOND));
                read(&mut history, log, step, 0);
            }
        }
        assert!(!Rc::ptr_eq(&needs[0], &needs[1]));
        let kib = Vec::from_iter(needs.iter().map(|need| (need.get().rate() + 512) >> 10));
        assert!(kib[..2].iter().all(|kib| (2_040..=2_048).contains(kib)) && kib[2] == 0, "{kib:?}");
    }

    #[test]
    fn readers_that_pass_the_same_offsets_do_not_share_a_need() {
        let mut history = History::default();
        for step in [0, 1, 2, 3, 1] {
            read(&mut history, 0, step, 0);
        }
        let [ahead, behind] = [4, 2].map(|offset| history.need(LogNumber(0), Offset(offset), 0, 0));
        assert!(!Rc::ptr_eq(&ahead, &behind));
    }

    #[test]
    fn a_need_follows_a_burst_at_once_after_a_quiet_hour() {
        const MS: u64 = 1_000_000;
        let mut history = History::default();
        let mut rate = |mib: u64, ms| history.need(LogNumber(0), Offset(0), mib << 20, ms * MS).get().rate() >> 20;
        assert_eq!([rate(0, 0), rate(10, 3_600_000)], [0, 0]);
        assert!(rate(60, 3_600_500) > 100, "appends run at 100 MiB/s");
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
