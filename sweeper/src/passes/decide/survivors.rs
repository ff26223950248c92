//! Compaction, phase 2: selects the records to keep.
//!
//! The latest record of each key is kept. The first pass that leaves no older value of a tombstone's key stamps its
//! batch with the time, and a pass after `delete_retention_ms` removes it. A tombstone after skipped data is never
//! stamped, because removing it could resurrect a value.

use super::announced::PrefetchQueue;
use super::clock::Now;
use super::key_map::KeyMap;
use super::key_scan::{Prediction, SegmentScans};
use strandline::{Cleaned, Offset};

/// The time inputs of a compaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms {
    /// The time of the pass.
    pub now: Now,
    /// How long a tombstone is kept after compaction stamps it. `None` means forever.
    pub delete_retention_ms: Option<u64>,
}

/// The batch header fields that compaction needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchSpan {
    /// Its first offset.
    pub first: Offset,
    /// Its exclusive end offset.
    pub end: Offset,
    /// When compaction stamped its tombstones, in Unix ms, or 0 if it has not.
    pub horizon_ms: u64,
}

/// The compaction decision for a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// Keep it.
    Stays,
    /// Remove it: its key has a newer record.
    Superseded,
    /// Remove it: it is a tombstone past its retention.
    TombstoneExpired,
}

/// Decides which records to keep, from a finished key map. Queries can be repeated and made in any order.
#[derive(Debug)]
pub struct Survivors {
    keys: KeyMap,
    prefetch: PrefetchQueue,
    scans: SegmentScans,
    before: Cleaned,
    terms: Terms,
    /// The exclusive end of the mapped offsets.
    end: Offset,
    /// The first offset of skipped data, which may hold an older value of any key.
    skipped_from: Option<Offset>,
}

impl Survivors {
    pub(super) fn new(
        (keys, scans): (KeyMap, SegmentScans),
        before: Cleaned,
        terms: Terms,
        end: Offset,
        skipped_from: Option<Offset>,
    ) -> Survivors {
        Survivors { keys, prefetch: PrefetchQueue::default(), scans, before, terms, end, skipped_from }
    }

    /// Marks the data at `from` as skipped. Later tombstones are neither stamped nor removed.
    pub fn pass_over(&mut self, from: Offset) {
        self.prefetch.clear();
        self.skipped_from = Some(self.skipped_from.map_or(from, |lower| lower.min(from)));
    }

    /// Advances the time during a long pass.
    pub fn note_time(&mut self, wall_ms: u64) {
        self.terms.now.ms = wall_ms.max(self.terms.now.ms);
    }

    /// The exclusive end of the mapped offsets. Later records are kept.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Predicts the effect on the segment `base..end` without reading it, if possible.
    #[must_use]
    pub fn foresee(&self, base: Offset, end: Offset) -> Option<Prediction> {
        self.scans.foresee(base, end)
    }

    /// Queues a key of the next batch for prefetching.
    pub fn announce(&mut self, key: Option<&[u8]>, offset: Offset) {
        if let Some(key) = key.filter(|_| offset < self.end) {
            self.prefetch.add(&self.keys, offset, key);
        }
    }

    /// Prefetches the queued keys.
    pub fn begin_batch(&mut self) {
        self.prefetch.begin(&self.keys);
    }

    /// Decides one record of `batch`.
    #[must_use]
    pub fn verdict(&self, batch: &BatchSpan, offset: Offset, key: Option<&[u8]>, is_tombstone: bool) -> Verdict {
        let Some(key) = key.filter(|_| offset < self.end) else { return Verdict::Stays };
        let key = self.prefetch.hash(&self.keys, offset, key);
        if self.keys.newest(key).is_some_and(|newest| newest > offset) {
            return Verdict::Superseded;
        }
        if is_tombstone && self.has_expired(batch) { Verdict::TombstoneExpired } else { Verdict::Stays }
    }

    /// The tombstone stamp to write for `batch`: the existing one, the current time, or 0 for none yet.
    #[must_use]
    pub fn horizon_ms(&self, batch: &BatchSpan) -> u64 {
        let is_first = batch.horizon_ms == 0 && self.is_clean_below(batch) && self.terms.now.held.is_none();
        if is_first { self.terms.now.ms } else { batch.horizon_ms }
    }

    /// When the retention of the batch's tombstones started, in Unix ms, or 0 if they cannot currently be removed.
    #[must_use]
    pub fn waits_since_ms(&self, batch: &BatchSpan) -> u64 {
        // A batch that was not stamped because the clock is untrusted is due in the next pass.
        if self.is_clean_below(batch) { self.horizon_ms(batch).max(1) } else { 0 }
    }

    /// The new checkpoint. `eligible_end` is the end of the eligible segments, and `tombstones_ms` the oldest nonzero
    /// [`Survivors::waits_since_ms`].
    #[must_use]
    pub fn cleaned(&self, eligible_end: Offset, tombstones_ms: u64) -> Cleaned {
        let to = self.end.max(self.before.to);
        // This pass did not scan the tombstones up to the previous checkpoint, so keep their time.
        let unscanned_ms = if self.end.min(eligible_end) < to { self.before.tombstones_ms } else { 0 };
        let known = [tombstones_ms, unscanned_ms].into_iter().filter(|ms| *ms != 0);
        let map_from = self.skipped_from.map_or(self.end, |from| from.min(self.end));
        Cleaned { to, map_from, tombstones_ms: known.min().unwrap_or_default() }
    }

    pub(crate) fn terms(&self) -> Terms {
        self.terms
    }

    /// The first offset of skipped data, if there is any.
    pub(crate) fn skipped_from(&self) -> Option<Offset> {
        self.skipped_from
    }

    fn has_expired(&self, batch: &BatchSpan) -> bool {
        let Terms { now, delete_retention_ms: Some(retention_ms) } = self.terms else { return false };
        let is_over = now.age_ms(batch.horizon_ms).is_some_and(|age_ms| age_ms > retention_ms);
        batch.horizon_ms != 0 && is_over && !self.is_after_skipped(batch)
    }

    /// Whether this pass leaves no older record of any key in the batch.
    pub(crate) fn is_clean_below(&self, batch: &BatchSpan) -> bool {
        batch.end <= self.end && !self.is_after_skipped(batch)
    }

    fn is_after_skipped(&self, batch: &BatchSpan) -> bool {
        self.skipped_from.is_some_and(|from| batch.end > from)
    }
}
