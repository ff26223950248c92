//! Decompresses ordinary batches into a buffer that each thread reuses. The cost depends on their real size, whatever
//! block or window size they declare.

use std::cell::Cell;
use std::io::Read;
use strandline::Codec;
use twox_hash::XxHash32;

/// Fits the largest batch of a client with default settings.
const BUFFER_BYTES: usize = 1 << 20;

struct Scratch {
    buffer: Vec<u8>,
    zstd: Option<zstd::bulk::Decompressor<'static>>,
}

thread_local! {
    static SCRATCH: Cell<Option<Scratch>> = const { Cell::new(None) };
}

/// Calls `read` with the decompressed bytes. Returns `None` if they are too large, corrupt or framed in a rare way.
pub(crate) fn with_unpacked<T>(codec: Codec, packed: &[u8], read: impl FnOnce(&[u8]) -> T) -> Option<T> {
    let mut scratch = SCRATCH.take().unwrap_or_else(|| Scratch { buffer: vec![0; BUFFER_BYTES], zstd: None });
    let out = &mut scratch.buffer[..];
    let records = match codec {
        Codec::None => Some(packed),
        Codec::Gzip => gzip(packed, out),
        Codec::Snappy => snappy(packed, out),
        Codec::Lz4 => lz4(packed, out),
        Codec::Zstd => {
            scratch.zstd.get_or_insert_default().decompress_to_buffer(packed, out).ok().map(|end| &out[..end])
        }
    };
    let result = records.map(read);
    SCRATCH.set(Some(scratch));
    result
}

fn gzip<'a>(packed: &[u8], out: &'a mut [u8]) -> Option<&'a [u8]> {
    let mut decoder = flate2::bufread::GzDecoder::new(packed);
    let mut end = 0;
    while let read @ 1.. = decoder.read(&mut out[end..]).ok()? {
        end += read;
    }
    (end < out.len() && decoder.get_ref().is_empty()).then_some(&out[..end])
}

fn snappy<'a>(packed: &[u8], out: &'a mut [u8]) -> Option<&'a [u8]> {
    let mut decoder = snap::raw::Decoder::new();
    if !packed.starts_with(crate::codec::JAVA_SNAPPY) {
        return decoder.decompress(packed, out).ok().map(|end| &out[..end]);
    }
    let mut rest = packed.get(crate::codec::JAVA_SNAPPY_BYTES..)?;
    let mut end = 0;
    while !rest.is_empty() {
        let length = u32::from_be_bytes(take(&mut rest)?) as usize;
        end += decoder.decompress(rest.split_off(..length)?, &mut out[end..]).ok()?;
    }
    Some(&out[..end])
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    rest.split_off(..N)?.try_into().ok()
}

/// One frame of independent blocks, as Kafka's clients write it. A frame decoder would clear a buffer of the declared
/// block size, up to 4 MiB.
fn lz4<'a>(packed: &[u8], out: &'a mut [u8]) -> Option<&'a [u8]> {
    const BLOCK_CHECKSUMS: u8 = 0x10;
    const CONTENT_SIZE: u8 = 0x08;
    const CONTENT_CHECKSUM: u8 = 0x04;
    const UNCOMPRESSED: u32 = 1 << 31;
    let descriptor = packed.strip_prefix(&[0x04, 0x22, 0x4d, 0x18])?;
    let mut rest = descriptor;
    let [flags, block_code @ (0x40 | 0x50 | 0x60 | 0x70)] = take(&mut rest)? else { return None };
    let size = if flags & CONTENT_SIZE == 0 { None } else { Some(u64::from_le_bytes(take(&mut rest)?)) };
    let header_sum = (XxHash32::oneshot(0, &descriptor[..descriptor.len() - rest.len()]) >> 8) as u8;
    if flags & !(BLOCK_CHECKSUMS | CONTENT_SIZE | CONTENT_CHECKSUM) != 0x60 || take(&mut rest)? != [header_sum] {
        return None;
    }
    let verifies = |rest: &mut &[u8], flag: u8, bytes: &[u8]| {
        flags & flag == 0 || take(rest) == Some(XxHash32::oneshot(0, bytes).to_le_bytes())
    };
    let block_max = 1 << (8 + (block_code >> 3));
    let mut end = 0;
    while let length @ 1.. = u32::from_le_bytes(take(&mut rest)?) {
        let block = rest.split_off(..(length & !UNCOMPRESSED) as usize)?;
        let written = if length & UNCOMPRESSED == 0 {
            lz4_flex::block::decompress_into(block, &mut out[end..]).ok()?
        } else {
            out.get_mut(end..end + block.len())?.copy_from_slice(block);
            block.len()
        };
        if written.max(block.len()) > block_max || !verifies(&mut rest, BLOCK_CHECKSUMS, block) {
            return None;
        }
        end += written;
    }
    (verifies(&mut rest, CONTENT_CHECKSUM, &out[..end])
        && rest.is_empty()
        && size.is_none_or(|size| size == end as u64))
    .then_some(&out[..end])
}

#[cfg(test)]
mod tests {
    use super::*;
    use lz4_flex::frame::{BlockSize, FrameEncoder, FrameInfo};
    use std::io::Write;

    #[test]
    fn every_codec_fits_up_to_the_buffer() {
        for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
            for bytes in [1, 200_000, BUFFER_BYTES + 1] {
                let plain = Vec::from_iter((0..bytes).map(|index| (index / 7) as u8));
                let packed = crate::codec::pack(codec, plain.clone()).expect("packed");
                assert_eq!(
                    with_unpacked(codec, &packed, |read| read == plain),
                    (bytes < BUFFER_BYTES).then_some(true),
                    "{codec:?}"
                );
                assert_eq!(with_unpacked(codec, &packed[..packed.len() - 1], <[u8]>::len), None, "{codec:?}");
            }
        }
    }

    #[test]
    fn every_flipped_bit_of_a_checksummed_lz4_frame_is_noticed() {
        let info = FrameInfo::new()
            .block_size(BlockSize::Max4MB)
            .block_checksums(true)
            .content_checksum(true)
            .content_size(Some(500));
        let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
        encoder.write_all(&[7; 500]).expect("written");
        let frame = encoder.finish().expect("a frame");
        assert_eq!(with_unpacked(Codec::Lz4, &frame, <[u8]>::to_vec), Some(vec![7; 500]));
        for bit in 0..8 * frame.len() {
            let mut flipped = frame.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(with_unpacked(Codec::Lz4, &flipped, <[u8]>::len), None, "bit {bit}");
        }
    }
}
