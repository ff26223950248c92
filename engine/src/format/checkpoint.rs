//! A record of an index checkpoint: this header, then index entries.

use super::checksum::crc32c;
use super::field::{Reader, Writer};
use super::index::INDEX_ENTRY_BYTES;
use crate::id::{Epoch, Uid};
use strandline_disk::Position;

pub const RECORD_HEADER_BYTES: usize = 48;
const MAGIC: [u8; 4] = *b"SLIX";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHeader {
    pub uid: Uid,
    pub epoch: Epoch,
    /// The end of the segment's data, if the last entry is its last batch.
    pub end: Option<Position>,
    pub entries: u32,
    pub entries_crc: u32,
}

impl RecordHeader {
    #[must_use]
    pub fn new(uid: Uid, epoch: Epoch, end: Option<Position>, entries: &[u8]) -> RecordHeader {
        RecordHeader {
            uid,
            epoch,
            end,
            entries: (entries.len() / INDEX_ENTRY_BYTES) as u32,
            entries_crc: crc32c(entries),
        }
    }

    #[must_use]
    pub fn entries_bytes(&self) -> usize {
        (self.entries as usize).saturating_mul(INDEX_ENTRY_BYTES)
    }

    #[must_use]
    pub fn encode(&self) -> [u8; RECORD_HEADER_BYTES] {
        let mut bytes = [0; RECORD_HEADER_BYTES];
        let (front, covered) = bytes.split_at_mut(8);
        let mut writer = Writer::new(covered);
        writer.u128(self.uid.0);
        writer.u64(self.epoch.0);
        writer.u64(self.end.map_or(0, |end| end.0));
        writer.u32(self.entries);
        writer.u32(self.entries_crc);
        let mut writer = Writer::new(front);
        writer.bytes(&MAGIC);
        writer.u32(crc32c(covered));
        bytes
    }

    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<RecordHeader> {
        let mut reader = Reader::new(bytes.get(..RECORD_HEADER_BYTES)?);
        if reader.array()? != MAGIC || reader.u32()? != crc32c(reader.rest()) {
            return None;
        }
        let (uid, epoch, end) = (Uid(reader.u128()?), Epoch(reader.u64()?), reader.u64()?);
        let end = (end > 0).then_some(Position(end));
        Some(RecordHeader { uid, epoch, end, entries: reader.u32()?, entries_crc: reader.u32()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_round_trips_and_no_flipped_bit_passes() {
        let header = RecordHeader::new(Uid(7), Epoch(2), Some(Position(9_000)), &[1; 64]);
        assert_eq!((RecordHeader::decode(&header.encode()), header.entries_bytes()), (Some(header), 64));
        super::super::any::for_every_flip(&header.encode(), 0..RECORD_HEADER_BYTES, |bit, bytes| {
            assert_eq!(RecordHeader::decode(bytes), None, "bit {bit}");
        });
    }
}
