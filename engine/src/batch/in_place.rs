//! Lays a large payload out so that it can be written straight from the producer's buffer, without a copy.
//!
//! Direct I/O needs block-aligned memory. So the payload starts one batch header after a block boundary, and the buffer
//! has space for the padding that follows it. If the buffer moves afterwards, the batch is just copied like any other.

use super::Batch;
use crate::format::batch::HEADER_BYTES;
use strandline_disk::BLOCK;

/// A smaller payload costs less to copy than to pad and to write by itself.
pub(crate) const IN_PLACE_FROM_BYTES: usize = 128 << 10;
/// Space after the payload for encryption's trailer, and for an empty batch that pads to the next block boundary.
const TRAILING_BYTES: usize = 2 * BLOCK;

/// Empties `buffer` for a payload of `bytes`. For a large payload, it then adds alignment padding and space for the
/// batch header.
pub(crate) fn prepare_buffer(buffer: &mut Vec<u8>, bytes: usize) {
    buffer.clear();
    if bytes >= IN_PLACE_FROM_BYTES {
        let capacity = BLOCK + HEADER_BYTES + bytes + TRAILING_BYTES;
        if buffer.capacity() < capacity {
            *buffer = Vec::with_capacity(capacity);
        }
        buffer.resize(buffer.as_ptr().addr().wrapping_neg() % BLOCK + HEADER_BYTES, 0);
    }
}

/// The largest payload for which [`prepare_buffer`] keeps this buffer.
pub(super) fn payload_capacity(buffer: &Vec<u8>) -> usize {
    buffer.capacity().saturating_sub(BLOCK + HEADER_BYTES + TRAILING_BYTES)
}

impl Batch {
    /// The buffer index for the batch header, if a write of `length` bytes can be issued straight from the buffer.
    pub(crate) fn header_index(&self, length: usize) -> Option<usize> {
        let index = usize::from(self.payload_start).checked_sub(HEADER_BYTES)?;
        let is_aligned = (self.buffer.as_ptr().addr() + index).is_multiple_of(BLOCK);
        (is_aligned && self.payload().len() >= IN_PLACE_FROM_BYTES && index + length <= self.buffer.capacity())
            .then_some(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, BatchLimits, Codec, ForeignBatch, Record};
    use crate::format::batch::total_length;

    const LIMITS: BatchLimits = BatchLimits { records_max: 1_000, bytes_max: 1 << 20 };

    fn fill(mut builder: BatchBuilder, records: usize, bytes: usize) -> BatchBuilder {
        for number in 0..records {
            builder.push(&Record { value: Some(&vec![number as u8; bytes]), ..Record::default() }).expect("space");
        }
        builder
    }

    fn is_in_place(batch: &Batch) -> bool {
        batch.header_index(total_length(batch.payload().len()) + BLOCK + HEADER_BYTES).is_some()
    }

    #[test]
    fn a_large_batch_is_aligned_whatever_buffer_it_starts_in() {
        for capacity in [0, 100, 128 << 10, 140 << 10, 300 << 10, 2 << 20] {
            for (records, bytes) in [(1, 200_000), (128, 1_024), (900, 1_100), (3, 1_000)] {
                let plain = fill(BatchBuilder::new(LIMITS), records, bytes);
                let pooled = fill(BatchBuilder::pooled(LIMITS, Vec::with_capacity(capacity)), records, bytes);
                assert_eq!(pooled.payload_bytes(), plain.payload_bytes());
                let compressed = pooled.clone().build_compressed(Codec::Lz4);
                assert_eq!(compressed, plain.clone().build_compressed(Codec::Lz4));
                let (pooled, plain) = (pooled.build().expect("records"), plain.build().expect("records"));
                assert_eq!(is_in_place(&pooled), records != 3, "{records} records in {capacity} bytes");
                assert_eq!(pooled, plain);
                assert_eq!(pooled.into_payload(), plain.payload());
            }
        }
    }

    #[test]
    fn a_foreign_payload_excludes_what_precedes_it() {
        let sent = vec![7; 200_000];
        let mut payload = vec![1; 10];
        prepare_buffer(&mut payload, sent.len());
        let start = payload.len();
        payload.extend(&sent);
        let batch = Batch::foreign_from(start, ForeignBatch { payload, records: 1, ..ForeignBatch::default() }, LIMITS);
        assert!(is_in_place(batch.as_ref().expect("valid")));
        assert_eq!(
            batch,
            Batch::foreign(ForeignBatch { payload: sent, records: 1, ..ForeignBatch::default() }, LIMITS)
        );
    }
}
