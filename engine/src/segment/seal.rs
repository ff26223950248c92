//! Writes the index after the data, then the footer that refers to it.

use super::index::SegmentIndex;
use crate::format::checksum::crc32c;
use crate::format::index::INDEX_ENTRY_BYTES;
use crate::format::segment::SegmentFooter;
use crate::id::{Offset, Uid};
use std::ops::Range;
use strandline_disk::{BLOCK, Disk, DiskError, File, Position, transfer};

const PIECE_BYTES: usize = 256 << 10;
/// Writing up to this much after the data costs less than a second durable write.
const JOINED_BYTES_MAX: u64 = 64 << 10;

/// A footer without the fields that describe the stored index.
pub(super) fn footer(
    uid: Uid,
    Range { start: base, end }: Range<Offset>,
    (index, data_end): (&SegmentIndex, Position),
    sealed_at_ms: u64,
) -> SegmentFooter {
    let (first_store_time_ms, last_store_time_ms) = index.store_times_ms();
    SegmentFooter {
        uid,
        base,
        end,
        data_end,
        first_store_time_ms,
        last_store_time_ms,
        client_time_max_ms: index.client_time_max_ms(),
        sealed_at_ms,
        index_at: Position(0),
        index_entries: 0,
        index_crc: 0,
    }
}

/// The index, and the footer that refers to it.
fn encode(index: &SegmentIndex, mut footer: SegmentFooter) -> (Vec<u8>, SegmentFooter) {
    let bytes = index.encode();
    footer.index_at = footer.data_end.block_ceiling(BLOCK);
    footer.index_entries = index.entries().len() as u32;
    footer.index_crc = crc32c(&bytes);
    (bytes, footer)
}

/// Whether so little of a file follows its data that [`write_joined`] is cheaper.
#[must_use]
pub(crate) fn is_nearly_full(size: u64, data_end: Position) -> bool {
    size.saturating_sub(data_end.0) <= JOINED_BYTES_MAX.min(size / 2)
}

/// Like [`write()`], with one plain write. It fills the gap before the footer, which recycling would have to do anyway.
pub(crate) async fn write_joined<D: Disk>(
    disk: &D,
    file: &File,
    size: u64,
    index: &SegmentIndex,
    footer: SegmentFooter,
) -> Result<(), DiskError> {
    let (mut bytes, footer) = encode(index, footer);
    bytes.resize(Position(size - BLOCK as u64).since(footer.index_at) as usize, 0);
    bytes.extend_from_slice(&footer.encode());
    transfer::write(disk, file, transfer::buffer_of(disk, &bytes).await, footer.index_at, false).await.1
}

/// Writes the index and the footer of a file of `size` bytes. Idempotent, and never touches the data.
pub(crate) async fn write<D: Disk>(
    disk: &D,
    (file, size): (&File, u64),
    index: &SegmentIndex,
    footer: SegmentFooter,
    durable: bool,
) -> Result<(), DiskError> {
    let (bytes, footer) = encode(index, footer);
    for (number, piece) in bytes.chunks(PIECE_BYTES).enumerate() {
        let buffer = transfer::buffer_of(disk, piece).await;
        // If `durable`, it precedes the footer. A footer without its index would only cost a rebuild.
        transfer::write(disk, file, buffer, footer.index_at.plus(number * PIECE_BYTES), durable).await.1?;
    }
    let buffer = transfer::buffer_of(disk, &footer.encode()).await;
    // Durable before the manifest records the seal, since recovery does not look at sealed segments.
    transfer::write(disk, file, buffer, Position(size - BLOCK as u64), durable).await.1
}

/// The smallest file for this data and an index of so many entries.
#[must_use]
pub(crate) fn fitting_size(data_end: Position, index_entries: usize) -> u64 {
    data_end.block_ceiling(BLOCK).plus((index_entries * INDEX_ENTRY_BYTES).next_multiple_of(BLOCK) + BLOCK).0
}

/// The size to which a segment is worth shrinking: at most half of `size`.
#[must_use]
pub(crate) fn shrunk_size(size: u64, data_end: Position, index_entries: usize) -> Option<u64> {
    Some(fitting_size(data_end, index_entries)).filter(|needed| *needed <= size / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_segment_that_is_at_most_half_full_is_shrunk() {
        let block = BLOCK as u64;
        assert_eq!(shrunk_size(64 << 20, Position(5_000), 1), Some(4 * block));
        assert_eq!(shrunk_size(8 * block, Position(2 * block), 1), Some(4 * block));
        assert_eq!(shrunk_size(8 * block, Position(2 * block + 1), 1), None);
        assert_eq!(shrunk_size(64 << 20, Position(64 << 19), 1), None);
    }
}
