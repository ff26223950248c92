//! Records and batches that were read. They share the store's buffers.

use crate::Result;
use std::ops::Range;
use strandline::format::record::{RECORD_HEADER_BYTES, Records};
use strandline::{Header, Offset, SharedSlice, StoredBatch, StoredRecord};

/// A decoded record, without its bytes.
#[derive(Clone, Copy, Debug)]
struct Fields {
    offset: u64,
    timestamp_ms: i64,
    /// Where the record starts in the payload. Its key and value follow its fixed fields.
    start: usize,
    /// Lengths, or -1 for none. With `Option`s, an entry would be copied field by field, which stalls the CPU's next
    /// loads.
    key_bytes: isize,
    value_bytes: isize,
}

impl Fields {
    #[inline]
    fn of(record: &StoredRecord<'_>, start: usize, append_time_ms: i64) -> Fields {
        Fields {
            offset: record.offset.0,
            timestamp_ms: record.timestamp_ms.unwrap_or(append_time_ms),
            start,
            key_bytes: record.key.map_or(-1, |key| key.len() as isize),
            value_bytes: record.value.map_or(-1, |value| value.len() as isize),
        }
    }

    #[inline]
    fn key(&self) -> Option<Range<usize>> {
        let start = self.start + RECORD_HEADER_BYTES;
        Some(start..start + usize::try_from(self.key_bytes).ok()?)
    }

    #[inline]
    fn value(&self) -> Option<Range<usize>> {
        let start = self.start + RECORD_HEADER_BYTES + self.key_bytes.max(0) as usize;
        Some(start..start + usize::try_from(self.value_bytes).ok()?)
    }
}

/// A record that was read. It keeps its read's buffer alive, so copy what you keep for long.
#[derive(Clone, Debug)]
pub struct Entry {
    payload: SharedSlice,
    fields: Fields,
}

impl Entry {
    /// Its offset in the log.
    #[must_use]
    #[inline]
    pub fn offset(&self) -> u64 {
        self.fields.offset
    }

    /// Its key, if it has one.
    #[must_use]
    #[inline]
    pub fn key(&self) -> Option<&[u8]> {
        self.payload.get(self.fields.key()?)
    }

    /// Its value, or `None` for a tombstone.
    #[must_use]
    #[inline]
    pub fn value(&self) -> Option<&[u8]> {
        self.payload.get(self.fields.value()?)
    }

    /// Like [`Entry::key`], to keep or send without a copy.
    #[must_use]
    pub fn shared_key(&self) -> Option<SharedSlice> {
        self.payload.slice(self.fields.key()?)
    }

    /// Like [`Entry::value`], to keep or send without a copy.
    #[must_use]
    pub fn shared_value(&self) -> Option<SharedSlice> {
        self.payload.slice(self.fields.value()?)
    }

    /// The producer's timestamp, or else the append time, in Unix milliseconds.
    #[must_use]
    pub fn timestamp_ms(&self) -> i64 {
        self.fields.timestamp_ms
    }

    /// Its headers, in order.
    pub fn headers(&self) -> impl Iterator<Item = Header<'_>> {
        let mut records = Records::new(&self.payload[self.fields.start..], Offset(0), Offset(u64::MAX), 1);
        records.next().and_then(|record| record.ok()).expect("the record was decoded before").headers()
    }

    /// Its bytes in its batch.
    pub(crate) fn encoded(&self) -> &[u8] {
        let rest = &self.payload[self.fields.start..];
        let mut records = Records::new(rest, Offset(0), Offset(u64::MAX), 1);
        records.next();
        &rest[..rest.len() - records.left()]
    }

    /// Reverses [`Entry::encoded`].
    pub(crate) fn from_encoded(bytes: Vec<u8>, offset: u64, timestamp_ms: i64) -> Result<Entry> {
        let mut records = Records::new(&bytes, Offset(0), Offset(u64::MAX), 1);
        let record = records.next().expect("a record or an error")?;
        let fields = Fields { offset, ..Fields::of(&record, 0, timestamp_ms) };
        Ok(Entry { payload: bytes.into(), fields })
    }
}

/// The records of one batch, as an iterator. Those outside the range that was read are left out.
#[derive(Clone, Debug)]
pub struct Entries {
    /// The last record takes it, which saves a batch of one record two atomic operations.
    payload: Option<SharedSlice>,
    fields: smallvec::IntoIter<Fields, 1>,
}

impl Entries {
    pub(crate) fn next_offset(&self) -> Option<u64> {
        self.fields.as_slice().first().map(|fields| fields.offset)
    }

    #[inline]
    pub(crate) fn decode(batch: StoredBatch, offsets: &Range<u64>) -> Result<Entries> {
        let mut records = batch.records();
        let length = records.left();
        let append_time_ms = batch.store_time_ms() as i64;
        let mut fields =
            smallvec::SmallVec::with_capacity((batch.record_count() as usize).min(length / RECORD_HEADER_BYTES));
        loop {
            let start = length - records.left();
            let Some(record) = records.next().transpose()? else {
                return Ok(Entries { payload: Some(batch.into_unpacked()?), fields: fields.into_iter() });
            };
            if offsets.contains(&record.offset.0) {
                fields.push(Fields::of(&record, start, append_time_ms));
            }
        }
    }
}

impl Iterator for Entries {
    type Item = Entry;

    #[inline]
    fn next(&mut self) -> Option<Entry> {
        let fields = self.fields.next()?;
        let payload = if self.fields.len() == 0 { self.payload.take() } else { self.payload.clone() };
        Some(Entry { payload: payload?, fields })
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        self.fields.size_hint()
    }
}

impl ExactSizeIterator for Entries {}
