//! Lets compaction read and rewrite Kafka batches.

use super::batch::{HEADER_BYTES, set_length_and_checksum};
use super::codec;
use super::entry::Entries;
use strandline::{BatchLayout, Codec, StoredRecord};

/// Maximum decompressed size of a batch in bytes.
pub const UNPACKED_BYTES_MAX: u32 = 64 << 20;

/// The Kafka batch format, for [`strandline::Config::layout`].
#[derive(Clone, Copy, Debug, Default)]
pub struct KafkaLayout;

impl BatchLayout for KafkaLayout {
    fn sift(&self, payload: &[u8], packed: Codec, keeps: &mut dyn FnMut(&StoredRecord<'_>) -> bool) -> Option<Vec<u8>> {
        // Leave transactional batches alone, since the transaction's outcome is unknown here.
        let (header, records) = super::decompress(payload)
            .filter(|(header, _)| header.codec == packed && !header.transactional && !header.control)?;
        let (front, append_time_ms) = (payload.get(..HEADER_BYTES)?, super::batch::append_time_ms(payload));
        let (mut kept, mut count, mut time_max_ms) = (Vec::new(), 0_i32, None);
        for (entry, span) in Entries::new(&records, header.records, header.base_time_ms).flatten() {
            let time_ms = append_time_ms.or(Some(entry.time_ms)).filter(|time_ms| *time_ms >= 0);
            if keeps(&StoredRecord::of_a_host(entry.delta, time_ms, entry.key, entry.value)) {
                kept.extend_from_slice(records.get(span)?);
                (count, time_max_ms) = (count + 1, time_ms.max(time_max_ms));
            }
        }
        // The base offset and last offset delta are unchanged.
        let mut batch = [front, &codec::pack(packed, kept)?].concat();
        batch.get_mut(57..HEADER_BYTES)?.copy_from_slice(&count.to_be_bytes());
        batch.get_mut(35..43)?.copy_from_slice(&time_max_ms.unwrap_or(-1).to_be_bytes());
        set_length_and_checksum(&mut batch);
        Some(batch)
    }
}

#[cfg(test)]
mod tests {
    use super::super::own;
    use super::*;

    /// A compressed batch of four records.
    fn batch(packed: Codec) -> Vec<u8> {
        let keys = [b"a", b"b", b"a", b"c"];
        let plain = own::batch(40, keys.map(|key| (Some(9), Some(&key[..]), Some(&b"value"[..]), &[][..])));
        let records = codec::pack(packed, plain[HEADER_BYTES..].to_vec()).expect("packed");
        let mut batch = [&plain[..HEADER_BYTES], &records].concat();
        let number = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];
        batch[22] = number.iter().position(|codec| *codec == packed).expect("known") as u8;
        set_length_and_checksum(&mut batch);
        batch
    }

    #[test]
    fn a_filtered_batch_is_valid_and_keeps_its_offsets() {
        for packed in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            let left = KafkaLayout.sift(&batch(packed), packed, &mut |record| record.offset.0 >= 2).expect("read");
            let header = crate::BatchHeader::read(&left).expect("a batch");
            assert_eq!((header.base, header.last, header.records, header.codec), (40, 3, 2, packed));
            let records = codec::unpack(packed, &left[HEADER_BYTES..], 1_000).expect("unpacked");
            let deltas: Vec<_> = Entries::new(&records, 2, 0).flatten().map(|(entry, _)| entry.delta).collect();
            assert_eq!(deltas, [2, 3], "{packed}");
            assert_eq!(strandline::format::checksum::crc32c(&left[21..]).to_be_bytes(), left[17..21], "{packed}");
        }
    }

    #[test]
    fn a_truncated_batch_is_kept_without_calling_the_filter() {
        let mut cut = batch(Codec::None);
        cut.truncate(cut.len() - 3);
        set_length_and_checksum(&mut cut);
        assert_eq!(KafkaLayout.sift(&cut, Codec::None, &mut |_| panic!("the filter was called")), None);
    }
}
