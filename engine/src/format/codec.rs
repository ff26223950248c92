//! Payload compression. The declared uncompressed size bounds allocation and must match exactly.

use super::batch::PAYLOAD_BYTES_MAX;
use super::record::DecodeError;
use lz4_flex::block::{CompressTable, compress_into_with_table, decompress_into, get_maximum_output_size};
use std::cell::RefCell;
use std::io::Read;
use strandline_disk::cooperate::{ReadInSteps, needs_steps, write_in_steps};
use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::{BLOCKSIZE_MAX, ResetDirective};

/// The level at which we write zstd: its own default.
const ZSTD_LEVEL: i32 = 3;

/// A thread's scratch buffer is freed after a batch if it is larger than this.
const SCRATCH_BYTES_MAX: usize = 4 << 20;

/// How a payload is compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Codec {
    /// Uncompressed.
    #[default]
    None,
    /// One block of the LZ4 block format.
    Lz4,
    /// One Zstandard frame.
    Zstd,
    /// Gzip, for foreign batches only.
    Gzip,
    /// Snappy, for foreign batches only.
    Snappy,
}

impl Codec {
    pub(super) fn number(self) -> u8 {
        match self {
            Codec::None => 0,
            Codec::Lz4 => 1,
            Codec::Zstd => 2,
            Codec::Gzip => 3,
            Codec::Snappy => 4,
        }
    }

    pub(super) fn of(number: u8) -> Option<Codec> {
        [Codec::None, Codec::Lz4, Codec::Zstd, Codec::Gzip, Codec::Snappy]
            .into_iter()
            .find(|codec| codec.number() == number)
    }

    /// The codec's name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Codec::None => "none",
            Codec::Lz4 => "lz4",
            Codec::Zstd => "zstd",
            Codec::Gzip => "gzip",
            Codec::Snappy => "snappy",
        }
    }

    /// Whether native batches support this codec. The others are for foreign batches only.
    #[must_use]
    pub fn is_ours(self) -> bool {
        matches!(self, Codec::None | Codec::Lz4 | Codec::Zstd)
    }
}

impl std::fmt::Display for Codec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

/// Per-thread compression state. It is reused because creating it costs more than compressing a small batch.
struct Compressors {
    scratch: Vec<u8>,
    lz4: CompressTable,
    zstd: Option<Compressor<'static>>,
}

/// A compressed payload's buffer is never shrunk below this capacity.
const CAPACITY_MIN: usize = 16 << 10;

thread_local! {
    static COMPRESSORS: RefCell<Compressors> =
        RefCell::new(Compressors { scratch: Vec::new(), lz4: CompressTable::default(), zstd: None });
    static DECOMPRESSOR: RefCell<Option<Decompressor<'static>>> = const { RefCell::new(None) };
}

/// Compresses `payload` in place and returns the codec used, or [`Codec::None`] if the payload would not shrink or the
/// codec is not native.
pub(crate) fn pack(codec: Codec, payload: &mut Vec<u8>) -> Codec {
    pack_from(0, codec, payload)
}

/// As [`pack`], for a payload that begins at index `start`.
pub(crate) fn pack_from(start: usize, codec: Codec, buffer: &mut Vec<u8>) -> Codec {
    COMPRESSORS.with_borrow_mut(|compressors| {
        let payload = buffer.get(start..).unwrap_or_default();
        let packed = match codec {
            Codec::Lz4 => compressors.lz4(payload),
            Codec::Zstd => compressors.zstd(payload),
            Codec::None | Codec::Gzip | Codec::Snappy => None,
        };
        let smaller = packed.and_then(|length| compressors.scratch.get(..length)).filter(|it| it.len() < payload.len());
        let codec = match smaller {
            Some(bytes) => {
                // Copy the result back, so that the caller keeps its buffer and capacity.
                buffer.truncate(start);
                buffer.extend_from_slice(bytes);
                // Shrink a large, mostly empty buffer, since queued payloads are accounted by their length.
                buffer.shrink_to(buffer.len().saturating_mul(2).max(CAPACITY_MIN));
                codec
            }
            None => Codec::None,
        };
        if compressors.scratch.len() > SCRATCH_BYTES_MAX {
            compressors.scratch = Vec::new();
        }
        codec
    })
}

impl Compressors {
    /// Compresses `payload` into `scratch` as an LZ4 block, and returns its length.
    fn lz4(&mut self, payload: &[u8]) -> Option<usize> {
        self.reserve_scratch(get_maximum_output_size(payload.len()));
        compress_into_with_table(payload, &mut self.scratch, &mut self.lz4).ok()
    }

    /// Compresses `payload` into `scratch` as a Zstandard frame, and returns its length, or `None` if it would grow.
    fn zstd(&mut self, payload: &[u8]) -> Option<usize> {
        self.reserve_scratch(payload.len());
        let scratch = self.scratch.get_mut(..payload.len())?;
        if self.zstd.is_none() {
            self.zstd = Compressor::new(ZSTD_LEVEL).ok();
        }
        let compressor = self.zstd.as_mut()?;
        if !needs_steps(payload.len()) {
            return compressor.compress_to_buffer(payload, scratch).ok();
        }
        // The previous call left its frame unfinished if the output did not fit.
        compressor.context_mut().reset(ResetDirective::SessionOnly).ok()?;
        let mut encoder = zstd::Encoder::with_context(scratch, compressor.context_mut());
        encoder.set_pledged_src_size(Some(payload.len() as u64)).ok()?;
        write_in_steps(&mut encoder, payload).ok()?;
        payload.len().checked_sub(encoder.finish().ok()?.len())
    }

    /// The buffer does not shrink between batches, so only new space is zeroed.
    fn reserve_scratch(&mut self, bytes: usize) {
        if self.scratch.len() < bytes {
            self.scratch.resize(bytes, 0);
        }
    }
}

/// Decompresses a payload to exactly `stated` bytes, allocating no more than that.
///
/// # Errors
/// [`DecodeError`] if `stated` exceeds the format's limit, the data is corrupt, or the size differs.
pub fn unpack(codec: Codec, packed: &[u8], stated: u32) -> Result<Vec<u8>, DecodeError> {
    if stated > PAYLOAD_BYTES_MAX {
        return Err(DecodeError::Stated { stated, limit: PAYLOAD_BYTES_MAX });
    }
    let refused = DecodeError::Unpack { codec: codec.name(), stated };
    let length = stated as usize;
    if codec == Codec::None {
        return if packed.len() == length { Ok(packed.to_vec()) } else { Err(refused) };
    }
    // Decompress in steps if there is more than one zstd block. The stream decoder rejects huge windows, so on an error
    // fall back to the one-shot decoder below.
    if codec == Codec::Zstd
        && stated > BLOCKSIZE_MAX
        && needs_steps(length)
        && let Some(bytes) = unpack_up_to(codec, packed, stated).ok().filter(|bytes| bytes.len() == length)
    {
        return Ok(bytes);
    }
    let mut bytes = vec![0; length];
    let got = match codec {
        Codec::Lz4 => decompress_into(packed, &mut bytes).ok(),
        Codec::Zstd => unpack_zstd(packed, &mut bytes),
        Codec::None | Codec::Gzip | Codec::Snappy => None,
    };
    if got == Some(length) { Ok(bytes) } else { Err(refused) }
}

/// Decompresses application data in any codec to at most `limit` bytes.
///
/// # Errors
/// [`DecodeError`] if the data is corrupt or exceeds the limit.
pub fn unpack_up_to(codec: Codec, packed: &[u8], limit: u32) -> Result<Vec<u8>, DecodeError> {
    let refused = DecodeError::Unpack { codec: codec.name(), stated: limit };
    let (limit, mut bytes) = (limit.min(PAYLOAD_BYTES_MAX), Vec::new());
    // Read one byte past the limit, to detect an excess.
    let read =
        |from: &mut dyn Read, bytes: &mut Vec<u8>| ReadInSteps(from).take(u64::from(limit) + 1).read_to_end(bytes).ok();
    let got = match codec {
        Codec::None => read(&mut &*packed, &mut bytes),
        Codec::Gzip => read(&mut flate2::read::MultiGzDecoder::new(packed), &mut bytes),
        Codec::Zstd => zstd::Decoder::with_buffer(packed).ok().and_then(|mut from| read(&mut from, &mut bytes)),
        Codec::Snappy => match snap::raw::decompress_len(packed) {
            Ok(length) if length <= limit as usize => {
                bytes = snap::raw::Decoder::new().decompress_vec(packed).map_err(|_| refused)?;
                Some(length)
            }
            _ => None,
        },
        Codec::Lz4 => {
            bytes.resize(limit as usize, 0);
            let got = decompress_into(packed, &mut bytes).ok();
            bytes.truncate(got.unwrap_or_default());
            got
        }
    };
    if got.is_some_and(|got| got <= limit as usize) { Ok(bytes) } else { Err(refused) }
}

fn unpack_zstd(packed: &[u8], output: &mut [u8]) -> Option<usize> {
    DECOMPRESSOR.with_borrow_mut(|kept| {
        if kept.is_none() {
            *kept = Decompressor::new().ok();
        }
        kept.as_mut()?.decompress_to_buffer(packed, output).ok()
    })
}

#[cfg(test)]
mod tests {
    use super::super::any;
    use super::*;
    use proptest::prelude::*;

    const OURS: [Codec; 2] = [Codec::Lz4, Codec::Zstd];

    fn packed(codec: Codec, payload: &[u8]) -> Vec<u8> {
        let mut bytes = payload.to_vec();
        assert_eq!(pack(codec, &mut bytes), codec, "{} bytes shrink", payload.len());
        bytes
    }

    fn refused(codec: Codec, stated: u32) -> Result<Vec<u8>, DecodeError> {
        Err(DecodeError::Unpack { codec: codec.name(), stated })
    }

    #[test]
    fn zstd_in_steps_is_compatible_and_survives_a_payload_that_does_not_shrink() {
        use strandline_disk::cooperate::yielding;
        let hash = |number: u32| crate::format::checksum::crc32c(&number.to_le_bytes()).wrapping_mul(number | 1);
        let noise = Vec::from_iter((0..80_000).flat_map(|number| hash(number).to_le_bytes()));
        let text =
            String::from_iter((0..9_000).map(|id| format!(r#"{{"id":{id},"total":{}}}"#, hash(id)))).into_bytes();
        let [whole, stepped] = [false, true].map(|has_steps| {
            assert_eq!(yielding(true, || pack(Codec::Zstd, &mut noise.clone())), Codec::None);
            yielding(has_steps, || packed(Codec::Zstd, &text))
        });
        assert!(stepped != whole && stepped.len() < whole.len() * 21 / 20, "{} and {}", stepped.len(), whole.len());
        let length = text.len() as u32;
        for (bytes, has_steps) in [(&whole, true), (&stepped, true), (&stepped, false)] {
            let results = [length - 1, length, length + 1]
                .map(|stated| yielding(has_steps, || unpack(Codec::Zstd, bytes, stated).ok()));
            assert!(results == [None, Some(text.clone()), None]);
        }
    }

    #[test]
    fn every_codec_has_its_number_and_its_name() {
        for (number, name) in ["none", "lz4", "zstd", "gzip", "snappy"].into_iter().enumerate() {
            let codec = Codec::of(number as u8).expect("a codec");
            assert_eq!((codec.number(), codec.name(), codec.to_string()), (number as u8, name, name.to_owned()));
            assert_eq!(codec.is_ours(), number < 3);
        }
        assert_eq!(Codec::of(5), None);
    }

    #[test]
    fn application_data_decompresses_in_any_codec_up_to_the_limit() {
        use std::io::Write;
        let payload = b"again and again, ".repeat(200);
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        gzip.write_all(&payload).expect("in memory");
        let gzip = gzip.finish().expect("in memory");
        let snappy = snap::raw::Encoder::new().compress_vec(&payload).expect("in memory");
        let [lz4, zstd] = OURS.map(|codec| packed(codec, &payload));
        let all = [
            (Codec::None, payload.clone()),
            (Codec::Lz4, lz4),
            (Codec::Zstd, zstd),
            (Codec::Gzip, gzip),
            (Codec::Snappy, snappy),
        ];
        let length = payload.len() as u32;
        for (codec, packed) in all {
            assert_eq!(unpack_up_to(codec, &packed, length).as_ref(), Ok(&payload), "{codec}");
            assert_eq!(unpack_up_to(codec, &packed, length + 9).as_ref(), Ok(&payload), "{codec}");
            assert!(unpack_up_to(codec, &packed, length - 1).is_err(), "{codec}");
            if codec != Codec::None {
                assert!(unpack_up_to(codec, &packed[..packed.len() / 2], length).is_err(), "{codec} cut short");
            }
        }
    }

    #[test]
    fn what_does_not_shrink_stays_as_it_is() {
        let noise = any::noise(2000);
        for payload in [&b""[..], b"a", b"short, no repeats", &noise] {
            for codec in OURS {
                let mut bytes = payload.to_vec();
                assert_eq!((pack(codec, &mut bytes), &bytes[..]), (Codec::None, payload));
            }
        }
        for codec in [Codec::None, Codec::Gzip, Codec::Snappy] {
            let mut bytes = vec![7; 5000];
            assert_eq!((pack(codec, &mut bytes), bytes), (Codec::None, vec![7; 5000]));
        }
    }

    #[test]
    fn compression_reuses_the_callers_buffer() {
        for codec in OURS {
            let mut bytes = Vec::with_capacity(10_000);
            bytes.resize(5000, 7);
            let (address, capacity) = (bytes.as_ptr(), bytes.capacity());
            assert_eq!(pack(codec, &mut bytes), codec);
            assert_eq!((bytes.as_ptr(), bytes.capacity()), (address, capacity));
        }
    }

    #[test]
    fn a_stated_length_that_is_wrong_by_one_is_refused() {
        let payload = b"again and ".repeat(100);
        for codec in OURS {
            let packed = packed(codec, &payload);
            assert_eq!(unpack(codec, &packed, 1000), Ok(payload.clone()));
            for stated in [0, 1, 999, 1001, 5000] {
                assert_eq!(unpack(codec, &packed, stated), refused(codec, stated), "{codec}");
            }
        }
        assert_eq!(unpack(Codec::None, &payload, 1000), Ok(payload.clone()));
        for stated in [0, 999, 1001] {
            assert_eq!(unpack(Codec::None, &payload, stated), refused(Codec::None, stated));
        }
    }

    #[test]
    fn decompression_stops_at_the_maximum_payload_size() {
        let largest = vec![0; PAYLOAD_BYTES_MAX as usize];
        for codec in OURS {
            let packed = packed(codec, &largest);
            assert!(unpack(codec, &packed, PAYLOAD_BYTES_MAX).is_ok_and(|bytes| bytes.len() == largest.len()));
            let stated = PAYLOAD_BYTES_MAX + 1;
            let beyond = DecodeError::Stated { stated, limit: PAYLOAD_BYTES_MAX };
            assert_eq!(unpack(codec, &packed, stated), Err(beyond));
        }
    }

    #[test]
    fn truncated_or_overlong_compressed_data_is_rejected() {
        let payload = b"again and ".repeat(100);
        for codec in OURS {
            let packed = packed(codec, &payload);
            for length in 0..packed.len() {
                assert_eq!(unpack(codec, &packed[..length], 1000), refused(codec, 1000), "{codec}, {length} bytes");
            }
            let more = [&packed[..], b"more"].concat();
            assert_eq!(unpack(codec, &more, 1000), refused(codec, 1000), "{codec}");
        }
    }

    #[test]
    fn foreign_codecs_are_not_unpacked() {
        for codec in [Codec::Gzip, Codec::Snappy] {
            assert_eq!(unpack(codec, b"bytes", 5), refused(codec, 5));
        }
    }

    /// Bytes that repeat and bytes that do not, mixed.
    fn payload() -> impl Strategy<Value = Vec<u8>> {
        let noise = prop::collection::vec(any::<u8>(), 0..200);
        let again = (prop::collection::vec(any::<u8>(), 1..20), 1..60_usize);
        let part = prop_oneof![noise, again.prop_map(|(bytes, times)| bytes.repeat(times))];
        prop::collection::vec(part, 0..6).prop_map(|parts| parts.concat())
    }

    proptest! {
        #[test]
        fn what_is_packed_unpacks(payload in payload(), codec in prop::sample::select(vec![Codec::None, Codec::Lz4, Codec::Zstd])) {
            let mut bytes = payload.clone();
            let codec = pack(codec, &mut bytes);
            prop_assert!(codec == Codec::None || bytes.len() < payload.len());
            prop_assert_eq!(unpack(codec, &bytes, payload.len() as u32), Ok(payload));
        }

        /// Corrupt input may decompress to other bytes, which the checksum guards against, but never to another length.
        #[test]
        fn damaged_bytes_and_lying_lengths_give_the_stated_length_or_a_refusal(
            payload in payload(),
            codec in prop::sample::select(OURS.to_vec()),
            damages in prop::collection::vec((any::<prop::sample::Index>(), 1..=255_u8), 0..4),
            lie in prop_oneof![3 => Just(0_i64), 1 => -300..300_i64, 1 => Just(i64::from(PAYLOAD_BYTES_MAX))],
        ) {
            let mut bytes = payload.clone();
            pack(codec, &mut bytes);
            for (at, flip) in damages {
                if !bytes.is_empty() {
                    let at = at.index(bytes.len());
                    bytes[at] ^= flip;
                }
            }
            let stated = (payload.len() as i64 + lie).max(0) as u32;
            match unpack(codec, &bytes, stated) {
                Ok(unpacked) => prop_assert_eq!(unpacked.len(), stated as usize),
                Err(why) => {
                    let is_typed = matches!(why, DecodeError::Unpack { .. } | DecodeError::Stated { .. });
                    prop_assert!(is_typed, "{}", why);
                }
            }
        }

        #[test]
        fn any_bytes_are_unpacked_without_panic(
            bytes in prop::collection::vec(any::<u8>(), 0..300),
            magic in any::<bool>(),
            codec in prop::sample::select(OURS.to_vec()),
            stated in 0..5000_u32,
        ) {
            let zstd = [&[0x28, 0xb5, 0x2f, 0xfd], &bytes[..]].concat();
            let _ = unpack(codec, if magic { &zstd } else { &bytes }, stated);
        }
    }
}
