//! A lock-free cache of a log's latest commits, readable from any thread.
//!
//! The shard publishes one chunk per commit into a ring. Disk reads never enter it, so scans evict nothing.

use super::payloads::PayloadPool;
use crate::batch::{SharedBytes, StoredBatch};
use crate::format::batch::BatchHeader;
use crate::id::Offset;
use arc_swap::ArcSwapOption;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use strandline_disk::Position;

/// Maximum cached commits per log.
const SLOTS: usize = 256;

/// Slots are allocated in rows, so that a rarely written log stays small.
const SLOTS_OF_ROW: usize = 16;
const ROWS: usize = SLOTS / SLOTS_OF_ROW;

type Slot = ArcSwapOption<Chunk>;
type Row = OnceLock<Box<[Slot; SLOTS_OF_ROW]>>;

/// A batch in a chunk.
#[derive(Debug)]
pub struct Kept {
    pub position: Position,
    pub header: BatchHeader,
    pub payload: Vec<u8>,
}

/// With many logs, a commit mostly has one batch of each.
pub type Batches = smallvec::SmallVec<[Kept; 1]>;

/// The batches of one commit.
#[derive(Debug)]
pub struct Chunk {
    /// Its place in the cache, once published.
    number: AtomicU64,
    batches: Batches,
    /// Receives the payload buffers on drop.
    home: Arc<PayloadPool>,
}

impl Chunk {
    pub fn new(batches: impl Into<Batches>, home: &Arc<PayloadPool>) -> Arc<Chunk> {
        Arc::new(Chunk { number: AtomicU64::new(0), batches: batches.into(), home: home.clone() })
    }

    pub fn batches(&self) -> &[Kept] {
        &self.batches
    }

    pub fn first(&self) -> Offset {
        self.batches.first().map_or(Offset(0), |kept| kept.header.first)
    }

    pub fn end(&self) -> Offset {
        self.batches.last().map_or(Offset(0), |kept| kept.header.end)
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.home.give_back(self.batches.drain(..).map(|kept| kept.payload));
    }
}

/// One payload of a chunk.
#[derive(Debug)]
struct Payload {
    chunk: Arc<Chunk>,
    place: usize,
}

impl SharedBytes for Payload {
    fn bytes(&self) -> &[u8] {
        self.chunk.batches.get(self.place).map_or(&[], |kept| &kept.payload)
    }
}

/// The chunks of one log.
#[derive(Debug, Default)]
pub struct TailCache {
    /// Allocated lazily, so that an idle log costs nothing.
    rows: OnceLock<Box<[Row; ROWS]>>,
    oldest: AtomicU64,
    next: AtomicU64,
}

impl TailCache {
    /// True before the first chunk.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.next.load(Ordering::Acquire) == 0
    }

    /// Adds a commit and returns the size of the chunk it displaced. Shard thread only.
    pub fn publish(&self, chunk: Arc<Chunk>) -> usize {
        let number = self.next.load(Ordering::Relaxed);
        chunk.number.store(number, Ordering::Relaxed);
        let mut freed = 0;
        if number - self.oldest.load(Ordering::Relaxed) >= SLOTS as u64 {
            freed = self.evict();
        }
        let (row, place) = place_of(number);
        if let Some(row) = self.rows.get_or_init(Box::default).get(row)
            && let Some(slot) = row.get_or_init(Box::default).get(place)
        {
            slot.store(Some(chunk));
        }
        self.next.store(number + 1, Ordering::Release);
        freed
    }

    /// Evicts the oldest chunk and returns its size. Shard thread only.
    pub fn evict(&self) -> usize {
        let number = self.oldest.load(Ordering::Relaxed);
        if number == self.next.load(Ordering::Relaxed) {
            return 0;
        }
        self.oldest.store(number + 1, Ordering::Release);
        let gone = self.slot(number).and_then(|slot| slot.swap(None));
        gone.map_or(0, |chunk| bytes_of(&chunk.batches))
    }

    /// Evicts everything. Returns the bytes and chunks freed.
    pub fn clear(&self) -> (usize, usize) {
        let (mut bytes, mut chunks) = (0, 0);
        while self.oldest.load(Ordering::Relaxed) < self.next.load(Ordering::Relaxed) {
            bytes += self.evict();
            chunks += 1;
        }
        (bytes, chunks)
    }

    /// Evicts every chunk with an offset below `end`. Returns the bytes and chunks evicted.
    pub fn evict_below(&self, end: Offset) -> (usize, usize) {
        let (mut bytes, mut chunks) = (0, 0);
        while self.chunk(self.oldest.load(Ordering::Relaxed)).is_some_and(|chunk| chunk.first() < end) {
            bytes += self.evict();
            chunks += 1;
        }
        (bytes, chunks)
    }

    /// About `bytes` of whole batches in `offset..end`, or `None` if the first is not cached.
    #[must_use]
    pub fn read(&self, offset: Offset, end: Offset, bytes: usize) -> Option<Vec<StoredBatch>> {
        let chunks = (self.find(offset)?..).map_while(|number| self.chunk(number));
        Some(read_chunks(chunks, offset..end, bytes)).filter(|read| !read.is_empty())
    }

    /// The number of the chunk that holds `offset`.
    fn find(&self, offset: Offset) -> Option<u64> {
        let (mut low, mut high) = (self.oldest.load(Ordering::Acquire), self.next.load(Ordering::Acquire));
        while low < high {
            let middle = low + (high - low) / 2;
            match self.chunk(middle) {
                Some(chunk) if chunk.end() <= offset => low = middle + 1,
                Some(chunk) if chunk.first() > offset => high = middle,
                Some(_) => return Some(middle),
                None => low = middle + 1, // Concurrently evicted, like all earlier chunks.
            }
        }
        None
    }

    /// `None` if the slot was reused.
    fn chunk(&self, number: u64) -> Option<Arc<Chunk>> {
        let chunk = self.slot(number)?.load_full()?;
        (chunk.number.load(Ordering::Relaxed) == number).then_some(chunk)
    }

    /// `None` if the row is not allocated.
    fn slot(&self, number: u64) -> Option<&Slot> {
        let (row, place) = place_of(number);
        self.rows.get()?.get(row)?.get()?.get(place)
    }
}

/// About `bytes` of the whole batches in `offsets`, without copying them.
fn read_chunks(
    chunks: impl Iterator<Item = Arc<Chunk>>,
    offsets: std::ops::Range<Offset>,
    bytes: usize,
) -> Vec<StoredBatch> {
    let (mut read, mut taken) = (Vec::new(), 0);
    for chunk in chunks {
        let from = chunk.batches.partition_point(|kept| kept.header.end <= offsets.start);
        for (place, kept) in chunk.batches.iter().enumerate().skip(from).filter(|(_, kept)| !kept.header.is_mark()) {
            taken += kept.payload.len();
            if (!read.is_empty() && taken > bytes) || kept.header.end > offsets.end {
                return read;
            }
            let payload = Arc::new(Payload { chunk: chunk.clone(), place });
            read.push(StoredBatch::kept(kept.position, kept.header, payload, 0..kept.payload.len()));
        }
    }
    read
}

/// A chunk's row and column.
fn place_of(number: u64) -> (usize, usize) {
    let slot = number as usize % SLOTS;
    (slot / SLOTS_OF_ROW, slot % SLOTS_OF_ROW)
}

/// The memory used by a chunk of these batches.
#[must_use]
pub fn bytes_of(batches: &[Kept]) -> usize {
    batches.iter().map(|kept| kept.payload.capacity() + size_of::<Kept>()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn home() -> Arc<PayloadPool> {
        Arc::new(PayloadPool::new(8, 1 << 20))
    }

    fn kept(first: u64, records: u64, bytes: usize) -> Kept {
        let (first, end) = (Offset(first), Offset(first + records));
        let header = BatchHeader { first, end, records: records as u32, ..BatchHeader::default() };
        Kept { position: Position(first.0), header, payload: vec![first.0 as u8; bytes] }
    }

    fn offsets(read: Option<Vec<StoredBatch>>) -> Option<Vec<u64>> {
        read.map(|read| read.iter().map(|batch| batch.first().0).collect())
    }

    #[test]
    fn a_reader_gets_whole_batches_from_the_one_that_holds_its_offset() {
        let (cache, home) = (TailCache::default(), home());
        cache.publish(Chunk::new(vec![kept(10, 2, 100), kept(12, 1, 100)], &home));
        cache.publish(Chunk::new(vec![kept(13, 5, 100)], &home));
        assert_eq!(offsets(cache.read(Offset(11), Offset(18), 1000)), Some(vec![10, 12, 13]));
        assert_eq!(offsets(cache.read(Offset(12), Offset(18), 150)), Some(vec![12]));
        assert_eq!(offsets(cache.read(Offset(9), Offset(18), 1000)), None, "it begins before what is kept");
        assert_eq!(offsets(cache.read(Offset(11), Offset(13), 1000)), Some(vec![10, 12]), "the rest is not durable");
        assert_eq!(offsets(cache.read(Offset(14), Offset(13), 1000)), None);
        assert_eq!(cache.read(Offset(12), Offset(18), 1).expect("one at least")[0].payload(), [12; 100]);
    }

    #[test]
    fn what_is_pushed_out_is_not_found_and_its_buffers_are_used_again() {
        let (cache, home) = (TailCache::default(), home());
        for first in 0..SLOTS as u64 + 3 {
            cache.publish(Chunk::new(vec![kept(first, 1, 10)], &home));
        }
        assert_eq!(offsets(cache.read(Offset(2), Offset(1000), 10)), None);
        assert_eq!(offsets(cache.read(Offset(3), Offset(1000), 10)), Some(vec![3]));
        assert_eq!(home.len(), 3);
        let held = cache.read(Offset(3), Offset(1000), 10).expect("kept");
        assert!(cache.clear().0 > 0);
        assert_eq!(held[0].payload(), [3; 10], "a reader keeps what it has");
        assert_eq!(offsets(cache.read(Offset(200), Offset(1000), 10)), None);
    }

    #[test]
    fn room_is_made_for_a_few_commits_at_a_time() {
        let (cache, home) = (TailCache::default(), home());
        let rows = |cache: &TailCache| cache.rows.get().map_or(0, |rows| rows.iter().filter_map(Row::get).count());
        assert_eq!(rows(&cache), 0);
        for first in 0..=SLOTS_OF_ROW as u64 {
            cache.publish(Chunk::new(vec![kept(first, 1, 10)], &home));
            assert_eq!(rows(&cache), 1 + first as usize / SLOTS_OF_ROW);
        }
        assert_eq!(offsets(cache.read(Offset(SLOTS_OF_ROW as u64 - 1), Offset(1000), 20)), Some(vec![15, 16]));
    }

    #[test]
    fn readers_and_the_shard_never_wait_for_each_other() {
        let (cache, home) = (TailCache::default(), home());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for first in 0..20_000 {
                    let _ = cache.publish(Chunk::new(vec![kept(first, 1, 8)], &home));
                }
            });
            for _ in 0..2 {
                scope.spawn(|| {
                    let mut next = 0;
                    while next < 19_999 {
                        match cache.read(Offset(next), Offset(u64::MAX), 100) {
                            Some(read) => {
                                for batch in &read {
                                    assert_eq!(batch.payload(), [batch.first().0 as u8; 8]);
                                    assert_eq!(batch.first().0, next);
                                    next = batch.end().0;
                                }
                            }
                            None => {
                                next = next.max(cache.next.load(Ordering::Acquire).saturating_sub(SLOTS as u64 / 2))
                            }
                        }
                    }
                });
            }
        });
    }
}
