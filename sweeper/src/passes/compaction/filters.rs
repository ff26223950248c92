//! The two compaction filters: one builds the key map, the other selects the records to keep.

use crate::passes::decide::{BatchSpan, Mapping, Survivors, Terms, Verdict};
use crate::passes::runtime::stopping::Stopping;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use strandline::format::batch::BatchHeader;
use strandline::{CompactionFilter, Offset, StoredRecord};

/// Record counts of a compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Records kept.
    pub kept: u64,
    /// Records removed because their key has a newer record.
    pub superseded: u64,
    /// Tombstones removed after `delete_retention_ms`.
    pub tombstones: u64,
    /// Uncompressed key, value and header bytes removed.
    pub bytes_gone: u64,
    /// Records without a key, which compaction always keeps.
    pub keyless: u64,
    /// Batches in an opaque application format. They and all later tombstones are kept.
    pub opaque: u64,
    /// When the oldest remaining tombstone's retention started, in Unix ms, or 0 if none is waiting.
    pub waits_since_ms: u64,
}

impl Tally {
    /// Combines two tallies.
    #[must_use]
    pub fn and(self, other: Tally) -> Tally {
        let waits = [self.waits_since_ms, other.waits_since_ms].into_iter().filter(|ms| *ms != 0);
        Tally {
            kept: self.kept + other.kept,
            superseded: self.superseded + other.superseded,
            tombstones: self.tombstones + other.tombstones,
            bytes_gone: self.bytes_gone + other.bytes_gone,
            keyless: self.keyless + other.keyless,
            opaque: self.opaque + other.opaque,
            waits_since_ms: waits.min().unwrap_or_default(),
        }
    }
}

/// Builds the key map and keeps every record.
pub(crate) struct MapFilter {
    pub(crate) mapping: Mapping,
    pub(crate) progress: Stopping,
}

impl CompactionFilter for MapFilter {
    fn expect(&mut self, record: &StoredRecord<'_>) {
        self.mapping.announce(record.key, record.offset);
    }

    fn begin(&mut self, batch: &BatchHeader, opaque: bool) {
        self.progress.note_progress();
        if opaque && batch.end > self.mapping.from() {
            self.mapping.pass_over(batch.first);
        }
        self.mapping.begin_batch();
    }

    fn keeps(&mut self, record: &StoredRecord<'_>) -> bool {
        self.mapping.note(record.key, record.offset, record.value.is_none());
        true
    }

    fn is_full(&self) -> bool {
        self.mapping.is_full()
    }
}

/// What a log needs of its tombstones, beyond their retention.
#[derive(Clone, Default)]
pub(crate) struct Tombstones {
    /// The record just before this offset is never removed.
    pub(crate) kept_end: Option<Offset>,
    /// The tombstones of keys with this prefix have no retention, since their only reader detects a rewrite.
    pub(crate) transient_prefix: Option<&'static [u8]>,
    /// Receives the offset after the last tombstone that the filter has dropped.
    pub(crate) dropped_end: Arc<AtomicU64>,
}

/// Selects the records to keep.
pub(crate) struct RetainFilter {
    pub(crate) survivors: Survivors,
    tombstones: Tombstones,
    progress: Stopping,
    batch: BatchSpan,
    /// Whether this batch keeps a tombstone. A record without a key never counts as one.
    has_tombstones: bool,
    /// Counts of the current or last scan.
    tally: Tally,
}

impl RetainFilter {
    pub(crate) fn new(survivors: Survivors, tombstones: Tombstones, progress: Stopping) -> RetainFilter {
        RetainFilter {
            survivors,
            tombstones,
            progress,
            batch: BatchSpan::default(),
            has_tombstones: false,
            tally: Tally::default(),
        }
    }

    pub(crate) fn take_tally(&mut self) -> Tally {
        std::mem::take(&mut self.tally)
    }

    fn is_transient(&self, key: Option<&[u8]>) -> bool {
        key.zip(self.tombstones.transient_prefix).is_some_and(|(key, prefix)| key.starts_with(prefix))
    }

    /// Panics unless the rules let this record be dropped. The engine then abandons the rewrite.
    ///
    /// It relies on the batch's offsets, since an application's layout can report any offset for a record.
    fn assert_removable(&self, record: &StoredRecord<'_>, verdict: Verdict) {
        let StoredRecord { offset, key, value, .. } = *record;
        let BatchSpan { first, end, horizon_ms } = self.batch;
        assert!(key.is_some(), "the dropped record at {offset} has a key");
        assert!(first <= self.survivors.end(), "the dropped record at {offset} is covered by the key map");
        if verdict == Verdict::Superseded {
            return;
        }
        assert!(value.is_none(), "the latest record of its key, dropped at {offset}, is a tombstone");
        let skipped_from = self.survivors.skipped_from();
        assert!(skipped_from.is_none_or(|from| end <= from), "the tombstone at {offset} follows no skipped data");
        if !self.is_transient(key) {
            let Terms { now, delete_retention_ms } = self.survivors.terms();
            assert!(now.held.is_none(), "the tombstone at {offset} expires by a trusted clock");
            let is_over = delete_retention_ms.is_some_and(|ms| horizon_ms.saturating_add(ms) < now.ms);
            assert!(horizon_ms != 0 && is_over, "the tombstone at {offset} was kept for delete_retention_ms");
        }
    }
}

impl CompactionFilter for RetainFilter {
    fn restart(&mut self) {
        self.tally = Tally::default();
    }

    fn expect(&mut self, record: &StoredRecord<'_>) {
        self.survivors.announce(record.key, record.offset);
    }

    fn begin(&mut self, batch: &BatchHeader, opaque: bool) {
        self.progress.note_progress();
        let BatchHeader { first, end, tombstone_horizon_ms: horizon_ms, .. } = *batch;
        (self.batch, self.has_tombstones) = (BatchSpan { first, end, horizon_ms }, false);
        if opaque {
            self.tally.opaque += 1;
            self.survivors.pass_over(first);
        }
        self.survivors.begin_batch();
    }

    fn keeps(&mut self, record: &StoredRecord<'_>) -> bool {
        let StoredRecord { offset, key, value, .. } = *record;
        let mut verdict = self.survivors.verdict(&self.batch, offset, key, value.is_none());
        if verdict == Verdict::Stays
            && value.is_none()
            && self.is_transient(key)
            && self.survivors.is_clean_below(&self.batch)
        {
            verdict = Verdict::TombstoneExpired;
        }
        if verdict == Verdict::TombstoneExpired && self.tombstones.kept_end == Some(offset.plus(1)) {
            // Do not count it as a pending tombstone, or its log would be due in every pass.
            self.tally.kept += 1;
            return true;
        }
        match verdict {
            Verdict::Stays => self.tally.kept += 1,
            Verdict::Superseded => self.tally.superseded += 1,
            Verdict::TombstoneExpired => {
                self.tally.tombstones += 1;
                self.tombstones.dropped_end.fetch_max(offset.0 + 1, Ordering::Relaxed);
            }
        }
        self.tally.keyless += u64::from(key.is_none());
        match verdict {
            Verdict::Stays => self.has_tombstones |= key.is_some() && value.is_none(),
            Verdict::Superseded | Verdict::TombstoneExpired => {
                self.assert_removable(record, verdict);
                self.tally.bytes_gone += bytes_of(record);
            }
        }
        verdict == Verdict::Stays
    }

    fn horizon_ms(&mut self, batch: &BatchHeader) -> u64 {
        if !self.has_tombstones {
            return batch.tombstone_horizon_ms;
        }
        let waits_since_ms = self.survivors.waits_since_ms(&self.batch);
        self.tally = self.tally.and(Tally { waits_since_ms, ..Tally::default() });
        self.survivors.horizon_ms(&self.batch)
    }
}

fn bytes_of(record: &StoredRecord<'_>) -> u64 {
    let length = |part: Option<&[u8]>| part.map_or(0, <[u8]>::len);
    let headers = record.headers().map(|header| header.name.len() + length(header.value));
    (length(record.key) + length(record.value) + headers.sum::<usize>()) as u64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::passes::decide::Now;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    /// Whether the record at offset 5 passes the assertions as an expired tombstone, at 100 ms with a retention of 10.
    fn may_expire(key: Option<&[u8]>, value: Option<&[u8]>, horizon_ms: u64, skipped_from: u64) -> bool {
        let terms = Terms { now: Now::trusted(100), delete_retention_ms: Some(10) };
        let mut survivors = Mapping::default().end(Offset(10), terms);
        survivors.pass_over(Offset(skipped_from));
        let tombstones = Tombstones { transient_prefix: Some(b"link"), ..Tombstones::default() };
        let mut filter = RetainFilter::new(survivors, tombstones, Stopping::default());
        filter.batch = BatchSpan { first: Offset(5), end: Offset(6), horizon_ms };
        let record = StoredRecord::of_a_host(5, None, key, value);
        catch_unwind(AssertUnwindSafe(|| filter.assert_removable(&record, Verdict::TombstoneExpired))).is_ok()
    }

    #[test]
    fn dropping_a_record_against_the_rules_panics() {
        assert!(may_expire(Some(b"a"), None, 89, 6));
        assert!(may_expire(Some(b"link"), None, 0, 6), "a transient tombstone has no retention");
        assert!(!may_expire(None, None, 89, 6), "it has no key");
        assert!(!may_expire(Some(b"a"), Some(b""), 89, 6), "it has a value");
        assert!(!may_expire(Some(b"a"), None, 90, 6), "it is too young");
        assert!(!may_expire(Some(b"a"), None, 0, 6), "it has no stamp");
        assert!(!may_expire(Some(b"link"), None, 89, 5), "skipped data may hold an older value");
    }
}
