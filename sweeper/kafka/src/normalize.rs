//! Converts a producer's batch to the form that is stored, and decompresses stored batches.

use super::batch::{CHECKED_FROM, LOG_APPEND_TIME, at, place, set_length_and_checksum};
use super::{BatchHeader, Entries, HEADER_BYTES, RecordError, Seen, codec, seen};
use std::borrow::Cow;
use strandline::Codec;

/// Validates a batch's records and recomputes the header fields that a broker must not trust: base offset, leader
/// epoch, attributes and maximum timestamp. Converts it to `codec`, and stamps it with `append_time_ms` if given.
///
/// # Errors
/// [`RecordError::Records`].
pub fn normalize(
    batch: &[u8],
    header: &BatchHeader,
    codec: Codec,
    append_time_ms: Option<i64>,
) -> Result<(Vec<u8>, Seen), RecordError> {
    let (records, sent_header) =
        (seen::records(batch, header)?, batch.get(..HEADER_BYTES).ok_or(RecordError::Records)?);
    let (seen, time_max_ms) = seen::scan(&records, header)?;
    let mut stored = if codec == header.codec {
        batch.to_vec()
    } else {
        [sent_header, &codec::pack(codec, records.into_owned()).ok_or(RecordError::Records)?].concat()
    };
    rewrite_header(&mut stored, sent_header, codec, append_time_ms, time_max_ms);
    Ok((stored, seen))
}

/// Like [`normalize`], but keeps the codec, appends to `buffer`, and is fast enough for a network thread. `inspect`
/// receives the decompressed records. Returns `None` for an invalid batch and for one that decompresses to more than
/// 1 MiB, which [`normalize`] tells apart.
pub fn normalize_small(
    batch: &[u8],
    header: &BatchHeader,
    append_time_ms: Option<i64>,
    mut buffer: Vec<u8>,
    inspect: impl FnOnce(&[u8]),
) -> Option<(Vec<u8>, Seen)> {
    let (sent_header, packed) = batch.split_at_checked(HEADER_BYTES)?;
    let scan = |records: &[u8]| seen::scan(records, header).inspect(|_| inspect(records));
    let (seen, time_max_ms) = crate::scratch::with_unpacked(header.codec, packed, scan)?.ok()?;
    let start = buffer.len();
    buffer.extend_from_slice(batch);
    rewrite_header(buffer.split_at_mut(start).1, sent_header, header.codec, append_time_ms, time_max_ms);
    Some((buffer, seen))
}

/// Sets the header fields that the broker decides. `sent_header` is the header as the producer sent it.
fn rewrite_header(stored: &mut [u8], sent_header: &[u8], codec: Codec, append_time_ms: Option<i64>, time_max_ms: i64) {
    let codec_bits = match codec {
        Codec::None => 0,
        Codec::Gzip => 1,
        Codec::Snappy => 2,
        Codec::Lz4 => 3,
        Codec::Zstd => 4,
    };
    stored[CHECKED_FROM..][..2]
        .copy_from_slice(&(codec_bits | append_time_ms.map_or(0, |_| LOG_APPEND_TIME)).to_be_bytes());
    stored[35..43].copy_from_slice(&append_time_ms.unwrap_or(time_max_ms).to_be_bytes());
    if !stored.starts_with(sent_header) {
        set_length_and_checksum(stored);
    }
    place(stored, 0);
}

/// The header and decompressed records of a payload, if it is a well-formed Kafka batch with a valid checksum.
#[must_use]
pub fn decompress(payload: &[u8]) -> Option<(BatchHeader, Cow<'_, [u8]>)> {
    let header = BatchHeader::read(payload).ok().filter(|_| {
        u32::from_be_bytes(at(payload, 17)) == strandline::format::checksum::crc32c(&payload[CHECKED_FROM..])
    })?;
    let records = seen::records(payload, &header).ok()?;
    Entries::new(&records, header.records, header.base_time_ms)
        .all(|entry| entry.is_some())
        .then_some((header, records))
}
