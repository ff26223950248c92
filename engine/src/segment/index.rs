//! A segment's index in memory. It gets sparser rather than outgrow its limit.

use crate::format::batch::BatchHeader;
use crate::format::index::{INDEX_ENTRY_BYTES, Index, IndexEntry, STRETCH_BYTES};
use crate::format::segment::SegmentFooter;
use strandline_disk::Position;

/// The memory for the indexes of a shard's active segments. Its open sealed segments get twice that.
pub(crate) const INDEX_BUDGET_BYTES: usize = 32 << 20;
/// The budget is divided as if there were at least this many logs.
pub(crate) const SHARES_MIN: usize = 64;
pub(crate) const ENTRIES_MIN: usize = 32;

/// The entry limit for each index of a shard with this many logs.
#[must_use]
pub(crate) fn entries_max(logs: usize) -> usize {
    (INDEX_BUDGET_BYTES / INDEX_ENTRY_BYTES / logs.max(SHARES_MIN).next_power_of_two()).max(ENTRIES_MIN)
}

#[derive(Clone, Debug)]
pub struct SegmentIndex {
    index: Index,
    /// The entry that the last batch would have.
    last: Option<IndexEntry>,
    /// The first batch at or after this position gets an entry.
    next_entry: Position,
    /// The distance between entries in bytes, a power of two.
    interval: u64,
    entries_max: usize,
    /// Whether a rebuilt index could have more entries.
    is_sparse: bool,
}

impl Default for SegmentIndex {
    fn default() -> SegmentIndex {
        SegmentIndex::new(entries_max(0))
    }
}

impl std::ops::Deref for SegmentIndex {
    type Target = Index;

    fn deref(&self) -> &Index {
        &self.index
    }
}

impl SegmentIndex {
    #[must_use]
    pub fn new(entries_max: usize) -> SegmentIndex {
        let (index, next_entry) = (Index::new(), Position(0));
        SegmentIndex { index, last: None, next_entry, interval: STRETCH_BYTES, entries_max, is_sparse: false }
    }

    /// Wraps a stored index whose last entry is the last batch that it covers.
    #[must_use]
    pub fn stored(index: Index, entries_max: usize) -> SegmentIndex {
        let last = index.entries().last().copied();
        let mut stored = SegmentIndex { index, last, is_sparse: true, ..SegmentIndex::new(entries_max) };
        stored.set_entries_max(entries_max);
        stored
    }

    /// Wraps a sealed segment's index.
    #[must_use]
    pub fn sealed(index: Index, footer: &SegmentFooter, entries_max: usize) -> SegmentIndex {
        let stored = SegmentIndex::stored(index, entries_max);
        let (store_time_ms, client_time_max_ms) = (footer.last_store_time_ms, footer.client_time_max_ms);
        SegmentIndex {
            last: stored.last.map(|last| IndexEntry { store_time_ms, client_time_max_ms, ..last }),
            ..stored
        }
    }

    pub fn last(&self) -> Option<IndexEntry> {
        self.last
    }

    pub fn entries_max(&self) -> usize {
        self.entries_max
    }

    /// The store times of the first and the last batch, or 0.
    pub fn store_times_ms(&self) -> (u64, u64) {
        let time = |entry: Option<&IndexEntry>| entry.map_or(0, |entry| entry.store_time_ms);
        (time(self.entries().first()), time(self.last.as_ref()))
    }

    pub fn client_time_max_ms(&self) -> Option<i64> {
        self.last?.client_time_max_ms
    }

    /// The most entries that an index rebuilt from the data can have.
    pub fn rebuilt_entries_max(&self) -> usize {
        match self.last {
            Some(last) if self.is_sparse => (last.position.0 / STRETCH_BYTES) as usize,
            _ => self.entries().len(),
        }
    }

    /// Adds the next batch.
    #[inline]
    pub fn note(&mut self, position: Position, header: &BatchHeader) {
        let client_time_max_ms = self.client_time_max_ms().max(header.client_time_max_ms);
        let entry = IndexEntry {
            position,
            first_offset: header.first,
            store_time_ms: header.store_time_ms,
            client_time_max_ms,
        };
        self.last = Some(entry);
        if position >= self.next_entry {
            if self.entries().len() >= self.entries_max {
                self.thin(self.entries_max - 1);
            }
            if self.entries().is_empty() {
                // Among very many logs, most never need a second.
                self.index.entries_mut().reserve_exact(1);
            }
            self.index.entries_mut().push(entry);
            self.update_next_entry();
        }
    }

    /// Removes the batches after the one that was `last` earlier.
    pub fn rewind(&mut self, last: Option<IndexEntry>) {
        self.index.entries_mut().retain(|entry| last.is_some_and(|last| entry.position <= last.position));
        self.last = last;
        self.update_next_entry();
    }

    pub fn set_entries_max(&mut self, entries_max: usize) {
        self.entries_max = entries_max;
        self.thin(entries_max);
        self.index.shrink();
        self.update_next_entry();
    }

    /// The entries below `end`, about one per `interval` bytes. The last entry is the last batch if that is below `end`.
    pub fn prefix(&self, end: Position, interval: u64) -> Index {
        let entries = self.entries().split_at(self.entries().partition_point(|entry| entry.position < end)).0;
        let step = entries.len().div_ceil(end.0.div_ceil(interval).max(1) as usize).max(1);
        let mut prefix = Index::new();
        let kept = prefix.entries_mut();
        kept.extend(entries.iter().step_by(step));
        if let Some(last) = self.last.filter(|last| last.position < end).or(entries.last().copied()) {
            let is_first = kept.len() == 1;
            match kept.last_mut().filter(|entry| entry.position.0 / STRETCH_BYTES == last.position.0 / STRETCH_BYTES) {
                Some(_) if is_first => {}
                Some(entry) => *entry = last,
                None => kept.push(last),
            }
        }
        prefix
    }

    fn thin(&mut self, entries_max: usize) {
        while self.entries().len() > entries_max {
            (self.interval, self.is_sparse) = (self.interval.saturating_mul(2), true);
            let interval = self.interval;
            self.index.entries_mut().dedup_by_key(|entry| entry.position.0 / interval);
        }
    }

    fn update_next_entry(&mut self) {
        let next = |last: &IndexEntry| (last.position.0 / self.interval + 1) * self.interval;
        self.next_entry = Position(self.entries().last().map_or(0, next));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::checksum::crc32c;
    use crate::id::Offset;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn it_stays_within_its_limit_and_locates_every_batch(
            lengths in prop::collection::vec(17..3_000_usize, 2..600),
            interval in prop::sample::select(vec![4 << 10, 64 << 10]),
        ) {
            let (mut index, mut dense, mut at, mut starts) = (SegmentIndex::new(32), Index::new(), Position(4096), vec![]);
            for (number, length) in (0..).zip(lengths) {
                let header = BatchHeader { first: Offset(number), store_time_ms: number + 1, ..BatchHeader::default() };
                index.note(at, &header);
                dense.note(at, &header);
                starts.push(at);
                at = at.plus(8 * length);
            }
            prop_assert!(index.entries().len() <= 32 && dense.entries().len() <= index.rebuilt_entries_max());
            prop_assert_eq!(index.store_times_ms(), (1, starts.len() as u64));
            for (number, start) in (0..).zip(&starts) {
                let found = index.locate(Offset(number));
                prop_assert!(found <= *start && start.since(found) <= at.0 / 4 + 4096);
            }
            let prefix = index.prefix(at, interval);
            let bytes = prefix.encode();
            prop_assert!(Index::decode(&bytes, prefix.entries().len() as u32, crc32c(&bytes)).is_ok());
            let last = prefix.entries().last().map(|last| last.position);
            prop_assert!(prefix.entries().len() == 1 || last == starts.last().copied());
        }
    }
}
