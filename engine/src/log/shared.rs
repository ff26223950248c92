//! Log state that other threads read without a request to the shard.

use super::pins::Pins;
use super::tail_cache::TailCache;
use super::views::Views;
use super::waiters::{Waiters, WakeList};
use crate::batch::StoredBatch;
use crate::id::{LogId, Offset};
use crate::pending::Poller;
use crate::segment::lookup::{LOOKUP_BYTES_MAX, SegmentView};
use crate::segment::time::Time;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use strandline_disk::prefetch::prefetch_for_write;

/// A log's start and end offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The earliest readable offset.
    pub start: Offset,
    /// The durable end: one past the last durable record.
    pub end: Offset,
    /// One past the last written record, which may not be durable yet.
    pub written_end: Offset,
}

/// Written by the shard and read by any thread. For cache locality, the fields that a commit writes come first, and
/// then those that each read needs.
#[derive(Debug)]
#[repr(C)]
pub struct SharedLog {
    start: AtomicU64,
    durable_end: AtomicU64,
    written_end: AtomicU64,
    pub waiters: Waiters,
    /// Truncations so far.
    cuts: AtomicU64,
    open: AtomicBool,
    /// False if recovery could not read the log to its end.
    is_end_known: AtomicBool,
    /// Whether the log has been read. The first read goes to the shard, which then starts to fill the tail cache.
    pub was_read: AtomicBool,
    pub tail: TailCache,
    pub replica: super::replica::Replica,
    pub id: LogId,
    /// The sequence number and new end offset of each truncation, unless a later one went at least as low. Both ascend.
    cut_offsets: antidote::Mutex<Vec<(u64, Offset)>>,
    refusals: AtomicU64,
    pub access: super::access::Access,
    pub pins: Pins,
    pub eviction: super::eviction::Eviction,
    pub(crate) views: Views,
    pub(crate) lineage: super::lineage::Lineage,
    pub(crate) unstamped: super::unstamped::Searches,
    /// The topic's key for appends, which outlives the log.
    pub(crate) key: std::sync::OnceLock<std::sync::Arc<crate::encryption::Key>>,
}

impl SharedLog {
    #[must_use]
    pub fn new(id: LogId) -> SharedLog {
        SharedLog {
            id,
            start: AtomicU64::new(0),
            durable_end: AtomicU64::new(0),
            written_end: AtomicU64::new(0),
            cuts: AtomicU64::new(0),
            cut_offsets: Default::default(),
            refusals: AtomicU64::new(0),
            open: AtomicBool::new(true),
            waiters: Waiters::default(),
            is_end_known: AtomicBool::new(true),
            was_read: AtomicBool::new(false),
            tail: TailCache::default(),
            access: Default::default(),
            pins: Pins::default(),
            eviction: Default::default(),
            replica: Default::default(),
            views: Views::default(),
            lineage: Default::default(),
            unstamped: Default::default(),
            key: Default::default(),
        }
    }

    #[inline]
    pub fn prefetch_for_commit(&self) {
        prefetch_for_write(self, std::mem::offset_of!(SharedLog, cuts));
    }

    #[inline]
    pub fn prefetch_for_read(&self) {
        prefetch_for_write(self, std::mem::offset_of!(SharedLog, replica) + size_of::<u64>());
    }

    /// Publishes new bounds. Wake the tailing readers afterwards.
    #[inline]
    pub fn store_bounds(&self, start: Offset, durable_end: Offset, written_end: Offset) {
        self.start.store(start.0, Ordering::Release);
        self.written_end.store(written_end.0, Ordering::Release);
        self.durable_end.store(durable_end.0, Ordering::Release);
    }

    pub fn wake_tailing_readers(&self) {
        let mut list = WakeList::default();
        self.waiters.take(&mut list);
        list.wake();
    }

    /// Records a truncation. Call it after publishing the new bounds and before the next append, or a reader with the
    /// old bounds could see non-durable records at the truncated offsets.
    pub fn note_cut(&self, end: Offset) {
        let mut offsets = self.cut_offsets.lock();
        offsets.retain(|(_, earlier)| *earlier < end);
        offsets.push((self.cuts.fetch_add(1, Ordering::AcqRel), end));
    }

    /// How often the log was truncated since the store was opened.
    #[must_use]
    #[inline]
    pub fn cuts(&self) -> u64 {
        self.cuts.load(Ordering::Acquire)
    }

    /// The lowest offset that the log was truncated to since [`SharedLog::cuts`] returned `seen`.
    #[must_use]
    pub fn lowest_cut_since(&self, seen: u64) -> Option<Offset> {
        let offsets = self.cut_offsets.lock();
        offsets.iter().find(|(number, _)| *number >= seen).map(|(_, end)| *end)
    }

    /// Counts a rejected append, or the recovery of a failed one. Call it before responding.
    pub fn note_refusal(&self) {
        self.refusals.fetch_add(1, Ordering::Release);
    }

    /// The rejection count since the store was opened.
    #[must_use]
    pub fn refusals(&self) -> u64 {
        self.refusals.load(Ordering::Acquire)
    }

    pub fn mark_deleted(&self) {
        self.access.is_deleted.store(true, Ordering::Release);
        self.close();
    }

    /// Routes all further reads to the shard, which reports that the log is closed or deleted.
    pub fn close(&self) {
        self.open.store(false, Ordering::Release);
        self.wake_tailing_readers();
    }

    #[must_use]
    #[inline]
    pub fn bounds(&self) -> Bounds {
        let end = Offset(self.durable_end.load(Ordering::Acquire));
        let written_end = Offset(self.written_end.load(Ordering::Acquire)).max(end);
        Bounds { start: Offset(self.start.load(Ordering::Acquire)), end, written_end }
    }

    /// While the log's end is unknown, reads at the end go to the shard, which reports why.
    pub fn set_end_known(&self, is_known: bool) {
        self.is_end_known.store(is_known, Ordering::Relaxed);
    }

    /// Drops the pages of a shard that has stopped.
    pub fn forget_cache(&self) {
        self.was_read.store(false, Ordering::Relaxed);
        self.invalidate(None);
    }

    /// Stops serving the batches below `end`, or all, without the shard. Every change to stored records other than an
    /// append must call this before it is acknowledged.
    pub fn invalidate(&self, end: Option<Offset>) {
        self.tail.invalidate(end);
        self.views.invalidate(end);
    }

    /// Whether a recovered log of this name is the same log.
    pub fn is_continued_by(&self, recovered: &SharedLog) -> bool {
        self.is_open() && self.lineage.origin().is_none_or(|old| old.incarnation == recovered.lineage.incarnation())
    }

    pub fn is_end_known(&self) -> bool {
        self.is_end_known.load(Ordering::Relaxed)
    }

    /// Whether reads may bypass the shard.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.open.load(Ordering::Acquire)
    }

    /// Reads about `bytes` from the tail cache. Returns no batches at the end of the log, and `None` on a miss.
    #[must_use]
    #[inline]
    pub fn read(&self, offset: Offset, bytes: usize, past_durable: bool) -> Option<Vec<StoredBatch>> {
        if !self.is_open() {
            return None;
        }
        // Loaded before the bounds and again after the read, to detect a concurrent truncation.
        let cuts = self.cuts.load(Ordering::Acquire);
        let Bounds { start, end, written_end } = self.bounds();
        let end = if past_durable { written_end } else { end };
        if offset < start || offset > end {
            return None;
        }
        if offset == end {
            return (self.is_end_known() && self.was_read.load(Ordering::Relaxed)).then(Vec::new);
        }
        let read = self.tail.read(offset..end, bytes);
        read.filter(|_| self.cuts.load(Ordering::Acquire) == cuts)
    }

    /// Reads about `bytes` from the page cache, if that is a small read. `None` on a miss.
    pub(crate) fn look_up(&self, offset: Offset, bytes: usize, poller: &Poller) -> Option<Vec<StoredBatch>> {
        if bytes > LOOKUP_BYTES_MAX {
            return None;
        }
        let view = self.views.at(offset)?;
        view.read(offset, bytes, poller).filter(|_| self.still_has(&view, offset))
    }

    /// The log's first batch at or after `time`, from the page cache. `None` on a miss.
    pub(crate) fn look_up_time(&self, time: Time, poller: &Poller) -> Option<StoredBatch> {
        let view = self.views.at_time(time)?;
        view.find(time, poller).filter(|batch| self.still_has(&view, batch.first()))
    }

    /// Call it after reading `offset` through the view, so that it sees a truncation during the read.
    fn still_has(&self, view: &SegmentView, offset: Offset) -> bool {
        self.is_open() && view.cuts == self.cuts() && self.bounds().start <= offset
    }
}
