//! Foreign batches, which the application encodes itself.
//!
//! The store keeps the payload, the record count and the declared metadata, and never parses the payload.

use super::{Batch, BatchError, BatchLimits};
use crate::format::batch::{Codec, Flags, HOST_BYTES, PAYLOAD_BYTES_MAX};
use crate::format::checksum::crc32c;

/// A batch that the application encoded and compressed itself, such as a Kafka record batch from a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignBatch {
    /// The payload, stored and returned verbatim.
    pub payload: Vec<u8>,
    /// The payload's compression codec. It is only recorded, so any codec is allowed.
    pub codec: Codec,
    /// The number of records, which is also the number of offsets used.
    pub records: u32,
    /// The largest client timestamp, in milliseconds.
    pub client_time_max_ms: Option<i64>,
    /// Whether some record is a tombstone.
    pub has_tombstones: bool,
    /// Whether some record has no key.
    pub has_keyless: bool,
    /// The uncompressed payload size, if known.
    pub uncompressed_bytes: Option<u32>,
    /// Opaque application metadata for the batch header.
    pub host: [u8; HOST_BYTES],
}

impl Batch {
    /// Wraps an application-encoded payload, which reads return verbatim. Key lookups skip it, and so does compaction
    /// unless a [`BatchLayout`](crate::BatchLayout) is configured.
    ///
    /// # Errors
    /// [`BatchError`] if the batch is empty, exceeds `limits`, or has an invalid timestamp or uncompressed size.
    pub fn foreign(batch: ForeignBatch, limits: BatchLimits) -> Result<Batch, BatchError> {
        Batch::foreign_from(0, batch, limits)
    }

    /// As [`Batch::foreign`], for a payload that begins at index `start` of a buffer from
    /// [`Log::buffer_for`](crate::Log::buffer_for).
    pub fn foreign_from(start: usize, batch: ForeignBatch, limits: BatchLimits) -> Result<Batch, BatchError> {
        let BatchLimits { records_max, bytes_max } = limits;
        let payload_start = u16::try_from(start).map_err(|_| BatchError::NoPayload)?;
        let payload = batch.payload.get(start..).unwrap_or_default();
        let (size, limit) = (payload.len() as u64, bytes_max.min(PAYLOAD_BYTES_MAX));
        match batch.records {
            0 => return Err(BatchError::Empty),
            records if records > records_max => return Err(BatchError::TooManyRecords { limit: records_max }),
            _ => {}
        }
        match size {
            0 => return Err(BatchError::NoPayload),
            size if size > u64::from(limit) => return Err(BatchError::TooLarge { limit, size }),
            _ => {}
        }
        if batch.client_time_max_ms == Some(i64::MIN) {
            return Err(BatchError::Timestamp);
        }
        let (least, most) =
            if batch.codec == Codec::None { (size as u32, size as u32) } else { (1, PAYLOAD_BYTES_MAX) };
        if let Some(stated) = batch.uncompressed_bytes.filter(|stated| !(least..=most).contains(stated)) {
            return Err(BatchError::Uncompressed { stated, limit: most });
        }
        let ForeignBatch { has_tombstones, has_keyless, .. } = batch;
        Ok(Batch {
            payload_crc: crc32c(payload),
            buffer: batch.payload,
            payload_start,
            record_count: batch.records,
            span: batch.records,
            codec: batch.codec,
            uncompressed_bytes: batch.uncompressed_bytes.unwrap_or(0),
            flags: Flags { has_tombstones, has_keyless, is_foreign: true },
            client_time_max_ms: batch.client_time_max_ms.unwrap_or(i64::MIN),
            host: batch.host,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::batch::BatchHeader;
    use crate::id::{Offset, Uid};
    use strandline_disk::Position;

    const LIMITS: BatchLimits = BatchLimits { records_max: 3, bytes_max: 10 };

    fn example() -> ForeignBatch {
        ForeignBatch {
            payload: b"ten bytes!".to_vec(),
            codec: Codec::Gzip,
            records: 3,
            client_time_max_ms: Some(-7),
            has_tombstones: true,
            has_keyless: false,
            uncompressed_bytes: Some(5000),
            host: [9; HOST_BYTES],
        }
    }

    fn refused(change: impl FnOnce(&mut ForeignBatch)) -> Option<BatchError> {
        let mut batch = example();
        change(&mut batch);
        Batch::foreign(batch, LIMITS).err()
    }

    #[test]
    fn declared_metadata_is_stored_in_the_header() {
        let batch = Batch::foreign(example(), LIMITS).expect("exactly at the limits");
        assert_eq!((batch.payload(), batch.record_count()), (&b"ten bytes!"[..], 3));
        let header = batch.header(Offset(100));
        let flags = Flags { has_tombstones: true, has_keyless: false, is_foreign: true };
        assert_eq!((header.first, header.end, header.records), (Offset(100), Offset(103), 3));
        assert_eq!((header.codec, header.flags, header.uncompressed_bytes), (Codec::Gzip, flags, 5000));
        assert_eq!((header.client_time_max_ms, header.host), (Some(-7), [9; HOST_BYTES]));
        assert_eq!(header.payload_crc, crc32c(b"ten bytes!"));
    }

    #[test]
    fn an_invalid_batch_is_rejected_with_a_reason() {
        assert_eq!(refused(|batch| batch.records = 0), Some(BatchError::Empty));
        assert_eq!(refused(|batch| batch.records = 4), Some(BatchError::TooManyRecords { limit: 3 }));
        assert_eq!(refused(|batch| batch.payload.clear()), Some(BatchError::NoPayload));
        assert_eq!(refused(|batch| batch.payload.push(0)), Some(BatchError::TooLarge { limit: 10, size: 11 }));
        assert_eq!(refused(|batch| batch.client_time_max_ms = Some(i64::MIN)), Some(BatchError::Timestamp));
        for (codec, stated, limit) in [
            (Codec::Gzip, 0, PAYLOAD_BYTES_MAX),
            (Codec::Gzip, PAYLOAD_BYTES_MAX + 1, PAYLOAD_BYTES_MAX),
            (Codec::None, 9, 10),
            (Codec::None, 11, 10),
        ] {
            let refused = refused(|batch| (batch.codec, batch.uncompressed_bytes) = (codec, Some(stated)));
            assert_eq!(refused, Some(BatchError::Uncompressed { stated, limit }));
        }
    }

    #[test]
    fn every_accepted_batch_has_a_header_that_round_trips() {
        for codec in [Codec::None, Codec::Lz4, Codec::Zstd, Codec::Gzip, Codec::Snappy] {
            let known = if codec == Codec::None { 10 } else { PAYLOAD_BYTES_MAX };
            for uncompressed_bytes in [None, Some(known)] {
                let foreign = ForeignBatch { codec, uncompressed_bytes, ..example() };
                let header = Batch::foreign(foreign, LIMITS).expect("within the limits").header(Offset(0));
                let bytes = header.encode(Uid(1), Position(0));
                assert_eq!(BatchHeader::decode(&bytes, Uid(1), Position(0), PAYLOAD_BYTES_MAX), Ok(header));
            }
        }
    }
}
