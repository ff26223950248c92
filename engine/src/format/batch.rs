//! The 128-byte batch header. Its checksum also covers the file's uid and the batch's position.
//!
//! A *mark* is a batch without records. It records the durable offset (a durable marker), pads to a block boundary, or
//! covers offsets that compaction removed.
//!
//! Callers check continuity between batches (offsets, times, incarnation and epoch).

use super::checksum::{Checksum, crc32c};
use super::field::{Reader, Writer, checked_counter};
use crate::id::{Epoch, Offset, StoreIncarnation, Uid};
use strandline_disk::Position;

pub use super::codec::Codec;

/// The length of a batch header.
pub const HEADER_BYTES: usize = 128;

/// The alignment of batches in a file.
pub const ALIGN: usize = 8;

/// The size of the application metadata in a header.
pub const HOST_BYTES: usize = 32;

/// The format's maximum payload size in bytes, regardless of configuration.
pub const PAYLOAD_BYTES_MAX: u32 = 64 << 20;

/// The bit of [`BatchHeader::uncompressed_bytes`] that marks an encrypted payload.
pub(crate) const ENCRYPTED: u32 = 1 << 31;

/// The maximum zero padding in a mark, in bytes.
pub const PAD_BYTES_MAX: u32 = 64 << 10;

/// The on-disk size of a batch with `payload` bytes, including header and padding.
#[must_use]
pub fn total_length(payload: usize) -> usize {
    HEADER_BYTES.saturating_add(payload).next_multiple_of(ALIGN)
}

pub(crate) const MAGIC: [u8; 4] = *b"SLB1";

/// A summary of a batch's records, available without decoding them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Flags {
    /// Some record has no value.
    pub has_tombstones: bool,
    /// Some record has no key.
    pub has_keyless: bool,
    /// The application encoded the payload, so the store does not decode it.
    pub is_foreign: bool,
}

impl Flags {
    fn number(self) -> u8 {
        u8::from(self.has_tombstones) | u8::from(self.has_keyless) << 1 | u8::from(self.is_foreign) << 2
    }

    fn of(number: u8) -> Option<Flags> {
        let [has_tombstones, has_keyless, is_foreign] = [1, 2, 4].map(|bit| number & bit != 0);
        let flags = Flags { has_tombstones, has_keyless, is_foreign };
        (flags.number() == number).then_some(flags)
    }
}

/// The header of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchHeader {
    /// The payload size, excluding padding.
    pub payload_bytes: u32,
    /// The CRC32C of the payload.
    pub payload_crc: u32,
    /// The base offset.
    pub first: Offset,
    /// One past the last offset. Equals `first` in a mark, unless the mark covers a compaction gap.
    pub end: Offset,
    /// The append time in Unix milliseconds. Never decreases within a log.
    pub store_time_ms: u64,
    /// The largest client timestamp, in milliseconds.
    pub client_time_max_ms: Option<i64>,
    /// The log's durable end when the batch was staged.
    pub durable_to: Offset,
    /// When compaction first saw this batch's tombstones, in Unix milliseconds, or 0 if it has not.
    pub tombstone_horizon_ms: u64,
    /// The log's epoch, raised by truncation.
    pub epoch: Epoch,
    /// The store incarnation that wrote the batch.
    pub store_incarnation: StoreIncarnation,
    /// How many records the payload holds; 0 in a mark.
    pub records: u32,
    /// How the payload is compressed.
    pub codec: Codec,
    /// The flags that summarize the records.
    pub flags: Flags,
    /// Opaque application metadata.
    pub host: [u8; HOST_BYTES],
    /// The uncompressed payload size, or 0 for a foreign batch that did not declare it. The top bit is set
    /// if the payload is [encrypted](BatchHeader::is_encrypted).
    pub uncompressed_bytes: u32,
}

/// An error decoding a batch header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotABatch {
    /// All 128 bytes are zero: nothing was written here.
    #[error("all bytes are zero")]
    Empty,
    /// The input ends inside the batch.
    #[error("the batch is truncated")]
    Short,
    /// The magic number is wrong.
    #[error("no batch starts here")]
    Magic,
    /// The checksum does not match the bytes, file and position.
    #[error("batch header checksum mismatch")]
    Checksum,
    /// The checksum matches, but the named field is invalid.
    #[error("invalid batch header field: {0}")]
    Field(&'static str),
}

impl BatchHeader {
    /// Whether this is a *mark*: a batch without records that carries `durable_to`, padding or a compaction gap.
    #[must_use]
    pub fn is_mark(&self) -> bool {
        self.records == 0
    }

    /// Whether the payload is encrypted. Reads return decrypted batches, for which this is false.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.uncompressed_bytes & ENCRYPTED != 0
    }

    /// Whether it covers more offsets than a [`Batch`](crate::Batch) can.
    pub(crate) fn has_too_many_offsets(&self) -> bool {
        self.end.since(self.first) > u32::MAX.into()
    }

    /// What encryption has added to the payload. It counts towards no limit.
    fn overhead_bytes(&self) -> u32 {
        if self.is_encrypted() { super::key::OVERHEAD_BYTES as u32 } else { 0 }
    }

    /// The additional authenticated data of an encrypted payload: the header fields that are known before the append.
    pub(crate) fn authenticated(&self) -> [u8; 26 + HOST_BYTES] {
        let mut bytes = [0; 26 + HOST_BYTES];
        let mut writer = Writer::new(&mut bytes);
        writer.u64(self.end.since(self.first));
        writer.time(self.client_time_max_ms);
        writer.u32(self.records);
        writer.u32(self.uncompressed_bytes | ENCRYPTED);
        writer.u8(self.codec.number());
        writer.u8(self.flags.number());
        writer.bytes(&self.host);
        bytes
    }

    /// Makes the header of an encrypted batch describe its plaintext.
    pub(crate) fn set_plaintext(&mut self, payload_bytes: usize, payload_crc: u32) {
        (self.payload_bytes, self.payload_crc) = (payload_bytes as u32, payload_crc);
        self.uncompressed_bytes &= !ENCRYPTED;
    }

    /// A mark covering offsets `first..end`, all removed by compaction. `newest` is the last batch that held any.
    #[must_use]
    pub fn gap(first: Offset, end: Offset, newest: &BatchHeader) -> BatchHeader {
        let BatchHeader { store_time_ms, durable_to, epoch, store_incarnation, .. } = *newest;
        BatchHeader { first, end, store_time_ms, durable_to, epoch, store_incarnation, ..BatchHeader::default() }
    }

    /// Pads this mark, located at `at`, so that the next batch starts on the first `block` boundary at or after the end
    /// of its header. `block` is a power of two, at most half of [`PAD_BYTES_MAX`].
    #[must_use]
    pub fn padded(self, at: Position, block: usize) -> BatchHeader {
        if strandline_disk::DEBUG_CHECKS {
            assert!(self.is_mark() && at.0.is_multiple_of(ALIGN as u64), "{self:?} at {at}");
        }
        let zeros_from = at.plus(HEADER_BYTES);
        let payload_bytes = zeros_from.block_ceiling(block).since(zeros_from) as u32;
        let (payload_crc, uncompressed_bytes) = (zeros_crc(payload_bytes), payload_bytes);
        BatchHeader { payload_bytes, payload_crc, uncompressed_bytes, ..self }
    }

    /// The size of header, payload and padding, which is the distance to the next batch.
    #[must_use]
    pub fn total_length(&self) -> usize {
        total_length(self.payload_bytes as usize)
    }

    /// How many zeros follow the payload.
    #[must_use]
    pub fn padding(&self) -> usize {
        (self.payload_bytes as usize).wrapping_neg() % ALIGN
    }

    /// Encodes the header for position `at` in file `uid`.
    #[must_use]
    pub fn encode(&self, uid: Uid, at: Position) -> [u8; HEADER_BYTES] {
        if strandline_disk::DEBUG_CHECKS {
            assert_eq!(self.check(self.payload_bytes), Ok(()), "{self:?}");
        }
        let mut bytes = [0; HEADER_BYTES];
        let mut writer = Writer::new(&mut bytes);
        writer.bytes(&MAGIC);
        writer.u32(0);
        writer.u32(self.payload_bytes);
        writer.u32(self.payload_crc);
        writer.u64(self.first.0);
        writer.u64(self.end.0);
        writer.u64(self.store_time_ms);
        writer.time(self.client_time_max_ms);
        writer.u64(self.durable_to.0);
        writer.u64(self.tombstone_horizon_ms);
        writer.u64(self.epoch.0);
        writer.u64(self.store_incarnation.0);
        writer.u32(self.records);
        writer.u8(self.codec.number());
        writer.u8(self.flags.number());
        writer.u16(0);
        writer.bytes(&self.host);
        writer.u32(self.uncompressed_bytes);

        let checksum = checksum_of(&bytes, uid, at);
        if let Some((_, rest)) = bytes.split_first_chunk_mut::<4>() {
            Writer::new(rest).u32(checksum);
        }
        bytes
    }

    /// Decodes the header at the start of `bytes`, read from position `at` in file `uid`.
    ///
    /// # Errors
    /// [`NotABatch`], including for a payload longer than `payload_max`.
    pub fn decode(bytes: &[u8], uid: Uid, at: Position, payload_max: u32) -> Result<BatchHeader, NotABatch> {
        let Some(bytes) = bytes.first_chunk::<HEADER_BYTES>() else {
            return Err(NotABatch::Short);
        };
        let mut reader = Reader::new(bytes);
        if reader.array() != Some(MAGIC) {
            return Err(if Reader::new(bytes).is_zero() { NotABatch::Empty } else { NotABatch::Magic });
        }
        if reader.u32() != Some(checksum_of(bytes, uid, at)) {
            return Err(NotABatch::Checksum);
        }
        let header = BatchHeader::read(reader)?;
        header.check(payload_max).map_err(NotABatch::Field)?;
        Ok(header)
    }

    /// Decodes a header that never left memory.
    #[inline]
    pub(crate) fn decode_trusted(bytes: &[u8]) -> Option<BatchHeader> {
        BatchHeader::read(Reader::new(bytes.get(8..HEADER_BYTES)?)).ok()
    }

    /// Like [`BatchHeader::decode`], for searches in which most positions have no header and the error is not needed.
    pub(super) fn decode_if_magic(bytes: &[u8], uid: Uid, at: Position, payload_max: u32) -> Option<BatchHeader> {
        if bytes.first_chunk() == Some(&MAGIC) { BatchHeader::decode(bytes, uid, at, payload_max).ok() } else { None }
    }

    /// Reads the fields after the checksum.
    #[inline(always)]
    fn read(mut reader: Reader<'_>) -> Result<BatchHeader, NotABatch> {
        let short = NotABatch::Short;
        let header = BatchHeader {
            payload_bytes: reader.u32().ok_or(short)?,
            payload_crc: reader.u32().ok_or(short)?,
            first: Offset(reader.u64().ok_or(short)?),
            end: Offset(reader.u64().ok_or(short)?),
            store_time_ms: reader.u64().ok_or(short)?,
            client_time_max_ms: reader.time().ok_or(short)?,
            durable_to: Offset(reader.u64().ok_or(short)?),
            tombstone_horizon_ms: reader.u64().ok_or(short)?,
            epoch: Epoch(checked_counter(reader.u64().ok_or(short)?).ok_or(NotABatch::Field("epoch"))?),
            store_incarnation: StoreIncarnation(
                checked_counter(reader.u64().ok_or(short)?).ok_or(NotABatch::Field("life"))?,
            ),
            records: reader.u32().ok_or(short)?,
            codec: reader.u8().and_then(Codec::of).ok_or(NotABatch::Field("codec"))?,
            flags: reader.u8().and_then(Flags::of).ok_or(NotABatch::Field("flags"))?,
            host: {
                reader.u16().filter(|&zero| zero == 0).ok_or(NotABatch::Field("reserved"))?;
                reader.array().ok_or(short)?
            },
            uncompressed_bytes: reader.u32().ok_or(short)?,
        };
        if reader.u32() == Some(0) { Ok(header) } else { Err(NotABatch::Field("reserved")) }
    }

    /// Checks the fields against each other.
    ///
    /// # Errors
    /// The name of the invalid field.
    fn check(&self, payload_max: u32) -> Result<(), &'static str> {
        if self.end < self.first {
            return Err("end offset");
        }
        if self.payload_bytes.saturating_sub(self.overhead_bytes()) > payload_max {
            return Err("payload length");
        }
        let span = self.end.since(self.first);
        self.check_codec()?;
        match self.is_mark() {
            true if span != 0 && self.payload_bytes != 0 => Err("records"),
            true if self.payload_bytes > PAD_BYTES_MAX => Err("payload length"),
            true if self.payload_crc != zeros_crc(self.payload_bytes) => Err("payload checksum"),
            true if self.codec != Codec::None => Err("codec"),
            true if self.flags != Flags::default() => Err("flags"),
            false if self.payload_bytes == 0 || u64::from(self.records) > span => Err("records"),
            _ => Ok(()),
        }
    }

    /// Checks the codec and the uncompressed size.
    fn check_codec(&self) -> Result<(), &'static str> {
        let is_foreign = self.flags.is_foreign;
        if !self.codec.is_ours() && !is_foreign {
            return Err("codec");
        }
        let overhead = self.overhead_bytes();
        let stated = self.uncompressed_bytes & !ENCRYPTED;
        let is_unknown = stated == 0;
        let may_be = match self.codec {
            _ if self.is_encrypted() && (self.is_mark() || self.payload_bytes <= overhead) => false,
            _ if is_foreign && is_unknown => true,
            Codec::None => stated == self.payload_bytes.saturating_sub(overhead),
            _ => !is_unknown && stated <= PAYLOAD_BYTES_MAX,
        };
        if may_be { Ok(()) } else { Err("uncompressed length") }
    }
}

/// Whether `payload` matches the header's length and checksum.
#[must_use]
pub fn verify_payload(header: &BatchHeader, payload: &[u8]) -> bool {
    payload.len() == header.payload_bytes as usize && crc32c(payload) == header.payload_crc
}

/// The CRC32C of `bytes` zeros, which is the only valid payload checksum for a padding mark.
fn zeros_crc(bytes: u32) -> u32 {
    const ZEROS: [u8; 4096] = [0; 4096];
    let (mut sum, mut left) = (Checksum::new(), bytes as usize);
    while left > 0 {
        let piece = ZEROS.get(..left).unwrap_or(&ZEROS);
        sum = sum.with(piece);
        left = left.saturating_sub(piece.len());
    }
    sum.get()
}

/// The checksum covers the uid and position, so data from a recycled file, another file or another position fails it.
fn checksum_of(bytes: &[u8; HEADER_BYTES], uid: Uid, at: Position) -> u32 {
    let mut covered = [0; HEADER_BYTES + 16];
    let mut writer = Writer::new(&mut covered);
    writer.bytes(Reader::new(bytes).rest().get(8..).unwrap_or_default());
    writer.u128(uid.0);
    writer.u64(at.0);
    Checksum::new().with(&covered).get()
}

#[cfg(test)]
mod tests {
    use super::super::any::{self, for_every_flip, put};
    use super::*;
    use proptest::prelude::*;

    const UID: Uid = Uid(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);
    const AT: Position = Position(0x1_0000_1008);

    fn example() -> BatchHeader {
        BatchHeader {
            payload_bytes: 0x0a0b_0c0d,
            payload_crc: 0x1122_3344,
            first: Offset(0x2122_2324_2526_2728),
            end: Offset(0x3132_3334_3536_3738),
            store_time_ms: 0x4142_4344_4546_4748,
            client_time_max_ms: Some(-2),
            durable_to: Offset(0x5152_5354_5556_5758),
            tombstone_horizon_ms: 0x6162_6364_6566_6768,
            epoch: Epoch(0x7172_7374_7576_7778),
            store_incarnation: StoreIncarnation(0x7922_2324_2526_2728),
            records: 0x0001_0203,
            codec: Codec::Zstd,
            flags: Flags { has_tombstones: true, ..Flags::default() },
            host: std::array::from_fn(|byte| 0xc0 | byte as u8),
            uncompressed_bytes: 0x0102_0304,
        }
    }

    /// The example, laid out by the table of docs/internals/format.md.
    fn example_by_the_table() -> [u8; 128] {
        let mut bytes = [0; 128];
        put(&mut bytes, 0, b"SLB1");
        put(&mut bytes, 8, 0x0a0b_0c0d_u32.to_le_bytes());
        put(&mut bytes, 12, 0x1122_3344_u32.to_le_bytes());
        put(&mut bytes, 16, 0x2122_2324_2526_2728_u64.to_le_bytes());
        put(&mut bytes, 24, 0x3132_3334_3536_3738_u64.to_le_bytes());
        put(&mut bytes, 32, 0x4142_4344_4546_4748_u64.to_le_bytes());
        put(&mut bytes, 40, (-2_i64).to_le_bytes());
        put(&mut bytes, 48, 0x5152_5354_5556_5758_u64.to_le_bytes());
        put(&mut bytes, 56, 0x6162_6364_6566_6768_u64.to_le_bytes());
        put(&mut bytes, 64, 0x7172_7374_7576_7778_u64.to_le_bytes());
        put(&mut bytes, 72, 0x7922_2324_2526_2728_u64.to_le_bytes());
        put(&mut bytes, 80, 0x0001_0203_u32.to_le_bytes());
        put(&mut bytes, 84, [2, 1]);
        put(&mut bytes, 88, std::array::from_fn::<u8, 32, _>(|byte| 0xc0 | byte as u8));
        put(&mut bytes, 120, 0x0102_0304_u32.to_le_bytes());
        sign(&mut bytes);
        bytes
    }

    /// Recomputes the checksum as docs/internals/format.md specifies.
    fn sign(bytes: &mut [u8; 128]) {
        let covered = [&bytes[8..128], &UID.0.to_le_bytes(), &AT.0.to_le_bytes()].concat();
        put(bytes, 4, crc32c(&covered).to_le_bytes());
    }

    /// The field that should be rejected, and the positions and bytes that corrupt it.
    type Damage = (&'static str, Vec<(usize, Vec<u8>)>);

    fn decode(bytes: &[u8]) -> Result<BatchHeader, NotABatch> {
        BatchHeader::decode(bytes, UID, AT, u32::MAX)
    }

    #[test]
    fn the_layout_matches_the_specification() {
        assert_eq!(example().encode(UID, AT), example_by_the_table());
        assert_eq!(decode(&example_by_the_table()), Ok(example()));
    }

    #[test]
    fn no_flipped_bit_passes() {
        for_every_flip(&example().encode(UID, AT), 0..128, |bit, bytes| {
            assert!(decode(bytes).is_err(), "bit {bit}");
        });
    }

    #[test]
    fn a_batch_of_another_file_or_another_place_never_passes() {
        let bytes = example().encode(UID, AT);
        for bit in 0..128 {
            let other = Uid(UID.0 ^ 1 << bit);
            assert_eq!(BatchHeader::decode(&bytes, other, AT, u32::MAX), Err(NotABatch::Checksum), "uid, bit {bit}");
        }
        for bit in 0..64 {
            let other = Position(AT.0 ^ 1 << bit);
            assert_eq!(
                BatchHeader::decode(&bytes, UID, other, u32::MAX),
                Err(NotABatch::Checksum),
                "position, bit {bit}"
            );
        }
    }

    #[test]
    fn a_header_that_is_cut_short_is_refused_at_every_byte() {
        let bytes = example().encode(UID, AT);
        for length in 0..bytes.len() {
            assert_eq!(decode(&bytes[..length]), Err(NotABatch::Short), "{length} bytes");
        }
    }

    #[test]
    fn zeros_are_distinguished_from_a_wrong_magic() {
        assert_eq!(decode(&[0; 128]), Err(NotABatch::Empty));
        let mut bytes = [0; 128];
        bytes[127] = 1;
        assert_eq!(decode(&bytes), Err(NotABatch::Magic));
    }

    #[test]
    fn invalid_fields_are_rejected_by_name() {
        let at_8 = |field: u32| (8, field.to_le_bytes().to_vec());
        let unpacked = |field: u32| (120, field.to_le_bytes().to_vec());
        let mark_of = |bytes: u32, crc: u32, codec: u8, flags: u8| {
            let end = (24, 0x2122_2324_2526_2728_u64.to_le_bytes().to_vec());
            let crc = (12, crc.to_le_bytes().to_vec());
            vec![(80, vec![0, 0, 0, 0, codec, flags]), end, crc, at_8(bytes), unpacked(bytes)]
        };
        let damages: [Damage; 21] = [
            ("codec", vec![(84, vec![5])]),
            ("flags", vec![(85, vec![8])]),
            ("reserved", vec![(86, vec![0, 1])]),
            ("reserved", vec![(127, vec![1])]),
            ("reserved", vec![(124, vec![1])]),
            // Gzip in a native batch. Then uncompressed lengths that are 0, over the limit, or different from the
            // length of an uncompressed payload.
            ("codec", vec![(84, vec![3])]),
            ("uncompressed length", vec![unpacked(0)]),
            ("uncompressed length", vec![unpacked(PAYLOAD_BYTES_MAX + 1)]),
            ("uncompressed length", vec![(85, vec![5]), unpacked(PAYLOAD_BYTES_MAX + 1)]),
            ("uncompressed length", vec![(84, vec![0])]),
            ("uncompressed length", vec![(84, vec![0, 5])]),
            ("end offset", vec![(24, vec![0; 8])]),
            ("records", vec![(80, vec![0; 4])]),
            ("records", vec![at_8(0)]),
            // A gap mark has offsets without records, and must not have a payload checksum.
            ("payload checksum", vec![at_8(0), (80, vec![0; 4]), unpacked(0), (84, vec![0; 2])]),
            // One record more than there are offsets.
            ("records", vec![(24, 0x2122_2324_2527_292a_u64.to_le_bytes().to_vec())]),
            // Marks: too long, and with the checksum of something else than zeros.
            ("payload length", mark_of(PAD_BYTES_MAX + 1, zeros_crc(PAD_BYTES_MAX + 1), 0, 0)),
            ("payload checksum", mark_of(PAD_BYTES_MAX, 1, 0, 0)),
            ("payload checksum", mark_of(0, 1, 0, 0)),
            // A mark that is compressed or flagged.
            ("codec", mark_of(8, zeros_crc(8), 1, 0)),
            ("flags", mark_of(8, zeros_crc(8), 0, 4)),
        ];
        for (field, damage) in damages {
            let mut bytes = example_by_the_table();
            for (at, value) in &damage {
                put(&mut bytes, *at, value);
            }
            sign(&mut bytes);
            assert_eq!(decode(&bytes), Err(NotABatch::Field(field)), "{damage:?}");
        }
    }

    #[test]
    fn a_payload_is_accepted_at_its_limit_and_rejected_one_past_it() {
        let bytes = example().encode(UID, AT);
        let length = example().payload_bytes;
        assert_eq!(BatchHeader::decode(&bytes, UID, AT, length), Ok(example()));
        let refused = Err(NotABatch::Field("payload length"));
        assert_eq!(BatchHeader::decode(&bytes, UID, AT, length - 1), refused);
    }

    #[test]
    fn the_next_batch_starts_at_a_multiple_of_8() {
        for (payload_bytes, total, padding) in [(0, 128, 0), (1, 136, 7), (7, 136, 1), (8, 136, 0), (9, 144, 7)] {
            let header = BatchHeader { payload_bytes, ..BatchHeader::default() };
            assert_eq!((header.total_length(), header.padding()), (total, padding), "{payload_bytes} bytes");
        }
    }

    #[test]
    fn a_mark_pads_with_zeros_to_a_block_boundary_from_any_position() {
        let mark = BatchHeader { first: Offset(7), end: Offset(7), ..BatchHeader::default() };
        for (at, next) in [(4096, 8192), (4104, 8192), (8064, 8192), (8072, 12_288), (8184, 12_288)] {
            let at = Position(at);
            let padded = mark.padded(at, 4096);
            assert_eq!(at.plus(padded.total_length()), Position(next), "from {at}");
            let decoded = BatchHeader::decode(&padded.encode(UID, at), UID, at, PAYLOAD_BYTES_MAX);
            assert_eq!(decoded, Ok(padded));
            assert!(padded.is_mark() && padded.padding() == 0);
            let mut zeros = vec![0; padded.payload_bytes as usize];
            assert!(verify_payload(&padded, &zeros));
            if let Some(last) = zeros.last_mut() {
                *last = 1;
                assert!(!verify_payload(&padded, &zeros));
            }
        }
    }

    #[test]
    fn a_gap_has_offsets_and_no_payload() {
        let gap = BatchHeader::gap(Offset(7), Offset(70), &example());
        assert!(gap.is_mark() && gap.total_length() == HEADER_BYTES);
        assert_eq!(BatchHeader::decode(&gap.encode(UID, AT), UID, AT, PAYLOAD_BYTES_MAX), Ok(gap));
    }

    #[test]
    fn the_checksum_of_zeros_is_correct_for_any_length() {
        for bytes in [0, 1, 8, 4095, 4096, 4097, PAD_BYTES_MAX] {
            assert_eq!(zeros_crc(bytes), crc32c(&vec![0; bytes as usize]), "{bytes} zeros");
        }
    }

    #[test]
    fn a_changed_payload_fails_verification() {
        let header = BatchHeader { payload_bytes: 3, payload_crc: crc32c(b"abc"), ..BatchHeader::default() };
        assert!(verify_payload(&header, b"abc"));
        assert!(!verify_payload(&header, b"abd"));
        assert!(!verify_payload(&header, b"abcd"));
        assert!(!verify_payload(&BatchHeader { payload_bytes: 4, ..header }, b"abc"));
    }

    proptest! {
        #[test]
        fn what_is_written_reads_back(header in any::batch_header(), uid in any::uid(), at in any::number()) {
            let at = Position(at);
            prop_assert_eq!(BatchHeader::decode(&header.encode(uid, at), uid, at, u32::MAX), Ok(header));
        }

        #[test]
        fn any_bytes_are_read_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..300), magic in any::<bool>()) {
            let mut bytes = bytes;
            if magic && bytes.len() >= 4 {
                put(&mut bytes, 0, MAGIC);
            }
            let _ = decode(&bytes);
        }

        /// With a valid checksum and arbitrary fields, a header is either rejected or encodes to the same bytes.
        #[test]
        fn any_signed_fields_are_refused_or_read_back(fields in prop::collection::vec(any::<u8>(), 120), mild in any::<bool>()) {
            let mut bytes = [0; 128];
            put(&mut bytes, 0, MAGIC);
            put(&mut bytes, 8, fields);
            if mild {
                put(&mut bytes, 31, [0xff]);
                put(&mut bytes, 84, [1, 3, 0, 0]);
                put(&mut bytes, 123, [0; 5]);
            }
            sign(&mut bytes);
            match decode(&bytes) {
                Ok(header) => prop_assert_eq!(header.encode(UID, AT), bytes),
                Err(why) => prop_assert!(matches!(why, NotABatch::Field(_))),
            }
        }
    }
}
