//! The segment that takes a log's appends. It encodes batches into buffers and does no I/O.
#![cfg_attr(not(test), expect(clippy::indexing_slicing, reason = "it encodes its own bytes, not a disk's"))]

use super::index::SegmentIndex;
use super::tail::{Tail, WriteBuffer};
use crate::format::batch::{BatchHeader, HEADER_BYTES, total_length};
use crate::format::checksum::crc32c;
use crate::format::index;
use crate::format::segment::{DATA_START, SegmentHeader};
use crate::id::{Generation, Offset, SegmentId, Uid};
use strandline_disk::{BLOCK, File, Pool, Position};

/// A preallocated segment file that is open, listed in the manifest and ready for records.
#[derive(Clone, Debug)]
pub struct PreparedFile {
    pub id: SegmentId,
    pub uid: Uid,
    pub generation: Generation,
    pub size: u64,
    /// The most bytes that may be in flight past its durable end. Recovery looks no further.
    pub look_ahead: u64,
    /// Whether all its blocks were written and synced before, so that writes change no metadata.
    pub prewritten: bool,
    pub allocated: u64,
    pub file: File,
}

#[derive(Clone, Debug)]
pub struct Active {
    pub id: SegmentId,
    pub uid: Uid,
    pub generation: Generation,
    /// Appends through the journal do not need it open.
    pub file: Option<File>,
    pub base: Offset,
    pub opened_at_ms: u64,
    /// The index of all staged batches, including those past the durable end.
    pub index: SegmentIndex,
    pub size: u64,
    pub look_ahead: u64,
    tail: Tail,
    /// The ends of the written, durable and staged batches.
    written: Position,
    durable: Position,
    staged: Position,
    /// Batches end here at the latest, leaving space for a durable marker, the largest index and the footer.
    limit: Position,
    allocated: u64,
    /// The unused allocation right after it last changed.
    last_step: u64,
    /// The size at which it rolls because of its retention limit.
    pub roll_bytes: u64,
    /// The position at which that limit is looked up again.
    pub next_size_check: Position,
    /// The count of policy changes at the last lookup.
    pub policy_changes: u64,
    /// The header block, until the first write takes it.
    header: Option<Box<SegmentHeader>>,
    /// Whether the manifest edit that records it as live has been submitted.
    pub announced: bool,
    pub prewritten: bool,
}

/// Where batches must end in a file of `size` bytes.
#[must_use]
pub fn batch_limit(size: u64) -> Position {
    Position(size.saturating_sub(index::reserve_bytes(size)).saturating_sub(HEADER_BYTES as u64))
}

impl Active {
    /// Starts a segment. Its header block goes with the first write.
    #[must_use]
    pub fn begin(prepared: PreparedFile, header: SegmentHeader, index: SegmentIndex) -> Active {
        let empty = Active::resume(prepared, header.base, header.opened_at_ms, (Tail::at_boundary(DATA_START), index));
        Active { tail: Tail::at_boundary(Position(0)), header: Some(Box::new(header)), announced: false, ..empty }
    }

    /// Continues a segment that was recovered up to `tail`.
    #[must_use]
    pub fn resume(
        prepared: PreparedFile,
        base: Offset,
        opened_at_ms: u64,
        (tail, index): (Tail, SegmentIndex),
    ) -> Active {
        let PreparedFile { id, uid, generation, size, look_ahead, prewritten, allocated, file } = prepared;
        Active {
            id,
            uid,
            generation,
            file: Some(file),
            base,
            opened_at_ms,
            index,
            staged: tail.end(),
            written: tail.end(),
            durable: tail.end(),
            tail,
            size,
            look_ahead,
            limit: batch_limit(size),
            header: None,
            allocated,
            last_step: u64::MAX,
            roll_bytes: size,
            next_size_check: Position(0),
            policy_changes: 0,
            announced: true,
            prewritten,
        }
    }

    /// The position after the last durable batch.
    #[must_use]
    pub fn durable_end(&self) -> Position {
        self.durable
    }

    /// The position after the last batch of a completed write.
    #[must_use]
    pub fn written_end(&self) -> Position {
        self.written
    }

    /// Bytes that are written and not durable.
    #[must_use]
    pub fn unflushed_bytes(&self) -> u64 {
        self.written.since(self.durable)
    }

    /// Bytes of its batches that are durable.
    #[must_use]
    pub fn logical_bytes(&self) -> u64 {
        self.durable.since(Position(BLOCK as u64))
    }

    /// Whether `length` more bytes of batches fit the segment.
    #[must_use]
    pub fn has_space(&self, length: usize) -> bool {
        self.staged.plus(length) <= self.limit
    }

    /// Whether `length` more bytes fit the allocated part of the file, with space for a durable marker and the index.
    #[must_use]
    pub fn is_allocated(&self, length: usize) -> bool {
        self.staged.plus(length) <= batch_limit(self.allocated)
    }

    /// The allocated part of the file, in bytes.
    #[must_use]
    pub fn allocated(&self) -> u64 {
        self.allocated
    }

    pub fn set_allocated(&mut self, bytes: u64) {
        (self.allocated, self.last_step) = (bytes, bytes.saturating_sub(self.staged.0));
    }

    #[must_use]
    pub fn last_step(&self) -> u64 {
        self.last_step
    }

    /// Between half of `bytes` and all, depending on the file. Logs that grow evenly would otherwise reach their
    /// thresholds together, and stall commits with a burst of I/O.
    #[must_use]
    pub fn staggered(&self, bytes: u64) -> u64 {
        bytes - bytes / 2 * u64::from(self.uid.0 as u8) / 256
    }

    /// As [`Active::staggered`], but from an eighth of `bytes`.
    #[must_use]
    pub fn spread(&self, bytes: u64) -> u64 {
        bytes - (bytes - self.staggered(bytes)) / 4 * 7
    }

    /// Whether `length` more bytes may be in flight.
    #[must_use]
    pub fn fits_look_ahead(&self, length: usize) -> bool {
        let from = if self.durable > Position(BLOCK as u64) { self.durable.block_floor(BLOCK) } else { Position(0) };
        self.staged.plus(length).block_ceiling(BLOCK).since(from) <= self.look_ahead
    }

    /// Whether the next commit starts in a block of its own, so that it may be written while others are in flight.
    #[must_use]
    pub fn ends_on_a_block(&self) -> bool {
        self.staged == self.staged.block_floor(BLOCK)
    }

    /// The length of a durable marker that pads `length` more bytes to a block boundary; 0 if none is needed or fits.
    #[must_use]
    pub fn pad_bytes(&self, length: usize) -> usize {
        let end = self.staged.plus(length);
        let gap = end.block_ceiling(BLOCK).since(end) as usize;
        let gap = if (1..HEADER_BYTES).contains(&gap) { gap + BLOCK } else { gap };
        if self.is_allocated(length + gap) && self.fits_look_ahead(length + gap) { gap } else { 0 }
    }

    /// The bytes that a direct write has in front of its batches.
    #[must_use]
    pub fn prefix_bytes(&self) -> usize {
        self.header_bytes() + self.staged.0 as usize % BLOCK
    }

    fn header_bytes(&self) -> usize {
        if self.header.is_some() { BLOCK } else { 0 }
    }

    /// Takes a buffer for a direct write of `length` batch bytes, if the pool has one. It starts with the partly filled
    /// last block, or with the header block of a new segment.
    #[must_use]
    pub fn begin_write(&mut self, pool: &Pool, length: usize) -> Option<WriteBuffer> {
        let header = self.header_bytes();
        let mut write = self.tail.begin_write(pool, header + length)?;
        if let Some(block) = self.header.take() {
            write.buffer[..BLOCK].copy_from_slice(&block.encode());
            write.kept = BLOCK;
        }
        Some(write)
    }

    /// Hands the block in front of the next batch to the write-back buffer: the header block or the partly filled one.
    pub fn take_prefix(&mut self) -> Vec<u8> {
        self.header.take().map_or_else(|| self.tail.take_kept(), |header| header.encode().to_vec())
    }

    /// Takes the partly filled last block back after write-back.
    pub fn restore_prefix(&mut self, bytes: &[u8]) {
        self.tail = Tail::from_block(self.staged, bytes);
    }

    /// Encodes the next batch at the start of `buffer`, and returns its length.
    pub fn encode_batch(&mut self, header: &BatchHeader, payload: &[u8], buffer: &mut [u8]) -> usize {
        buffer[HEADER_BYTES..][..payload.len()].copy_from_slice(payload);
        self.encode_around(header, payload.len(), buffer)
    }

    /// As [`Active::encode_batch`], for a payload that is already in `buffer`.
    #[inline]
    pub fn encode_around(&mut self, header: &BatchHeader, payload_bytes: usize, buffer: &mut [u8]) -> usize {
        let length = total_length(payload_bytes);
        let payload_end = HEADER_BYTES + payload_bytes;
        buffer[..HEADER_BYTES].copy_from_slice(&header.encode(self.uid, self.staged));
        buffer[payload_end..length].fill(0);
        self.note(header, length);
        length
    }

    /// Encodes a durable marker that fills `buffer`.
    pub fn encode_mark(&mut self, header: &BatchHeader, buffer: &mut [u8]) {
        let (header_bytes, filling) = buffer.split_at_mut(HEADER_BYTES);
        filling.fill(0);
        let (payload_bytes, payload_crc) = (filling.len() as u32, crc32c(filling));
        let header = BatchHeader { payload_bytes, uncompressed_bytes: payload_bytes, payload_crc, ..*header };
        header_bytes.copy_from_slice(&header.encode(self.uid, self.staged));
        self.staged = self.staged.plus(HEADER_BYTES + filling.len());
    }

    /// Keeps the last block of an encoded write, for the next one.
    pub fn end_write(&mut self, buffer: &[u8], at: Position) {
        self.tail.advance(buffer, at, self.staged);
    }

    fn note(&mut self, header: &BatchHeader, length: usize) {
        if !header.is_mark() {
            self.index.note(self.staged, header);
        }
        self.staged = self.staged.plus(length);
    }

    /// True until its first write.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.header.is_some()
    }

    /// The position after the last staged batch.
    #[must_use]
    pub fn staged_end(&self) -> Position {
        self.staged
    }

    /// The checksum of its partly filled last block, unless a backlog has that block.
    #[must_use]
    pub fn tail_checksum(&self) -> Option<u32> {
        self.tail.checksum()
    }

    pub fn note_written(&mut self, end: Position) {
        self.written = self.written.max(end);
    }

    pub fn note_durable(&mut self, end: Position) {
        self.durable = self.durable.max(end);
        self.written = self.written.max(end);
    }
}
