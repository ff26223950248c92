//! A simulated inode, with the current and durable state of its blocks and length.

use super::block::{Block, SECTORS, mask_of};
use crate::buffer::BLOCK;
use crate::placement::Extents;
use std::collections::BTreeSet;
use std::ops::Range;

/// The maximum simulated file size in bytes. Writes past it fail with `EFBIG`.
pub(super) const FILE_BYTES_MAX: u64 = 1 << 30;

/// One unsynced change that a power failure keeps or loses independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Change {
    /// A sector of a write.
    Sector { block: usize, sector: usize },
    /// A new length, including the effect of a truncation.
    Length,
}

#[derive(Clone, Debug, Default)]
pub(super) struct File {
    blocks: Vec<Block>,
    /// The blocks that are not wholly durable.
    unsynced: BTreeSet<usize>,
    /// The blocks that the device cannot read, until they are written again.
    unreadable: BTreeSet<usize>,
    length: u64,
    durable_length: u64,
    /// Where its first block is on the drive.
    address: u64,
    /// The unsynced lengths, each with the sequence number of its change.
    lengths: Vec<(u64, u64)>,
}

/// A piece of a transfer that lies in one block.
struct Piece {
    block: usize,
    within: usize,
    span: Range<usize>,
}

impl File {
    /// A file whose bytes are all durable.
    pub(super) fn durable_of(bytes: &[u8]) -> File {
        let mut file = File::default();
        file.write(0, 0, bytes, false, &[]);
        file.sync(0);
        file
    }

    pub(super) fn length(&self) -> u64 {
        self.length
    }

    pub(super) fn allocated_blocks(&self) -> usize {
        self.blocks.iter().filter(|block| block.is_allocated()).count()
    }

    /// Whether every block of the span was written and then synced through this file.
    pub(super) fn is_anchored(&self, position: u64, length: usize) -> bool {
        pieces(position, length).all(|piece| self.blocks.get(piece.block).is_some_and(Block::is_anchored))
    }

    /// Reads up to `length` bytes, or fewer at the end of the file.
    pub(super) fn read(&self, position: u64, length: usize, buffered: bool) -> Vec<u8> {
        self.gather(position, clip(position, length, self.length), |block| block.read(buffered))
    }

    /// Whether the span has no unreadable block.
    pub(super) fn can_be_read(&self, position: u64, length: usize) -> bool {
        let length = clip(position, length, self.length);
        self.unreadable.is_empty() || pieces(position, length).all(|piece| !self.unreadable.contains(&piece.block))
    }

    /// Makes the block at `position` unreadable.
    pub(super) fn spoil(&mut self, position: u64) {
        self.unreadable.insert(position as usize / BLOCK);
    }

    pub(super) fn unspoil(&mut self) {
        self.unreadable.clear();
    }

    /// The durable bytes, up to the durable length.
    pub(super) fn durable(&self) -> Vec<u8> {
        self.gather(0, self.durable_length as usize, Block::durable)
    }

    fn gather<'a>(&'a self, position: u64, length: usize, view: impl Fn(&'a Block) -> Option<&'a [u8]>) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(length);
        for Piece { block, within, span } in pieces(position, length) {
            match self.blocks.get(block).and_then(&view) {
                Some(content) => bytes.extend_from_slice(&content[within..within + span.len()]),
                None => bytes.resize(span.end, 0),
            }
        }
        bytes
    }

    /// Writes `bytes`, skipping the sectors that were already applied, which are given as one mask per block.
    pub(super) fn write(&mut self, sequence: u64, position: u64, bytes: &[u8], buffered: bool, applied: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        for (index, Piece { block, within, span }) in pieces(position, bytes.len()).enumerate() {
            let only = !applied.get(index).copied().unwrap_or(0);
            self.block(block).write(sequence, within, &bytes[span], buffered, only);
            self.unsynced.insert(block);
            // Drives remap an unreadable sector when it is written.
            self.unreadable.remove(&block);
        }
        self.grow(sequence, position + bytes.len() as u64);
    }

    /// Applies the sectors of an in-flight write that `choose` selects. Only written extents inside the file qualify,
    /// because a new length or a converted extent becomes visible only on completion.
    pub(super) fn write_sectors(
        &mut self,
        sequence: u64,
        (position, bytes, buffered): (u64, &[u8], bool),
        applied: &mut Vec<u8>,
        mut choose: impl FnMut(usize, usize) -> bool,
    ) {
        let inside = clip(position, bytes.len(), self.length);
        applied.resize(pieces(position, bytes.len()).count(), 0);
        for (index, Piece { block, within, span }) in pieces(position, inside).enumerate() {
            let sectors = mask_of(within, span.len()) & !applied[index];
            if !self.blocks.get(block).is_some_and(Block::is_written) {
                continue;
            }
            let chosen = (0..SECTORS).filter(|sector| sectors >> sector & 1 == 1 && choose(block, *sector));
            let only = chosen.fold(0u8, |mask, sector| mask | 1 << sector);
            if only != 0 {
                self.block(block).write(sequence, within, &bytes[span], buffered, only);
                self.unsynced.insert(block);
                applied[index] |= only;
            }
        }
    }

    pub(super) fn written_extents(&self, range: Range<u64>) -> Extents {
        let end = range.end.min(self.length);
        let mut found = Extents::default();
        for Piece { block, span, .. } in pieces(range.start, end.saturating_sub(range.start) as usize) {
            if self.blocks.get(block).is_some_and(Block::is_written) {
                let start = range.start + span.start as u64;
                found.push(start..start + span.len() as u64, self.address + start);
            }
        }
        found.is_whole = end > range.start && found.covered_from(range.start) >= end;
        found
    }

    /// The end of the last block that holds data, or that fails to read.
    pub(super) fn data_end(&self) -> u64 {
        let written = self.blocks.iter().rposition(|block| block.is_written() || block.read(true).is_some());
        let last = written.max(self.unreadable.last().copied());
        last.map_or(0, |last| ((last + 1) * BLOCK) as u64).min(self.length)
    }

    /// Moves all blocks. Like a new length, that is metadata which another file's barrier does not commit.
    pub(super) fn relocate(&mut self, sequence: u64) {
        self.address += FILE_BYTES_MAX;
        self.lengths.push((sequence, self.length));
    }

    /// Blocks that a write or an allocation of this span would have to allocate.
    pub(super) fn holes(&self, position: u64, length: usize) -> usize {
        pieces(position, length).filter(|piece| !self.blocks.get(piece.block).is_some_and(Block::is_allocated)).count()
    }

    /// Preallocates `from..length` and extends the file to at least `length`.
    pub(super) fn allocate(&mut self, sequence: u64, from: u64, length: u64) {
        for block in from as usize / BLOCK..length.div_ceil(BLOCK as u64) as usize {
            self.block(block).allocate(sequence);
            self.update_unsynced(block);
        }
        self.grow(sequence, length);
    }

    /// Sets the length. Growing the file adds a hole.
    pub(super) fn truncate(&mut self, sequence: u64, length: u64) {
        if length == self.length {
            return;
        }
        let first = (length / BLOCK as u64) as usize;
        for block in first..self.blocks.len() {
            let within = if block == first { (length % BLOCK as u64) as usize } else { 0 };
            self.blocks[block].truncate(sequence, within);
            self.update_unsynced(block);
        }
        self.length = length;
        self.lengths.push((sequence, length));
    }

    fn grow(&mut self, sequence: u64, length: u64) {
        if length > self.length {
            self.length = length;
            self.lengths.push((sequence, length));
        }
    }

    /// Makes the data, extents and length durable up to and including sequence number `through`.
    pub(super) fn sync(&mut self, through: u64) {
        for block in std::mem::take(&mut self.unsynced) {
            self.blocks[block].persist(through);
            self.update_unsynced(block);
        }
        self.persist_length(through);
    }

    /// Applies another file's barrier, which makes the direct overwrites up to and including `through` durable, unless
    /// a length or extent change is pending.
    pub(super) fn persist_overwrites(&mut self, through: u64) {
        if self.has_pending_change() {
            return;
        }
        for block in self.unsynced.clone() {
            self.blocks[block].persist_overwrites(through);
            self.update_unsynced(block);
        }
    }

    fn has_pending_change(&self) -> bool {
        !self.lengths.is_empty() || self.unsynced.iter().any(|block| self.blocks[*block].has_pending_extent())
    }

    /// The sequence number of the last change of its length up to `through`, unless that is durable.
    pub(super) fn last_unsynced_resize(&self, through: u64) -> Option<u64> {
        self.lengths.iter().map(|(sequence, _)| *sequence).rfind(|sequence| *sequence <= through)
    }

    pub(super) fn has_unsynced_changes(&self) -> bool {
        self.has_unsynced_blocks() || !self.lengths.is_empty()
    }

    /// Whether any block has unsynced changes.
    pub(super) fn has_unsynced_blocks(&self) -> bool {
        !self.unsynced.is_empty()
    }

    /// Completes a durable write that started at sequence number `through`, persisting its bytes, extents and length.
    pub(super) fn persist_write(&mut self, through: u64, position: u64, length: usize) {
        for Piece { block, within, span } in pieces(position, length) {
            self.blocks[block].persist_write(within, span.len());
            self.update_unsynced(block);
        }
        self.persist_length(through);
        self.durable_length = self.durable_length.max(self.length.min(position + length as u64));
        let persisted = self.lengths.iter().take_while(|(_, length)| *length == self.durable_length).count();
        self.lengths.drain(..persisted);
    }

    fn persist_length(&mut self, through: u64) {
        let persisted = self.lengths.partition_point(|(sequence, _)| *sequence <= through);
        if let Some((_, length)) = self.lengths.drain(..persisted).next_back() {
            self.durable_length = length;
        }
    }

    /// A failed sync drops the bytes that are not durable; new lengths and extents stay pending.
    pub(super) fn drop_dirty(&mut self, buffered: bool) {
        for block in std::mem::take(&mut self.unsynced) {
            self.blocks[block].drop_dirty(buffered);
            self.update_unsynced(block);
        }
    }

    /// Evicts clean pages from the page cache.
    pub(super) fn evict(&mut self) {
        self.blocks.iter_mut().for_each(Block::evict);
    }

    /// Visits every unsynced change with its sequence number.
    pub(super) fn each_unsynced(&self, mut visit: impl FnMut(u64, Change)) {
        for block in &self.unsynced {
            self.blocks[*block]
                .each_unsynced(|sequence, sector| visit(sequence, Change::Sector { block: *block, sector }));
        }
        self.lengths.iter().for_each(|(sequence, _)| visit(*sequence, Change::Length));
    }

    /// Discards the sectors in `mask` that the write `sequence` made to one block.
    pub(super) fn lose_sectors(&mut self, sequence: u64, block: usize, mask: u8) {
        self.blocks[block].lose(sequence, mask);
    }

    /// Discards the length change `sequence`, including the effect of a truncation.
    pub(super) fn lose_length(&mut self, sequence: u64) {
        self.lengths.retain(|(other, _)| *other != sequence);
        self.unsynced.iter().for_each(|block| self.blocks[*block].lose_truncation(sequence));
    }

    pub(super) fn has_unsynced(&self) -> bool {
        !self.unsynced.is_empty() || !self.lengths.is_empty() || self.blocks.iter().any(Block::has_cache)
    }

    /// Completes a power failure by making the surviving changes durable.
    pub(super) fn finish_power_failure(&mut self, keep_allocation: bool) {
        self.persist_length(u64::MAX);
        self.length = self.durable_length;
        for block in std::mem::take(&mut self.unsynced) {
            self.blocks[block].finish_power_failure(keep_allocation);
        }
        self.evict();
        self.free_past_end();
    }

    /// Frees the blocks past the end, as a mount after a crash does. Otherwise they would reappear when the file grows.
    fn free_past_end(&mut self) {
        let whole = self.length.div_ceil(BLOCK as u64) as usize;
        self.blocks.truncate(whole);
        let within = (self.length % BLOCK as u64) as usize;
        if let (true, Some(last)) = (within != 0, self.blocks.get_mut(whole.wrapping_sub(1)))
            && last.durable().is_some_and(|bytes| bytes[within..].iter().any(|byte| *byte != 0))
        {
            last.damage(|page| page[within..].fill(0));
        }
    }

    /// Corrupts the durable contents and all later versions alike. `change` receives each slice and its position.
    pub(super) fn damage(&mut self, position: u64, length: usize, change: impl Fn(u64, &mut [u8])) {
        for Piece { block, within, span } in pieces(position, length) {
            let at = position + span.start as u64;
            self.block(block).damage(|page| change(at, &mut page[within..within + span.len()]));
        }
    }

    /// Sets both the durable and the current length.
    pub(super) fn damage_length(&mut self, length: u64) {
        self.truncate(u64::MAX, length);
        self.sync(u64::MAX);
    }

    fn block(&mut self, block: usize) -> &mut Block {
        if block >= self.blocks.len() {
            self.blocks.resize_with(block + 1, Block::default);
        }
        &mut self.blocks[block]
    }

    fn update_unsynced(&mut self, block: usize) {
        if self.blocks[block].has_unsynced() {
            self.unsynced.insert(block);
        } else {
            self.unsynced.remove(&block);
        }
    }
}

/// How many of `length` bytes at `position` lie before `end`.
fn clip(position: u64, length: usize, end: u64) -> usize {
    end.saturating_sub(position).min(length as u64) as usize
}

/// Splits a span at block boundaries.
fn pieces(position: u64, length: usize) -> impl Iterator<Item = Piece> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let at = position + done as u64;
        let within = (at % BLOCK as u64) as usize;
        let piece = (BLOCK - within).min(length - done);
        let span = done..done + piece;
        done += piece;
        (piece > 0).then_some(Piece { block: (at / BLOCK as u64) as usize, within, span })
    })
}
