//! A shard's block cache: extents of segment files, shared by its readers from the moment that a read starts.
//!
//! The policy is 2Q. A new extent is evicted soon after the expected number of readers, learned from recent extents,
//! has consumed it. That serves readers that follow each other, and confines a scan to a small amount of warm memory.
//! An extent that is read again after its eviction joins an LRU list.
//! A key never names different bytes, so nothing has to be invalidated.

use crate::batch::{ReadBytes, SharedBytes};
use crate::id::Uid;
use crate::scheduler::gap::Gaps;
use crate::scheduler::need::Need;
use crate::scheduler::{LARGE_READ_BYTES, Reader, Scheduler};
use crate::semaphore::Semaphore;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, Shared, join_all};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_disk::transfer::{self, ReadAround, Unread};
use strandline_disk::{BLOCK, Buffer, Disk, DiskError, Errno, File, Pool, Position};

const EXTENT_BYTES_MAX: usize = 1 << 20;
/// Consumed extents keep this fraction (1/n) of the cache, and less while no reader follows another.
const CONSUMED_FRACTION: usize = 32;
const UNSHARED_FRACTION: usize = 128;
/// Each byte that is consumed again earns this many bytes of credit.
const CREDIT_FACTOR: usize = 4;
/// Only large extents count towards the number of readers, since small ones may simply be hot.
const SHARED_BYTES_MIN: usize = 256 << 10;
const READERS_MAX: u32 = 16;
const ARENA_POLL_INTERVAL: Duration = Duration::from_micros(200);

/// Consecutive bytes of a file.
#[derive(Debug)]
pub(crate) struct Extent {
    start: Position,
    bytes: ReadBytes,
    unread: Unread,
    is_suspect: AtomicBool,
}

pub(super) type ExtentRead = LocalBoxFuture<'static, Result<Arc<Extent>, DiskError>>;

impl Extent {
    /// The result of reading `span`. It ends earlier if the file does.
    pub(super) fn of(span: Range<Position>, (mut buffer, result): ReadAround) -> Result<Extent, DiskError> {
        let (length, unread) = result?;
        buffer.set_length(length.min(span.end.since(span.start) as usize));
        Ok(Extent { start: span.start, bytes: buffer.share().into(), unread, is_suspect: false.into() })
    }

    pub(super) fn owned(start: Position, bytes: ReadBytes) -> Extent {
        Extent { start, bytes, unread: Unread::new(), is_suspect: false.into() }
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.is_suspect.load(Ordering::Relaxed)
    }

    pub(crate) fn start(&self) -> Position {
        self.start
    }

    pub(crate) fn end(&self) -> Position {
        self.start.plus(self.bytes.len())
    }

    /// The part of `range` that it holds, from the start of `range`.
    #[inline]
    pub(crate) fn slice(&self, range: Range<Position>) -> &[u8] {
        let to = (range.end.since(self.start) as usize).min(self.bytes.len());
        self.bytes.get(range.start.since(self.start) as usize..to).unwrap_or_default()
    }

    /// The blocks that the device could not read. They hold filler that fails verification.
    pub(crate) fn unread(&self) -> &Unread {
        &self.unread
    }

    /// Makes the next reader go to the disk again, because something in it failed verification.
    pub(crate) fn distrust(&self) {
        self.is_suspect.store(true, Ordering::Relaxed);
    }
}

impl SharedBytes for Extent {
    fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

/// A file, and the number of times that its log has reassigned offsets.
pub(crate) type FileKey = (Uid, u64);
type Key = (FileKey, Position);

struct Entry {
    end: Position,
    read: Shared<ExtentRead>,
    memory: usize,
    queue: Queue,
    /// Its key in that queue.
    tick: u64,
    /// How often it was consumed to its end.
    uses: u32,
    /// Whether the readable data ended with it.
    is_last: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Queue {
    New,
    Consumed,
    Reused,
}

impl Entry {
    fn is_usable(&self) -> bool {
        let is_whole =
            |extent: &Arc<Extent>| extent.end() == self.end && extent.unread.is_empty() && !extent.is_suspect();
        self.read.peek().is_none_or(|result| result.as_ref().is_ok_and(is_whole))
    }
}

#[derive(Default)]
struct Entries {
    /// Mapped on first use. Extents that callers still hold count towards it, so the bound is exact.
    pool: Option<Pool>,
    map: BTreeMap<Key, Entry>,
    /// For each `Queue`: its entries, oldest first, and their memory.
    queues: [(BTreeMap<u64, Key>, usize); 3],
    /// Rises with each insertion, and by the bytes of each allocation.
    ticks: u64,
    /// How many readers a new extent waits for.
    readers: u32,
    /// How many more bytes may be kept for further readers that never arrive. At 0, only one reader is expected.
    credit: usize,
    /// The address up to which the pool's memory has been used.
    touched: usize,
    /// The ends of recently evicted extents, and their order and memory.
    evicted: BTreeMap<Key, Position>,
    evicted_order: (VecDeque<(Key, usize)>, usize),
}

impl Entries {
    /// The entry that holds `at`.
    fn find(&mut self, file: FileKey, at: Position) -> Option<&Entry> {
        let (&key, entry) = self.map.range((file, Position(0))..=(file, at)).next_back()?;
        if !entry.is_usable() {
            self.remove(key);
        }
        self.map.get(&key).filter(|entry| at < entry.end)
    }

    fn queue(&mut self, queue: Queue) -> &mut (BTreeMap<u64, Key>, usize) {
        let [new, consumed, reused] = &mut self.queues;
        match queue {
            Queue::New => new,
            Queue::Consumed => consumed,
            Queue::Reused => reused,
        }
    }

    fn insert(&mut self, key: Key, entry: Entry) {
        self.remove(key);
        self.ticks += 1;
        let (tick, (order, bytes)) = (self.ticks, self.queue(entry.queue));
        order.insert(tick, key);
        *bytes += entry.memory;
        self.map.insert(key, Entry { tick, ..entry });
    }

    fn remove(&mut self, key: Key) -> Option<Entry> {
        let entry = self.map.remove(&key)?;
        let (order, bytes) = self.queue(entry.queue);
        order.remove(&entry.tick);
        *bytes -= entry.memory;
        Some(entry)
    }

    /// Evicts a queue's oldest entry, and remembers as many evictions as the cache would hold.
    fn evict(&mut self, queue: Queue, capacity: usize) -> Option<()> {
        let key = *self.queue(queue).0.first_key_value()?.1;
        let (Entry { end, memory, uses, .. }, (order, bytes)) = (self.remove(key)?, &mut self.evicted_order);
        if queue == Queue::New && uses > 0 {
            self.readers = uses; // Fewer readers arrived than expected.
        }
        self.evicted.insert(key, end);
        order.push_back((key, memory));
        *bytes += memory;
        while let Some((key, memory)) = order.pop_front_if(|_| *bytes > capacity) {
            self.evicted.remove(&key);
            *bytes -= memory;
        }
        Some(())
    }

    /// Adapts the expected number of readers to an extent that was just consumed.
    fn note_use(&mut self, entry: &Entry, capacity: usize) {
        self.credit = match entry.uses {
            1 => self.credit.saturating_sub(entry.memory),
            _ => capacity.min(self.credit + CREDIT_FACTOR * entry.memory),
        };
        self.readers = if self.credit == 0 { 1 } else { self.readers.max(entry.uses) };
    }

    fn was_evicted(&self, file: FileKey, at: Position) -> bool {
        self.evicted.range((file, Position(0))..=(file, at)).next_back().is_some_and(|(_, end)| at < *end)
    }

    /// Takes up to `length` bytes, evicting as needed. `None` if callers hold all of the memory.
    fn allocate(&mut self, capacity: usize, mut length: usize, is_busy: impl Fn() -> bool) -> Option<Buffer> {
        if self.pool.is_none() && capacity > 0 {
            self.pool = Pool::new(capacity).ok();
        }
        let consumed = capacity / if self.readers > 1 { CONSUMED_FRACTION } else { UNSHARED_FRACTION };
        for (queue, most) in [(Queue::Consumed, consumed), (Queue::New, capacity / 8 * 3)] {
            while self.queue(queue).1 > most && self.evict(queue, capacity).is_some() {}
        }
        // A reader that reaches the tail cache abandons its read-ahead, which would otherwise pile up.
        self.ticks += length as u64;
        let abandoned = self.ticks.saturating_sub(capacity as u64);
        while self.queue(Queue::New).0.range(..abandoned).next().is_some() && self.evict(Queue::New, capacity).is_some()
        {
        }
        let pool = self.pool.clone()?;
        loop {
            if let Some(mut buffer) = pool.take(length) {
                // The first use of a huge page can stop a core of a virtual machine for milliseconds.
                if buffer.as_ptr_range().end.addr() > self.touched {
                    self.touched = buffer.as_ptr_range().end.addr();
                    pool.use_huge_pages(!is_busy());
                    buffer.offload();
                }
                return Some(buffer);
            }
            if pool.free_bytes() >= capacity / 4 && length > BLOCK {
                length = (length / 2).next_multiple_of(BLOCK); // It is fragmented, not full.
            } else {
                [Queue::Reused, Queue::Consumed, Queue::New]
                    .into_iter()
                    .find_map(|queue| self.evict(queue, capacity))?;
            }
        }
    }
}

pub struct BlockCache {
    capacity: usize,
    scheduler: Arc<Scheduler>,
    pub gaps: Rc<Gaps>,
    entries: RefCell<Entries>,
    /// Thousands of reads may wait for the arena, so only the first polls it.
    arena_poller: Rc<Semaphore>,
}

impl BlockCache {
    /// `bytes` is rounded down to a power of two. With 0, every read goes to the disk.
    pub fn new(bytes: usize, scheduler: Arc<Scheduler>) -> Rc<BlockCache> {
        let capacity = bytes.checked_ilog2().map_or(0, |bits| 1 << bits);
        Rc::new(BlockCache {
            capacity,
            scheduler,
            gaps: Rc::default(),
            entries: RefCell::default(),
            arena_poller: Semaphore::new(1),
        })
    }

    /// How much all readers together may read ahead without evicting each other's extents.
    pub fn read_ahead_bytes(&self) -> usize {
        self.capacity / 4
    }

    /// A buffer for a read that the cache has no memory for. A paced read keeps its buffer for long, so such reads get
    /// only half of the arena and leave the rest to commits.
    async fn borrow_from_arena(&self, disk: &impl Disk, length: usize) -> Buffer {
        let _permit = self.arena_poller.acquire().await;
        loop {
            if let Some(buffer) = disk.pool().take_upper(length) {
                return buffer;
            }
            // A failed sleep only makes the loop busier.
            let _ = transfer::sleep(disk, ARENA_POLL_INTERVAL).await;
        }
    }

    /// A view of one file, for a reader with this bandwidth `need`.
    pub fn file(self: &Rc<Self>, key: FileKey, need: SharedNeed) -> CachedFile {
        CachedFile { cache: self.clone(), key, need }
    }
}

/// One file's part of the cache.
#[derive(Clone)]
pub struct CachedFile {
    cache: Rc<BlockCache>,
    key: FileKey,
    need: SharedNeed,
}

/// One reader's bandwidth requirement, shared by all of its reads.
pub(crate) type SharedNeed = Rc<Cell<Need>>;

impl CachedFile {
    fn pacing(&self) -> Pacing {
        Pacing { scheduler: self.cache.scheduler.clone(), gaps: self.cache.gaps.clone(), need: self.need.clone() }
    }

    /// Whether large reads have to take turns with commits now.
    pub fn is_paced(&self, now_ns: u64) -> bool {
        self.cache.scheduler.paces_reads(now_ns)
    }

    /// The first position from `at` on that is neither cached nor being read, looking up to `to`.
    fn first_missing(&self, mut at: Position, to: Position) -> Option<Position> {
        let mut entries = self.cache.entries.borrow_mut();
        while at < to {
            let Some(entry) = entries.find(self.key, at) else { return Some(at) };
            at = entry.end;
        }
        None
    }

    /// Records that a reader was given the bytes in `span`.
    pub fn note_consumed(&self, span: Range<Position>) {
        let mut entries = self.cache.entries.borrow_mut();
        let before = entries.map.range((self.key, Position(0))..(self.key, span.end)).rev();
        let keys = Vec::from_iter(before.take_while(|(_, entry)| entry.end > span.start).map(|(key, _)| *key));
        for key in keys.into_iter().rev() {
            let Some(mut entry) = entries.remove(key) else { continue };
            // Only durable markers may follow the last batch of a file.
            let is_done = entry.end <= span.end.plus(if entry.is_last { 2 * BLOCK } else { 0 });
            entry.uses += u32::from(is_done && entry.uses < READERS_MAX);
            if is_done && entry.memory >= SHARED_BYTES_MIN {
                entries.note_use(&entry, self.cache.capacity);
            }
            if entry.queue == Queue::New && entry.uses >= entries.readers.max(1) {
                entry.queue = Queue::Consumed;
            }
            entries.insert(key, entry);
        }
    }

    /// The extent that holds `wanted.start`, and where it ends. The caller must poll the read until it completes.
    pub(super) fn read<D: Disk>(
        &self,
        disk: &D,
        file: &File,
        wanted: Range<Position>,
        limit: Position,
    ) -> (Position, ExtentRead) {
        if let Some(entry) = self.cache.entries.borrow_mut().find(self.key, wanted.start) {
            return (entry.end, entry.read.clone().boxed_local());
        }
        if let Some(started) = self.insert(disk, file, wanted.clone(), limit) {
            return started;
        }
        let (disk, file, pacing) = (disk.clone(), file.clone(), self.pacing());
        let start = wanted.start.block_floor(BLOCK);
        let length = (wanted.end.since(start) as usize).min(disk.pool().largest() / 16).next_multiple_of(BLOCK);
        let end = start.plus(length).min(limit);
        let cache = self.cache.clone();
        let read = async move {
            let buffer = cache.borrow_from_arena(&disk, length).await;
            let extent = fill(&disk, &file, &pacing, buffer, start..end).await?;
            // The caller may keep it, and commits need the arena.
            Ok(Arc::new(Extent { bytes: extent.bytes.to_vec().into(), ..extent }))
        };
        (end, read.boxed_local())
    }

    /// Reads what is missing of `range`, in pieces of equal size that may reach past it. The caller must poll the
    /// result until it completes.
    pub fn prefetch<D: Disk>(
        &self,
        (disk, file): (&D, &File),
        range: Range<Position>,
        limit: Position,
    ) -> Option<impl Future<Output = ()> + use<D>> {
        let piece = (range.end.since(range.start) as usize).max(8 * BLOCK).next_power_of_two();
        let (mut at, mut reads) = (range.start, Vec::new());
        while let Some(missing) = self.first_missing(at, range.end.min(limit))
            && let Some((end, read)) =
                self.insert(disk, file, missing..missing.block_floor(BLOCK).plus(piece).min(limit), limit)
        {
            at = end;
            reads.push(read);
        }
        (!reads.is_empty()).then(|| join_all(reads).map(drop))
    }

    /// Adds an entry for the start of `wanted`. `None` if there is no memory.
    fn insert<D: Disk>(
        &self,
        disk: &D,
        file: &File,
        wanted: Range<Position>,
        limit: Position,
    ) -> Option<(Position, ExtentRead)> {
        let (BlockCache { capacity, scheduler, entries, .. }, key) = (&*self.cache, self.key);
        let (mut entries, start) = (entries.borrow_mut(), wanted.start.block_floor(BLOCK));
        let next = entries.map.range((key, start.plus(1))..(key, wanted.end)).next().map(|((_, next), _)| *next);
        let length = next.unwrap_or(wanted.end.block_ceiling(BLOCK)).since(start) as usize;
        let length = length.min(EXTENT_BYTES_MAX).min(BLOCK.max(capacity / 16));
        let buffer = entries.allocate(*capacity, length, || scheduler.is_busy(disk.now().boot_ns))?;
        let (end, memory) = (start.plus(buffer.len()).min(limit), buffer.capacity());
        let (disk, file, pacing) = (disk.clone(), file.clone(), self.pacing());
        let read = async move { fill(&disk, &file, &pacing, buffer, start..end).await.map(Arc::new) };
        let read = read.boxed_local().shared();
        let is_reused = entries.was_evicted(key, start.plus(end.since(start) as usize / 2));
        let queue = if is_reused { Queue::Reused } else { Queue::New };
        entries.insert(
            (key, start),
            Entry { end, read: read.clone(), memory, queue, tick: 0, uses: 0, is_last: end == limit },
        );
        Some((end, read.boxed_local()))
    }
}

/// The parts of the cache that a read uses. Holding the cache itself would form a reference cycle.
struct Pacing {
    scheduler: Arc<Scheduler>,
    gaps: Rc<Gaps>,
    need: SharedNeed,
}

async fn fill<D: Disk>(
    disk: &D,
    file: &File,
    pacing: &Pacing,
    buffer: Buffer,
    span: Range<Position>,
) -> Result<Extent, DiskError> {
    let extent = Extent::of(span.clone(), read_paced(disk, file, pacing, buffer, span.start).await)?;
    match extent.unread.first() {
        // The device may be temporarily down. Fail, so that readers do not skip intact data.
        Some((_, error)) if extent.unread.len() * BLOCK >= extent.bytes.len() => Err(error.clone()),
        _ => Ok(extent),
    }
}

/// Fills a buffer, in the scheduler's pieces if it has to take turns with commits.
async fn read_paced<D: Disk>(
    disk: &D,
    file: &File,
    Pacing { scheduler, gaps, need }: &Pacing,
    mut buffer: Buffer,
    at: Position,
) -> ReadAround {
    let mut done = 0;
    while done > 0 || scheduler.paces_read_of(buffer.len(), disk.now().boot_ns) {
        let (left, piece) = (buffer.len() - done, scheduler.read_bytes(need.get(), disk.now().boot_ns));
        let length = (left / left.div_ceil(piece as usize)).next_multiple_of(BLOCK);
        let _permit = scheduler.admit_read(disk, length as u64, Reader { need, gaps }).await;
        let result;
        (buffer, result) = transfer::read_part(disk, file, (buffer, done..done + length), at).await;
        match result {
            Ok(end) if end < done + length || end == buffer.len() => return (buffer, Ok((end, Unread::new()))),
            Ok(end) => done = end,
            Err(error) if error.errno == Errno::IO => break, // Find the unreadable blocks.
            Err(error) => return (buffer, Err(error)),
        }
    }
    let started_ns = (buffer.len() >= LARGE_READ_BYTES).then(|| disk.now().boot_ns);
    let read = transfer::read_around(disk, file, buffer, at).await;
    if let Some(started_ns) = started_ns {
        scheduler.note_unpaced_read(started_ns..disk.now().boot_ns);
    }
    read
}

#[cfg(test)]
mod tests;
