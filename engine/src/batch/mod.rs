//! Building and reading record batches. A batch is the unit of atomicity and of checksums.
//!
//! Batches are encoded, compressed and checksummed on the caller's thread, before offsets are assigned.
#![cfg_attr(not(test), deny(clippy::indexing_slicing, clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod builder;
mod foreign;
mod in_place;
mod memory;
mod stored;

use crate::format::batch::{BatchHeader, ENCRYPTED, HOST_BYTES};
use crate::id::Offset;
use std::fmt;

pub use crate::format::batch::{Codec, Flags};
pub use crate::format::record::{DecodeError, Header, Headers, Record, StoredRecord};
pub use builder::BatchBuilder;
pub use foreign::ForeignBatch;
pub(crate) use in_place::prepare_buffer;
pub use memory::{ReadBytes, ReadMemory, SharedBytes, SharedSlice};
pub use stored::StoredBatch;

/// Size limits for a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchLimits {
    /// The maximum record count.
    pub records_max: u32,
    /// The maximum payload size in bytes.
    pub bytes_max: u32,
}

/// An error building a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The record limit was reached.
    #[error("the batch has reached its limit of {limit} records; start another one")]
    TooManyRecords {
        /// The maximum record count.
        limit: u32,
    },
    /// The payload would exceed its size limit.
    #[error("the batch would have {size} bytes with this record; at most {limit} are allowed")]
    TooLarge {
        /// The maximum payload size in bytes.
        limit: u32,
        /// The payload size including the rejected record.
        size: u64,
    },
    /// The timestamp is `i64::MIN`, which is reserved to mean no timestamp.
    #[error("the timestamp {} ms is reserved to mean no timestamp; omit it instead", i64::MIN)]
    Timestamp,
    /// The batch has no records.
    #[error("the batch has no records")]
    Empty,
    /// The store cannot compress with this codec.
    #[error("the store cannot compress with {0}; compress the records yourself and append a foreign batch")]
    NotOurs(&'static str),
    /// A foreign batch has no payload.
    #[error("the foreign batch has no payload")]
    NoPayload,
    /// A foreign batch declares an invalid uncompressed size.
    #[error("the foreign batch declares an invalid uncompressed size of {stated} bytes; use 1 to {limit}, or omit it")]
    Uncompressed {
        /// The declared size.
        stated: u32,
        /// The maximum size. An uncompressed payload must declare exactly this.
        limit: u32,
    },
}

/// A batch that is ready to be appended.
#[derive(Clone, Eq)]
pub struct Batch {
    /// The payload is the end of this buffer, from `payload_start`.
    pub(crate) buffer: Vec<u8>,
    pub(crate) payload_start: u16,
    pub(crate) payload_crc: u32,
    pub(crate) record_count: u32,
    /// How many offsets it covers. This exceeds `record_count` in a copy of a compacted batch.
    pub(crate) span: u32,
    pub(crate) codec: Codec,
    /// The uncompressed payload size, or 0 for a foreign batch that did not declare it.
    pub(crate) uncompressed_bytes: u32,
    pub(crate) flags: Flags,
    /// `i64::MIN` for none, which keeps this type small.
    pub(crate) client_time_max_ms: i64,
    pub(crate) host: [u8; HOST_BYTES],
}

impl Batch {
    /// A copy of a stored batch, or of an empty batch that covers offsets removed by compaction.
    pub(crate) fn copy(header: &BatchHeader, payload: &[u8]) -> Batch {
        let BatchHeader { payload_crc, records, codec, uncompressed_bytes, flags, client_time_max_ms, host, .. } =
            *header;
        let span = header.end.since(header.first) as u32;
        Batch {
            buffer: payload.to_vec(),
            payload_start: 0,
            payload_crc,
            record_count: records,
            span,
            codec,
            uncompressed_bytes,
            flags,
            client_time_max_ms: client_time_max_ms.unwrap_or(i64::MIN),
            host,
        }
    }

    /// The payload as it will be stored, possibly compressed.
    #[must_use]
    #[inline]
    pub fn payload(&self) -> &[u8] {
        self.buffer.get(self.payload_start.into()..).unwrap_or_default()
    }

    /// The number of records, which is also the number of offsets used.
    #[must_use]
    pub fn record_count(&self) -> u32 {
        self.record_count
    }

    /// The CRC32C of the payload.
    #[must_use]
    pub fn payload_crc(&self) -> u32 {
        self.payload_crc
    }

    /// How the payload is compressed.
    #[must_use]
    pub fn codec(&self) -> Codec {
        self.codec
    }

    /// The uncompressed payload size, or `None` for a foreign batch that did not declare it.
    #[must_use]
    pub fn uncompressed_bytes(&self) -> Option<u32> {
        Some(self.uncompressed_bytes & !ENCRYPTED).filter(|bytes| *bytes != 0)
    }

    /// The flags that summarize the records.
    #[must_use]
    pub fn flags(&self) -> Flags {
        self.flags
    }

    /// The largest client timestamp, in milliseconds.
    #[must_use]
    pub fn client_time_max_ms(&self) -> Option<i64> {
        Some(self.client_time_max_ms).filter(|ms| *ms != i64::MIN)
    }

    /// The payload's length without what encryption adds. Limits apply to this.
    pub(crate) fn plaintext_bytes(&self) -> usize {
        let is_encrypted = self.uncompressed_bytes & crate::format::batch::ENCRYPTED != 0;
        self.payload().len().saturating_sub(if is_encrypted { crate::format::key::OVERHEAD_BYTES } else { 0 })
    }

    /// The opaque application metadata.
    #[must_use]
    pub fn host_bytes(&self) -> &[u8; HOST_BYTES] {
        &self.host
    }

    /// Returns the buffer for reuse with [`BatchBuilder::with_buffer`].
    #[must_use]
    pub fn into_payload(mut self) -> Vec<u8> {
        self.buffer.drain(..usize::from(self.payload_start));
        self.buffer
    }

    /// The header for this batch at offset `first`. The log fills in the store times, `durable_to`, `epoch` and `store_incarnation`,
    /// which are zero here.
    #[must_use]
    pub(crate) fn header(&self, first: Offset) -> BatchHeader {
        BatchHeader {
            payload_bytes: self.payload().len() as u32,
            payload_crc: self.payload_crc,
            first,
            end: first.plus(u64::from(self.span)),
            client_time_max_ms: self.client_time_max_ms(),
            records: self.record_count,
            codec: self.codec,
            flags: self.flags,
            host: self.host,
            uncompressed_bytes: self.uncompressed_bytes,
            ..BatchHeader::default()
        }
    }
}

impl PartialEq for Batch {
    fn eq(&self, other: &Batch) -> bool {
        self.header(Offset(0)) == other.header(Offset(0)) && self.payload() == other.payload()
    }
}

/// Omits the payload, because batches appear in errors that may be logged.
impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Batch({} records, {} bytes, codec {})", self.record_count, self.payload().len(), self.codec)
    }
}
