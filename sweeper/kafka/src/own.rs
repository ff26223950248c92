//! Builds Kafka batches, for serving native records and for tests.

use super::batch::{HEADER_BYTES, set_length_and_checksum};
use super::varint::put;
use strandline::Header;

/// A record to encode: timestamp in milliseconds, key, value and headers.
pub type Written<'a> = (Option<i64>, Option<&'a [u8]>, Option<&'a [u8]>, &'a [Header<'a>]);

/// Encodes records with consecutive offsets from `base`.
#[must_use]
pub fn batch<'a>(base: u64, records: impl IntoIterator<Item = Written<'a>>) -> Vec<u8> {
    let numbered = records.into_iter().enumerate();
    with_gaps(base, numbered.map(|(delta, record)| (delta as u32, record)), None)
}

/// Encodes records with explicit offset deltas from `base`. `last` overrides the last offset delta.
#[must_use]
pub fn with_gaps<'a>(base: u64, records: impl IntoIterator<Item = (u32, Written<'a>)>, last: Option<u32>) -> Vec<u8> {
    let mut batch = vec![0; HEADER_BYTES];
    let (mut count, mut end, mut time_max_ms) = (0_i32, 0, -1);
    let mut record = Vec::new();
    for (delta, (time_ms, key, value, headers)) in records {
        record.clear();
        record.push(0);
        // The base timestamp is 0, so the delta is the timestamp itself, or -1 for none.
        put(&mut record, time_ms.unwrap_or(-1));
        put(&mut record, delta.into());
        put_field(&mut record, key);
        put_field(&mut record, value);
        put(&mut record, headers.len() as i64);
        for header in headers {
            put_field(&mut record, Some(header.name));
            put_field(&mut record, header.value);
        }
        put(&mut batch, record.len() as i64);
        batch.extend_from_slice(&record);
        (count, end, time_max_ms) = (count + 1, delta, time_max_ms.max(time_ms.unwrap_or(-1)));
    }
    let mut set = |position: usize, bytes: &[u8]| {
        if let Some(field) = batch.get_mut(position..position + bytes.len()) {
            field.copy_from_slice(bytes);
        }
    };
    set(0, &base.to_be_bytes());
    set(16, &[2]);
    set(23, &last.unwrap_or(end).to_be_bytes());
    set(35, &time_max_ms.to_be_bytes());
    // The producer ID, epoch and base sequence are all -1.
    set(43, &[0xff; 14]);
    set(57, &count.to_be_bytes());
    set_length_and_checksum(&mut batch);
    batch
}

/// A control batch that covers the offsets `base..=base + last`. Its one record, at `base`, is a commit marker without
/// a transaction, which clients skip.
#[must_use]
pub fn filler(base: i64, last: u32) -> Vec<u8> {
    let marker: Written<'_> = (None, Some(&[0, 0, 0, 1]), Some(&[0; 6]), &[]);
    let mut batch = with_gaps(base.cast_unsigned(), [(0, marker)], Some(last));
    batch[22] |= 0x20;
    set_length_and_checksum(&mut batch);
    batch
}

fn put_field(record: &mut Vec<u8>, field: Option<&[u8]>) {
    put(record, field.map_or(-1, |field| field.len() as i64));
    record.extend_from_slice(field.unwrap_or_default());
}
