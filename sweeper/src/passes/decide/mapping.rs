//! Compaction, phase 1: maps each key in the dirty part to its latest offset.

use super::announced::PrefetchQueue;
use super::key_map::{KeyMap, MapIsFull};
use super::key_scan::SegmentScans;
use super::survivors::{Survivors, Terms};
use strandline::{Cleaned, Offset};

/// Builds the key map. If the map fills up, the log is compacted up to that record.
#[derive(Debug, Default)]
pub struct Mapping {
    keys: KeyMap,
    prefetch: PrefetchQueue,
    scans: SegmentScans,
    before: Cleaned,
    from: Offset,
    full_at: Option<Offset>,
    skipped_from: Option<Offset>,
}

impl Mapping {
    /// Starts at the previous compaction's checkpoint.
    #[must_use]
    pub fn begin(keys: KeyMap, before: Cleaned) -> Mapping {
        Mapping { keys, before, from: before.map_from, ..Mapping::default() }
    }

    /// Starts at the dirty part, after previously skipped data, which could otherwise prevent progress forever.
    /// Tombstones after the skipped data are kept.
    #[must_use]
    pub fn begin_above(keys: KeyMap, before: Cleaned) -> Mapping {
        Mapping { from: before.to, skipped_from: Some(before.map_from), ..Mapping::begin(keys, before) }
    }

    /// The first offset to map.
    #[must_use]
    pub fn from(&self) -> Offset {
        self.from
    }

    /// Marks the start of a segment.
    pub fn begin_segment(&mut self, base: Offset) {
        self.scans.begin(base);
    }

    /// Marks a segment as completely scanned.
    pub fn end_segment(&mut self, base: Offset, end: Offset) {
        if base >= self.from && !self.is_full() {
            self.scans.end(end);
        }
    }

    /// Queues a key of the next batch for prefetching.
    pub fn announce(&mut self, key: Option<&[u8]>, offset: Offset) {
        if let Some(key) = key.filter(|_| offset >= self.from && !self.is_full()) {
            self.prefetch.add(&self.keys, offset, key);
        }
    }

    /// Prefetches the queued keys.
    pub fn begin_batch(&mut self) {
        self.prefetch.begin(&self.keys);
    }

    /// Adds a record. A record without a key is never superseded.
    pub fn note(&mut self, key: Option<&[u8]>, offset: Offset, is_tombstone: bool) {
        if offset < self.from || self.is_full() {
            return;
        }
        self.scans.note(key.is_some() && !is_tombstone);
        let Some(key) = key else { return };
        match self.keys.note(self.prefetch.hash(&self.keys, offset, key), offset) {
            Ok(older) => older.into_iter().for_each(|older| self.scans.mark_superseded(older)),
            Err(MapIsFull) => self.full_at = Some(offset),
        }
    }

    /// Marks the data at `from` as skipped because it is corrupt or opaque.
    pub fn pass_over(&mut self, from: Offset) {
        self.prefetch.clear();
        self.scans.note(false);
        self.skipped_from = Some(self.skipped_from.map_or(from, |lower| lower.min(from)));
    }

    /// Whether a key did not fit.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.full_at.is_some()
    }

    /// Whether the data skipped last time was skipped again. If so, restart with [`Mapping::begin_above`].
    #[must_use]
    pub fn meets_the_same_again(&self) -> bool {
        self.from < self.before.to && self.skipped_from.is_some_and(|from| from <= self.from)
    }

    /// Finishes the map at `end`, or where it filled up.
    #[must_use]
    pub fn end(self, end: Offset, terms: Terms) -> Survivors {
        let end = self.full_at.unwrap_or(end).max(self.from);
        Survivors::new((self.keys, self.scans), self.before, terms, end, self.skipped_from)
    }
}
