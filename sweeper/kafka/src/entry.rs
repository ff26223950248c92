//! Iteration over the records of a decompressed batch.

use super::varint::take;
use std::ops::Range;

/// A record without its headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// Offset relative to the batch's base offset.
    pub delta: u32,
    /// Timestamp in milliseconds.
    pub time_ms: i64,
    /// The key. Null differs from empty.
    pub key: Option<&'a [u8]>,
    /// The value, or `None` for a tombstone.
    pub value: Option<&'a [u8]>,
}

/// Yields each record with its byte range. Malformed data yields a final `None` item.
#[derive(Clone, Debug)]
pub struct Entries<'a> {
    length: usize,
    rest: &'a [u8],
    left: i32,
    base_time_ms: i64,
}

impl<'a> Entries<'a> {
    /// Iterates over `records` records in `bytes`, with timestamps relative to `base_time_ms`.
    #[must_use]
    pub fn new(bytes: &'a [u8], records: i32, base_time_ms: i64) -> Entries<'a> {
        Entries { length: bytes.len(), rest: bytes, left: records, base_time_ms }
    }

    fn read(&mut self) -> Option<Entry<'a>> {
        let mut record = field(&mut self.rest)??;
        let (_attributes, rest) = record.split_first()?;
        record = rest;
        let time_ms = self.base_time_ms.saturating_add(take(&mut record)?);
        let delta = take(&mut record)?.try_into().ok()?;
        let (key, value) = (field(&mut record)?, field(&mut record)?);
        let headers = take(&mut record)?;
        for _ in 0..u32::try_from(headers).ok()? {
            field(&mut record)??;
            field(&mut record)?;
        }
        record.is_empty().then_some(Entry { delta, time_ms, key, value })
    }
}

/// The headers of the record in one of the ranges that [`Entries`] yields.
#[must_use]
pub fn headers(mut bytes: &[u8]) -> Option<Vec<strandline::Header<'_>>> {
    let record = &mut field(&mut bytes)??.get(1..)?;
    let _time_offset_key_value = (take(record)?, take(record)?, field(record)?, field(record)?);
    (0..take(record)?).map(|_| Some(strandline::Header { name: field(record)??, value: field(record)? })).collect()
}

/// Reads a length-prefixed field, where a length of -1 means null. Returns `None` if the input is truncated.
fn field<'a>(from: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let length = take(from)?;
    if length == -1 {
        return Some(None);
    }
    let (field, rest) = from.split_at_checked(length.try_into().ok()?)?;
    *from = rest;
    Some(Some(field))
}

impl<'a> Iterator for Entries<'a> {
    type Item = Option<(Entry<'a>, Range<usize>)>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.left <= 0 {
            // Trailing bytes after the last record are malformed.
            let is_clean = std::mem::take(&mut self.rest).is_empty();
            return if is_clean { None } else { Some(None) };
        }
        self.left -= 1;
        let start = self.length - self.rest.len();
        let entry = self.read();
        if entry.is_none() {
            (self.left, self.rest) = (0, &[]);
        }
        Some(entry.map(|entry| (entry, start..self.length - self.rest.len())))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{BatchHeader, HEADER_BYTES, own};
    use super::*;
    use proptest::prelude::*;

    type Field = Option<Vec<u8>>;

    fn field() -> impl Strategy<Value = Field> {
        prop::option::of(prop::collection::vec(any::<u8>(), 0..40))
    }

    proptest! {
        #[test]
        fn records_read_back_as_they_were_written(
            records in prop::collection::vec((prop::option::of(0..1_000_000_i64), field(), field()), 1..20),
            damage in any::<(prop::sample::Index, u8)>(),
        ) {
            let batch = own::batch(0, records.iter().map(|(time, key, value)| (*time, key.as_deref(), value.as_deref(), &[][..])));
            let header = BatchHeader::check(&batch).expect("a good batch");
            let read: Option<Vec<_>> = Entries::new(&batch[HEADER_BYTES..], header.records, header.base_time_ms).collect();
            let read: Vec<(Field, Field)> = read.expect("records").into_iter()
                .map(|(entry, _)| (entry.key.map(<[u8]>::to_vec), entry.value.map(<[u8]>::to_vec))).collect();
            let expected: Vec<(Field, Field)> = records.into_iter().map(|(_, key, value)| (key, value)).collect();
            prop_assert_eq!(read, expected);
            // Iteration over corrupt data must terminate without a panic.
            let mut bad = batch[HEADER_BYTES..].to_vec();
            let position = damage.0.index(bad.len());
            bad[position] = damage.1;
            prop_assert!(Entries::new(&bad, header.records, 0).count() <= header.records as usize + 1);
        }
    }

    #[test]
    fn trailing_bytes_are_malformed() {
        let batch = own::batch(0, [(None, None, Some(&b"v"[..]), &[][..])]);
        let longer = [&batch[HEADER_BYTES..], b"more"].concat();
        assert_eq!(Entries::new(&longer, 1, 0).last(), Some(None));
    }
}
