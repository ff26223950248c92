//! Validates each record of a batch before the batch is stored.

use super::batch::{BatchHeader, HEADER_BYTES, RecordError};
use super::codec;
use super::entry::Entries;
use super::layout::UNPACKED_BYTES_MAX;
use std::borrow::Cow;
use strandline::Codec;

/// Properties of a batch's records that matter to compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// At least one record has no key.
    pub keyless: bool,
    /// At least one record is a tombstone.
    pub tombstones: bool,
}

/// Validates every record and checks their count and offsets against the header.
///
/// # Errors
/// [`RecordError::Records`].
pub fn inspect(batch: &[u8], header: &BatchHeader) -> Result<Seen, RecordError> {
    scan(&records(batch, header)?, header).map(|(seen, _)| seen)
}

pub(super) fn records<'a>(batch: &'a [u8], header: &BatchHeader) -> Result<Cow<'a, [u8]>, RecordError> {
    let stored = batch.get(HEADER_BYTES..).unwrap_or_default();
    if header.codec == Codec::None {
        return Ok(stored.into());
    }
    codec::unpack(header.codec, stored, UNPACKED_BYTES_MAX).map(Cow::from).ok_or(RecordError::Records)
}

/// Validates decompressed records, and also returns their largest timestamp.
pub(super) fn scan(records: &[u8], header: &BatchHeader) -> Result<(Seen, i64), RecordError> {
    let (mut seen, mut time_max_ms) = (Seen::default(), -1);
    for (position, entry) in Entries::new(records, header.records, header.base_time_ms).enumerate() {
        let (entry, _) = entry.filter(|(entry, _)| entry.delta as usize == position).ok_or(RecordError::Records)?;
        seen.keyless |= entry.key.is_none();
        seen.tombstones |= entry.value.is_none();
        time_max_ms = entry.time_ms.max(time_max_ms);
    }
    Ok((seen, time_max_ms))
}
