//! Compression as Kafka clients use it: framed LZ4, and Snappy with or without Java's framing.

use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};
use std::io::{Read, Write};
use strandline::cooperate::write_in_steps;
use strandline::{Codec, unpack_up_to};

/// The magic bytes and header size of Java's Snappy framing.
pub(crate) const JAVA_SNAPPY: &[u8] = b"\x82SNAPPY\0";
pub(crate) const JAVA_SNAPPY_BYTES: usize = 16;

/// Decompresses records. Returns `None` if they are corrupt or exceed `limit` bytes.
#[must_use]
pub fn unpack(codec: Codec, packed: &[u8], limit: u32) -> Option<Vec<u8>> {
    match codec {
        Codec::Lz4 if let Some(bytes) = crate::scratch::with_unpacked(codec, packed, <[u8]>::to_vec) => {
            (bytes.len() <= limit as usize).then_some(bytes)
        }
        Codec::Lz4 => {
            let mut bytes = Vec::new();
            let frames = FrameDecoder::new(packed);
            frames.take(u64::from(limit) + 1).read_to_end(&mut bytes).ok()?;
            (bytes.len() <= limit as usize).then_some(bytes)
        }
        Codec::Snappy if packed.starts_with(JAVA_SNAPPY) => unpack_java(packed.get(JAVA_SNAPPY_BYTES..)?, limit),
        codec => unpack_up_to(codec, packed, limit).ok(),
    }
}

/// Decompresses a sequence of length-prefixed Snappy blocks.
fn unpack_java(mut rest: &[u8], limit: u32) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some((length, after)) = rest.split_first_chunk::<4>() {
        let (piece, after) = after.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        let remaining = limit.checked_sub(bytes.len() as u32)?;
        bytes.extend_from_slice(&unpack_up_to(Codec::Snappy, piece, remaining).ok()?);
        rest = after;
    }
    rest.is_empty().then_some(bytes)
}

/// Compresses records in a form that all Kafka clients can read.
#[must_use]
pub fn pack(codec: Codec, bytes: Vec<u8>) -> Option<Vec<u8>> {
    match codec {
        Codec::None => Some(bytes),
        Codec::Gzip => {
            let mut packed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
            write_in_steps(&mut packed, &bytes).ok()?;
            packed.finish().ok()
        }
        Codec::Snappy => snap::raw::Encoder::new().compress_vec(&bytes).ok(),
        Codec::Lz4 => {
            // Use the same block size as Kafka clients, because a consumer must buffer a whole block.
            let blocks = FrameInfo::new().block_size(BlockSize::Max64KB);
            let mut packed = FrameEncoder::with_frame_info(blocks, Vec::new());
            packed.write_all(&bytes).ok()?;
            packed.finish().ok()
        }
        Codec::Zstd => {
            let mut packed = zstd::Encoder::new(Vec::new(), 0).ok()?;
            // Without the size, zstd initializes tables for an arbitrarily large input.
            packed.set_pledged_src_size(Some(bytes.len() as u64)).ok()?;
            write_in_steps(&mut packed, &bytes).ok()?;
            packed.finish().ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Codec; 5] = [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];

    #[test]
    fn slow_codecs_round_trip_when_they_yield_between_steps() {
        use strandline::cooperate::yielding;
        let bytes = b"sea and shore ".repeat(10_000);
        for codec in [Codec::Gzip, Codec::Zstd] {
            let stepped = yielding(true, || pack(codec, bytes.clone())).expect("packed");
            assert!(pack(codec, bytes.clone()).is_some_and(|whole| whole != stepped), "{codec}");
            assert!(yielding(true, || unpack(codec, &stepped, 140_000)) == Some(bytes.clone()), "{codec}");
        }
    }

    #[test]
    fn compression_round_trips_and_respects_the_size_limit() {
        let bytes = b"sea and shore ".repeat(10_000);
        for codec in ALL {
            let packed = pack(codec, bytes.clone()).expect("packed");
            assert_eq!(unpack(codec, &packed, 140_000).as_ref(), Some(&bytes), "{codec}");
            assert_eq!(unpack(codec, &packed, 139_999), None, "{codec}");
            assert_eq!(
                unpack(codec, &packed[..packed.len() / 2], 140_000).filter(|read| *read == bytes),
                None,
                "{codec}"
            );
        }
    }

    #[test]
    fn java_snappy_framing_is_decoded() {
        let piece = |text: &[u8]| {
            let packed = snap::raw::Encoder::new().compress_vec(text).expect("packed");
            [&(packed.len() as u32).to_be_bytes()[..], &packed].concat()
        };
        let front = [JAVA_SNAPPY, &[0, 0, 0, 1, 0, 0, 0, 1]].concat();
        let packed = [front, piece(b"ebb and "), piece(b"flow")].concat();
        assert_eq!(unpack(Codec::Snappy, &packed, 12).as_deref(), Some(&b"ebb and flow"[..]));
        assert_eq!(unpack(Codec::Snappy, &packed, 11), None);
        assert_eq!(unpack(Codec::Snappy, &packed[..packed.len() - 1], 12), None);
    }
}
