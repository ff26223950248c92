//! A batch that was read and verified, and access to its records.

use super::Batch;
use super::memory::{ReadBytes, SharedBytes, SharedSlice};
use crate::format::batch::{BatchHeader, Codec, ENCRYPTED, HOST_BYTES, verify_payload};
use crate::format::codec::unpack;
use crate::format::key::{KeyId, Trailer};
use crate::format::record::{DecodeError, Records};
use crate::id::Offset;
use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use strandline_disk::Position;
use strandline_disk::prefetch::prefetch;

const PREFETCHED_RECORDS: usize = 256;

/// A checksum-verified batch returned by a read. It keeps the whole read buffer alive, so use [`StoredBatch::detached`]
/// to retain it for long.
#[derive(Clone)]
pub struct StoredBatch {
    position: Position,
    header: BatchHeader,
    bytes: Arc<dyn SharedBytes>,
    payload: Range<usize>,
    /// The payload, decompressed on first use. `None` if the store does not need to decompress it.
    unpacked: Option<Arc<OnceLock<Unpacked>>>,
}

/// The result of decompression, which all clones share.
type Unpacked = Result<Vec<u8>, DecodeError>;

impl SharedBytes for OnceLock<Unpacked> {
    fn bytes(&self) -> &[u8] {
        self.get().and_then(|unpacked| unpacked.as_deref().ok()).unwrap_or_default()
    }
}

impl StoredBatch {
    /// Wraps the batch at `position` whose payload is `bytes[payload]`. Returns `None` if that does not match `header`.
    #[must_use]
    pub fn new(
        position: Position,
        header: BatchHeader,
        bytes: Arc<ReadBytes>,
        payload: Range<usize>,
    ) -> Option<StoredBatch> {
        let is_whole = verify_payload(&header, bytes.get(payload.clone())?);
        is_whole.then(|| StoredBatch::kept(position, header, bytes, payload))
    }

    /// As `new`, for a payload that was verified already, never left memory, or is verified before the batch is handed
    /// out.
    #[inline]
    pub(crate) fn kept(
        position: Position,
        header: BatchHeader,
        bytes: Arc<dyn SharedBytes>,
        payload: Range<usize>,
    ) -> StoredBatch {
        let is_packed = header.codec != Codec::None && !header.flags.is_foreign;
        let unpacked = is_packed.then(|| Arc::new(OnceLock::new()));
        StoredBatch { position, header, bytes, payload, unpacked }
    }

    /// Replaces an encrypted payload with its plaintext.
    pub(crate) fn set_plaintext(&mut self, bytes: Arc<dyn SharedBytes>, payload: Range<usize>, payload_crc: u32) {
        self.header.set_plaintext(payload.len(), payload_crc);
        (self.bytes, self.payload) = (bytes, payload);
    }

    /// Whether the payload matches the header's length and checksum.
    #[must_use]
    pub(crate) fn verifies(&self) -> bool {
        verify_payload(&self.header, self.payload())
    }

    /// The batch's header.
    #[must_use]
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// Copies the batch into its own allocation.
    #[must_use]
    pub fn detached(&self) -> StoredBatch {
        let bytes = ReadBytes::from(self.payload().to_vec());
        StoredBatch::kept(self.position, self.header, Arc::new(bytes), 0..self.payload.len())
    }

    /// Copies the batch for [`Log::follow`](crate::Log::follow) on a replica. Returns `None` if compaction removed any
    /// of its records, or if it is still encrypted; [`Log::replicate`](crate::Log::replicate) copies those too.
    #[must_use]
    pub fn to_batch(&self) -> Option<Batch> {
        let header = &self.header;
        let is_whole = header.records > 0 && header.end.since(header.first) == u64::from(header.records);
        (is_whole && !header.is_encrypted()).then(|| Batch::copy(header, self.payload()))
    }

    /// The batch's position in its segment file.
    #[must_use]
    pub fn position(&self) -> Position {
        self.position
    }

    /// The base offset.
    #[must_use]
    pub fn first(&self) -> Offset {
        self.header.first
    }

    /// One past the last offset.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.header.end
    }

    /// The number of records. Less than `end - first` if compaction removed some.
    #[must_use]
    pub fn record_count(&self) -> u32 {
        self.header.records
    }

    /// The append time in Unix milliseconds.
    #[must_use]
    pub fn store_time_ms(&self) -> u64 {
        self.header.store_time_ms
    }

    /// The opaque application metadata.
    #[must_use]
    pub fn host_bytes(&self) -> &[u8; HOST_BYTES] {
        &self.header.host
    }

    /// The payload as stored, possibly compressed.
    #[must_use]
    pub fn payload(&self) -> &[u8] {
        self.bytes.bytes().get(self.payload.clone()).unwrap_or_default()
    }

    /// Like [`StoredBatch::payload`], to keep or send without a copy.
    #[must_use]
    pub fn shared_payload(&self) -> SharedSlice {
        SharedSlice { owner: self.bytes.clone(), range: self.payload.clone() }
    }

    /// Like [`StoredBatch::unpacked`], to keep or send without a copy.
    ///
    /// # Errors
    /// As [`StoredBatch::unpacked`].
    #[inline]
    pub fn into_unpacked(self) -> Result<SharedSlice, DecodeError> {
        let length = self.unpacked()?.len();
        Ok(match self.unpacked {
            Some(owner) => SharedSlice { owner, range: 0..length },
            None => SharedSlice { owner: self.bytes, range: self.payload },
        })
    }

    /// The addresses of its buffer's reference count and of the byte after it, for prefetching the next batch.
    pub(crate) fn addresses(&self) -> [usize; 2] {
        [Arc::as_ptr(&self.bytes).addr() - 2 * size_of::<usize>(), self.payload().as_ptr_range().end.addr()]
    }

    /// How the payload is compressed.
    #[must_use]
    pub fn codec(&self) -> Codec {
        self.header.codec
    }

    /// The uncompressed payload size, or `None` for a foreign batch that did not declare it.
    #[must_use]
    pub fn uncompressed_bytes(&self) -> Option<u32> {
        Some(self.header.uncompressed_bytes & !ENCRYPTED).filter(|bytes| *bytes != 0)
    }

    /// The size of the payload once the store has decompressed it. A foreign batch stays as it is.
    #[must_use]
    pub fn decoded_bytes(&self) -> usize {
        self.uncompressed_bytes().filter(|_| self.unpacked.is_some()).map_or(self.payload.len(), |bytes| bytes as usize)
    }

    /// The key that the payload is encrypted with. Only a [`View`](crate::view::View) that lacks the key returns
    /// batches still encrypted.
    #[must_use]
    pub fn key(&self) -> Option<KeyId> {
        Some(Trailer::split(self.payload()).filter(|_| self.header.is_encrypted())?.1.key)
    }

    /// Whether the application encoded the payload. The store does not decode such batches.
    #[must_use]
    pub fn is_foreign(&self) -> bool {
        self.header.flags.is_foreign
    }

    /// The decompressed payload. The first caller decompresses it, and all clones share the result.
    ///
    /// # Errors
    /// [`DecodeError`] if the batch is foreign or does not decompress to its declared size.
    #[inline]
    pub fn unpacked(&self) -> Result<&[u8], DecodeError> {
        let BatchHeader { codec, uncompressed_bytes, .. } = self.header;
        if self.header.is_encrypted() {
            return Err(DecodeError::Field { index: 0, field: "it is encrypted" });
        }
        if self.is_foreign() {
            return Err(DecodeError::Foreign(codec.name()));
        }
        let Some(unpacked) = &self.unpacked else { return Ok(self.payload()) };
        match unpacked.get_or_init(|| unpack(codec, self.payload(), uncompressed_bytes)) {
            Ok(bytes) => Ok(bytes),
            Err(error) => Err(*error),
        }
    }

    /// Iterates over the records, decompressing if needed. A foreign batch yields only [`DecodeError::Foreign`].
    #[must_use]
    #[inline]
    pub fn records(&self) -> Records<'_> {
        match self.unpacked() {
            Ok(payload) if self.header.records == 1 => Records::new(payload, self.header.first, self.header.end, 1),
            Ok(payload) => {
                // A record's position depends on the previous one, so without prefetching the cache misses are serial.
                let stride = (payload.len() / self.header.records.max(1) as usize).max(64);
                payload.iter().step_by(stride).take(PREFETCHED_RECORDS).for_each(|start| prefetch(start));
                Records::new(payload, self.header.first, self.header.end, self.header.records)
            }
            Err(error) => Records::refused(error),
        }
    }
}

impl fmt::Debug for StoredBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (first, end, codec) = (self.first(), self.end(), self.codec());
        write!(f, "StoredBatch({first} to {end} at {}, {} bytes, codec {codec})", self.position, self.payload.len())
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Batch, BatchBuilder, BatchLimits, ForeignBatch, Record};
    use super::*;
    use proptest::prelude::*;

    const LIMITS: BatchLimits = BatchLimits { records_max: 100, bytes_max: 100_000 };

    fn builder(values: &[&[u8]]) -> BatchBuilder {
        let mut builder = BatchBuilder::new(LIMITS);
        for value in values {
            builder.push(&Record { value: Some(value), ..Record::default() }).expect("fits");
        }
        builder
    }

    fn stored_as(header: BatchHeader, payload: &[u8]) -> StoredBatch {
        let bytes = [b"before", payload, b"behind"].concat();
        StoredBatch::new(Position(4096), header, Arc::new(bytes.into()), 6..6 + payload.len()).expect("a good payload")
    }

    fn stored(batch: &Batch) -> StoredBatch {
        stored_as(batch.header(Offset(40)), batch.payload())
    }

    fn values(batch: &StoredBatch) -> Result<Vec<Vec<u8>>, DecodeError> {
        batch.records().map(|record| record.map(|record| record.value.unwrap_or_default().to_vec())).collect()
    }

    #[test]
    fn a_batch_is_given_to_another_replica_as_it_was_appended_unless_records_are_missing() {
        let packed = builder(&[&b"again and ".repeat(30), b"two"]).build_compressed(Codec::Zstd).expect("records");
        let foreign = ForeignBatch { payload: vec![7; 30], records: 3, host: [5; 32], ..ForeignBatch::default() };
        let foreign = Batch::foreign(foreign, LIMITS).expect("a batch");
        for batch in [builder(&[b"one"]).build().expect("a record"), packed, foreign] {
            let copied = stored(&batch).to_batch().expect("nothing is missing");
            assert_eq!((copied.header(Offset(40)), copied.payload()), (batch.header(Offset(40)), batch.payload()));
            let header = BatchHeader { end: Offset(1_000), ..batch.header(Offset(40)) };
            assert!(stored_as(header, batch.payload()).to_batch().is_none());
        }
    }

    #[test]
    fn records_read_the_same_whatever_they_are_compressed_with() {
        let long = b"again and ".repeat(30);
        for codec in [Codec::None, Codec::Lz4, Codec::Zstd] {
            let batch = stored(&builder(&[b"one", &long, b""]).build_compressed(codec).expect("three records"));
            assert_eq!((batch.codec(), batch.is_foreign()), (codec, false));
            assert_eq!(batch.uncompressed_bytes(), Some(3 * 28 + 3 + 300));
            assert_eq!(batch.payload().len() < 300, codec != Codec::None);
            assert_eq!(values(&batch), Ok(vec![b"one".to_vec(), long.clone(), Vec::new()]));
            assert_eq!(batch.records().next().map(|record| record.map(|record| record.offset)), Some(Ok(Offset(40))));
        }
    }

    #[test]
    fn a_payload_is_unpacked_once_for_all_clones() {
        let batch = stored(&builder(&[&[7; 500]]).build_compressed(Codec::Zstd).expect("a record"));
        let clone = batch.clone();
        let unpacked = clone.unpacked().expect("good").as_ptr();
        assert_eq!(batch.unpacked().expect("good").as_ptr(), unpacked);
        let plain = stored(&builder(&[b"v"]).build().expect("a record"));
        assert_eq!(plain.unpacked().expect("good").as_ptr(), plain.payload().as_ptr(), "nothing is copied");
    }

    #[test]
    fn a_payload_that_does_not_match_its_header_is_rejected() {
        let batch = builder(&[b"v"]).build().expect("a record");
        let (header, length) = (batch.header(Offset(0)), batch.payload().len());
        let handed_out =
            |bytes: Vec<u8>, payload| StoredBatch::new(Position(0), header, Arc::new(bytes.into()), payload).is_some();
        let mut corrupt = batch.payload().to_vec();
        assert!(handed_out(corrupt.clone(), 0..length));
        assert!(!handed_out(corrupt.clone(), 0..length - 1));
        assert!(!handed_out(corrupt.clone(), 0..length + 1));
        corrupt[length - 1] ^= 1;
        assert!(!handed_out(corrupt, 0..length));
    }

    #[test]
    fn a_foreign_payload_is_returned_unchanged_and_is_not_decoded() {
        for codec in [Codec::None, Codec::Lz4, Codec::Zstd, Codec::Gzip, Codec::Snappy] {
            let payload = builder(&[&[7; 500]]).build_compressed(Codec::Zstd).expect("a record").into_payload();
            let foreign = ForeignBatch { payload: payload.clone(), codec, records: 3, ..ForeignBatch::default() };
            let batch = stored(&Batch::foreign(foreign, LIMITS).expect("within the limits"));
            assert_eq!((batch.payload(), batch.codec(), batch.is_foreign()), (&payload[..], codec, true));
            assert_eq!((batch.record_count(), batch.end(), batch.uncompressed_bytes()), (3, Offset(43), None));
            assert_eq!(values(&batch), Err(DecodeError::Foreign(codec.name())));
            assert_eq!(batch.unpacked(), Err(DecodeError::Foreign(codec.name())));
        }
    }

    #[test]
    fn a_wrong_length_yields_an_error_and_no_records() {
        let batch = builder(&[&[7; 500]]).build_compressed(Codec::Lz4).expect("a record");
        for uncompressed_bytes in [0, 527, 529] {
            let lying = BatchHeader { uncompressed_bytes, ..batch.header(Offset(0)) };
            let refused = DecodeError::Unpack { codec: "lz4", stated: uncompressed_bytes };
            assert_eq!(values(&stored_as(lying, batch.payload())), Err(refused));
        }
    }

    proptest! {
        /// A valid checksum does not imply a valid payload, since the application may have built it.
        #[test]
        fn any_payload_is_read_without_panic(
            bytes in prop::collection::vec(any::<u8>(), 1..200),
            codec in prop::sample::select(vec![Codec::None, Codec::Lz4, Codec::Zstd]),
            uncompressed_bytes in 0..2000_u32,
            damage in prop::option::of((any::<prop::sample::Index>(), any::<u8>())),
        ) {
            let mut payload = builder(&[&bytes, &bytes]).build_compressed(codec).expect("two records").into_payload();
            let uncompressed_bytes = if damage.is_some() { 2 * (28 + bytes.len() as u32) } else { uncompressed_bytes };
            if let Some((at, byte)) = damage {
                let at = at.index(payload.len());
                payload[at] = byte;
            }
            let header = BatchHeader {
                payload_bytes: payload.len() as u32,
                payload_crc: crate::format::checksum::crc32c(&payload),
                end: Offset(2),
                records: 2,
                codec,
                uncompressed_bytes,
                ..BatchHeader::default()
            };
            prop_assert!(stored_as(header, &payload).records().count() <= 3);
        }
    }
}
