//! What the records of a batch are: looked at, each of them, before the batch is stored.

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
pub fn look(batch: &[u8], header: &BatchHeader) -> Result<Seen, RecordError> {
    let mut records = Cow::Borrowed(batch.get(HEADER_BYTES..).unwrap_or_default());
    if header.codec != Codec::None {
        records = codec::unpack(header.codec, &records, UNPACKED_BYTES_MAX).ok_or(RecordError::Records)?.into();
    }
    let mut seen = Seen::default();
    for (place, entry) in Entries::new(&records, header.records, header.base_time_ms).enumerate() {
        let (entry, _) = entry.filter(|(entry, _)| entry.delta as usize == place).ok_or(RecordError::Records)?;
        seen.keyless |= entry.key.is_none();
        seen.tombstones |= entry.value.is_none();
    }
    Ok(seen)
}
