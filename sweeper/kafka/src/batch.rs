//! Record batch headers and their validation.

use strandline::Codec;

/// Size of a batch header in bytes.
pub const HEADER_BYTES: usize = 61;

/// The position from which the checksum covers the batch.
pub(super) const CHECKED_FROM: usize = 21;

/// The size of the base offset and length fields, which the batch length excludes.
const LENGTH_BYTES: usize = 12;

/// Masks for the attributes field.
const CODEC_BITS: i16 = 0x07;
const TRANSACTIONAL: i16 = 0x10;
const CONTROL: i16 = 0x20;
pub(super) const LOG_APPEND_TIME: i16 = 0x08;

/// Why a record batch is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The data is shorter or longer than one batch.
    #[error("expected a record batch of {stated} bytes, got {given}: send exactly one batch per partition")]
    Length {
        /// Length according to the header.
        stated: u64,
        /// Actual length.
        given: u64,
    },
    /// The record format is not version 2.
    #[error("unsupported record format {magic}: use a client that writes format 2 (Kafka 0.11 or newer)")]
    Magic {
        /// The magic byte.
        magic: i8,
    },
    /// The checksum does not match.
    #[error("record batch checksum mismatch: resend the batch")]
    Checksum,
    /// The compression codec is unknown.
    #[error("unknown compression codec {codec}")]
    Codec {
        /// Codec ID.
        codec: i16,
    },
    /// The batch is empty, or its record count does not match its last offset delta.
    #[error("invalid record count {records} for a batch with last offset delta {last}")]
    Count {
        /// Record count.
        records: i32,
        /// Last offset delta.
        last: i32,
    },
    /// Transactional and control batches are not supported.
    #[error("transactions are not supported: use a producer without transactional.id")]
    Transaction,
    /// The records cannot be decoded.
    #[error("the batch contains malformed records")]
    Records,
}

/// A parsed record batch header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// Base offset.
    pub base: i64,
    /// Compression codec.
    pub codec: Codec,
    /// Whether the batch is part of a transaction.
    pub transactional: bool,
    /// Whether this is a control batch.
    pub control: bool,
    /// Last offset delta.
    pub last: i32,
    /// Base timestamp in milliseconds.
    pub base_time_ms: i64,
    /// Maximum timestamp in milliseconds, or -1.
    pub time_max_ms: i64,
    /// Producer ID, or -1 if the producer is not idempotent.
    pub producer: i64,
    /// Producer epoch.
    pub epoch: i16,
    /// Base sequence number.
    pub sequence: i32,
    /// Record count.
    pub records: i32,
}

/// The `N` bytes at a position in a header. The caller has checked the header's length.
pub(super) fn at<const N: usize>(bytes: &[u8], position: usize) -> [u8; N] {
    bytes.get(position..).and_then(|rest| rest.first_chunk::<N>()).copied().unwrap_or([0; N])
}

impl BatchHeader {
    /// Parses the header. `bytes` must hold exactly one batch.
    ///
    /// # Errors
    /// [`RecordError::Length`], [`RecordError::Magic`], [`RecordError::Codec`].
    pub fn read(bytes: &[u8]) -> Result<BatchHeader, RecordError> {
        let given = bytes.len() as u64;
        if bytes.len() < HEADER_BYTES {
            return Err(RecordError::Length { stated: HEADER_BYTES as u64, given });
        }
        let magic = i8::from_be_bytes(at(bytes, 16));
        if magic != 2 {
            return Err(RecordError::Magic { magic });
        }
        let stated = u64::from(u32::from_be_bytes(at(bytes, 8))) + LENGTH_BYTES as u64;
        if stated != given {
            return Err(RecordError::Length { stated, given });
        }
        let attributes = i16::from_be_bytes(at(bytes, CHECKED_FROM));
        let codec = match attributes & CODEC_BITS {
            0 => Codec::None,
            1 => Codec::Gzip,
            2 => Codec::Snappy,
            3 => Codec::Lz4,
            4 => Codec::Zstd,
            codec => return Err(RecordError::Codec { codec }),
        };
        Ok(BatchHeader {
            base: i64::from_be_bytes(at(bytes, 0)),
            codec,
            transactional: attributes & TRANSACTIONAL != 0,
            control: attributes & CONTROL != 0,
            last: i32::from_be_bytes(at(bytes, 23)),
            base_time_ms: i64::from_be_bytes(at(bytes, 27)),
            time_max_ms: i64::from_be_bytes(at(bytes, 35)),
            producer: i64::from_be_bytes(at(bytes, 43)),
            epoch: i16::from_be_bytes(at(bytes, 51)),
            sequence: i32::from_be_bytes(at(bytes, 53)),
            records: i32::from_be_bytes(at(bytes, 57)),
        })
    }

    /// Like [`BatchHeader::read`], and also validates the checksum, record count and batch type.
    ///
    /// # Errors
    /// [`RecordError`].
    pub fn check(bytes: &[u8]) -> Result<BatchHeader, RecordError> {
        let header = BatchHeader::read(bytes)?;
        let checked = bytes.get(CHECKED_FROM..).unwrap_or_default();
        if u32::from_be_bytes(at(bytes, 17)) != strandline::format::checksum::crc32c(checked) {
            return Err(RecordError::Checksum);
        }
        if header.transactional || header.control {
            return Err(RecordError::Transaction);
        }
        let (records, last) = (header.records, header.last);
        if records < 1 || last != records - 1 {
            return Err(RecordError::Count { records, last });
        }
        Ok(header)
    }
}

/// The timestamp of all records of a `LogAppendTime` batch. `None` for a `CreateTime` batch.
#[must_use]
pub fn append_time_ms(batch: &[u8]) -> Option<i64> {
    (i16::from_be_bytes(at(batch, CHECKED_FROM)) & LOG_APPEND_TIME != 0).then(|| i64::from_be_bytes(at(batch, 35)))
}

/// Sets the base offset and zeroes the leader epoch. The checksum covers neither.
pub fn place(batch: &mut [u8], base: u64) {
    if let Some(front) = batch.first_chunk_mut::<8>() {
        *front = base.to_be_bytes();
    }
    if let Some(epoch) = batch.get_mut(12..16) {
        epoch.fill(0);
    }
}

/// Writes the length and checksum of an otherwise finished batch.
pub(super) fn set_length_and_checksum(batch: &mut [u8]) {
    let length = (batch.len().saturating_sub(LENGTH_BYTES)) as u32;
    let crc = strandline::format::checksum::crc32c(batch.get(CHECKED_FROM..).unwrap_or_default());
    for (position, number) in [(8, length), (17, crc)] {
        if let Some(field) = batch.get_mut(position..position + 4) {
            field.copy_from_slice(&number.to_be_bytes());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::own;
    use super::*;

    fn batch() -> Vec<u8> {
        own::batch(7, [(Some(5), Some(&b"key"[..]), Some(&b"value"[..]), &[][..]), (None, None, Some(b"v"), &[])])
    }

    /// Checks the test batch after overwriting some bytes and recomputing its checksum.
    fn changed(position: usize, to: &[u8]) -> Result<BatchHeader, RecordError> {
        let mut batch = batch();
        batch[position..position + to.len()].copy_from_slice(to);
        let crc = strandline::format::checksum::crc32c(&batch[CHECKED_FROM..]);
        batch[17..21].copy_from_slice(&crc.to_be_bytes());
        BatchHeader::check(&batch)
    }

    #[test]
    fn a_valid_header_is_parsed() {
        let header = BatchHeader::check(&batch()).expect("a good batch");
        assert_eq!((header.base, header.records, header.last, header.codec), (7, 2, 1, Codec::None));
        assert_eq!((header.time_max_ms, header.producer), (5, -1));
    }

    #[test]
    fn a_flipped_bit_is_noticed_wherever_the_checksum_covers_it() {
        let good = batch();
        for bit in CHECKED_FROM * 8..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(BatchHeader::check(&bad).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn each_invalid_batch_gets_a_specific_error() {
        let (good, length) = (batch(), batch().len() as u64);
        let cut = BatchHeader::check(&good[..good.len() - 1]);
        assert_eq!(cut, Err(RecordError::Length { stated: length, given: length - 1 }));
        assert_eq!(BatchHeader::check(&[]), Err(RecordError::Length { stated: 61, given: 0 }));
        assert_eq!(changed(16, &[1]), Err(RecordError::Magic { magic: 1 }));
        assert_eq!(changed(22, &[5]), Err(RecordError::Codec { codec: 5 }));
        assert_eq!(changed(22, &[0x10]), Err(RecordError::Transaction));
        assert_eq!(changed(22, &[0x20]), Err(RecordError::Transaction));
        assert_eq!(changed(57, &3_i32.to_be_bytes()), Err(RecordError::Count { records: 3, last: 1 }));
        assert_eq!(changed(57, &0_i32.to_be_bytes()), Err(RecordError::Count { records: 0, last: 1 }));
    }

    #[test]
    fn setting_the_base_offset_keeps_the_checksum_valid() {
        let mut batch = batch();
        place(&mut batch, 1 << 40);
        assert_eq!(BatchHeader::check(&batch).map(|header| header.base), Ok(1 << 40));
    }
}
