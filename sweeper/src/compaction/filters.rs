//! Sieves: what the store shows its records to when a log is compacted. One notes the keys that go by, the other says what stays, and counts.

use crate::decide::{BatchSpan, Mapping, Survivors, Verdict};
use crate::runtime::stopping::Stopping;
use strandline::format::batch::BatchHeader;
use strandline::{Sieve, StoredRecord};

/// What was seen of the records of some segments, and what becomes of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Records that stay.
    pub kept: u64,
    /// Records that go since there is a newer one of their key.
    pub superseded: u64,
    /// Tombstones that go since they were there for long enough.
    pub tombstones: u64,
    /// Bytes of keys, values and headers that go, before compression.
    pub bytes_gone: u64,
    /// Records without a key. They stay for good: nothing says when one is out of date.
    pub keyless: u64,
    /// Batches that a host laid out. They stay whole, and so do the tombstones above them.
    pub opaque: u64,
    /// Since when the oldest of the tombstones that are left wait for a later pass, wall ms; 0 where none does.
    pub waits_since_ms: u64,
}

impl Tally {
    /// Both together.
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

/// Notes the keys that go by. Everything stays.
pub(crate) struct MapFilter {
    pub(crate) mapping: Mapping,
    pub(crate) progress: Stopping,
}

impl Sieve for MapFilter {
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

/// Says what stays.
pub(crate) struct RetainFilter {
    pub(crate) survivors: Survivors,
    progress: Stopping,
    batch: BatchSpan,
    /// Whether a tombstone of this batch stays. A record with neither key nor value is none: nothing waits for it to go.
    has_tombstones: bool,
    /// Of the walk that is under way, or was the last.
    tally: Tally,
}

impl RetainFilter {
    pub(crate) fn new(survivors: Survivors, progress: Stopping) -> RetainFilter {
        RetainFilter {
            survivors,
            progress,
            batch: BatchSpan::default(),
            has_tombstones: false,
            tally: Tally::default(),
        }
    }

    /// What the last walk came to.
    pub(crate) fn take_tally(&mut self) -> Tally {
        std::mem::take(&mut self.tally)
    }
}

impl Sieve for RetainFilter {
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
        let verdict = self.survivors.verdict(&self.batch, offset, key, value.is_none());
        match verdict {
            Verdict::Stays => self.tally.kept += 1,
            Verdict::Superseded => self.tally.superseded += 1,
            Verdict::TombstoneExpired => self.tally.tombstones += 1,
        }
        self.tally.keyless += u64::from(key.is_none());
        match verdict {
            Verdict::Stays => self.has_tombstones |= key.is_some() && value.is_none(),
            Verdict::Superseded | Verdict::TombstoneExpired => self.tally.bytes_gone += bytes_of(record),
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
