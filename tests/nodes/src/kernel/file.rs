//! The bytes of a file, and what a power cut leaves of them.

use super::scheduler::random;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

pub(crate) const BLOCK: usize = 4_096;
const SECTOR: usize = 512;
static ZEROS: [u8; BLOCK] = [0; BLOCK];

/// `None` is all zeros.
type Block = Option<Rc<[u8; BLOCK]>>;

fn blocks_of(range: &Range<usize>) -> Range<usize> {
    range.start / BLOCK..range.end.div_ceil(BLOCK)
}

fn bytes_of(block: &Block) -> &[u8; BLOCK] {
    block.as_deref().unwrap_or(&ZEROS)
}

fn bytes_mut(block: &mut Block) -> &mut [u8; BLOCK] {
    Rc::make_mut(block.get_or_insert_with(|| Rc::new(ZEROS)))
}

#[derive(Clone, Default)]
pub(crate) struct File {
    blocks: Vec<Block>,
    /// False for the blocks of holes, and how many others there are.
    is_allocated: Vec<bool>,
    allocated_blocks: usize,
    length: usize,
    durable_length: usize,
    /// The durable versions of the blocks that have changed since.
    unsynced: BTreeMap<usize, Block>,
    /// The blocks that were ever written, as opposed to only allocated.
    written: BTreeSet<usize>,
    /// The unsynced blocks that were written for the first time, and those that wait in the page cache.
    converted: BTreeSet<usize>,
    cached: BTreeSet<usize>,
    is_resized: bool,
}

impl File {
    pub(crate) fn length(&self) -> usize {
        self.length
    }

    pub(crate) fn allocated(&self) -> usize {
        self.allocated_blocks * BLOCK
    }

    /// The bytes that it takes to allocate a range.
    pub(crate) fn missing(&self, range: &Range<usize>) -> usize {
        blocks_of(range).filter(|index| self.is_allocated.get(*index) != Some(&true)).count() * BLOCK
    }

    pub(crate) fn allocate(&mut self, range: &Range<usize>) {
        if range.end > self.length {
            self.resize(range.end);
        }
        self.allocated_blocks += self.missing(range) / BLOCK;
        self.is_allocated[blocks_of(range)].fill(true);
    }

    pub(crate) fn read(&self, position: usize, buffer: &mut [u8]) -> usize {
        let count = buffer.len().min(self.length.saturating_sub(position));
        let mut done = 0;
        while done < count {
            let rest = &bytes_of(&self.blocks[(position + done) / BLOCK])[(position + done) % BLOCK..];
            let step = rest.len().min(count - done);
            buffer[done..done + step].copy_from_slice(&rest[..step]);
            done += step;
        }
        count
    }

    /// Writes to an allocated range.
    pub(crate) fn write(&mut self, mut position: usize, mut bytes: &[u8], is_direct: bool) {
        for index in blocks_of(&(position..position + bytes.len())) {
            if self.written.insert(index) {
                self.converted.insert(index);
            }
            if !is_direct {
                self.cached.insert(index);
            }
        }
        while !bytes.is_empty() {
            let start = position % BLOCK;
            let (part, rest) = bytes.split_at(bytes.len().min(BLOCK - start));
            let block = &mut self.blocks[position / BLOCK];
            if bytes_of(block)[start..start + part.len()] != *part {
                self.unsynced.entry(position / BLOCK).or_insert_with(|| block.clone());
                bytes_mut(block)[start..start + part.len()].copy_from_slice(part);
            }
            position += part.len();
            bytes = rest;
        }
    }

    /// Shrinking is durable at once.
    pub(crate) fn resize(&mut self, length: usize) {
        self.blocks.resize(length.div_ceil(BLOCK), None);
        self.allocated_blocks -= self.is_allocated.iter().skip(self.blocks.len()).filter(|is_set| **is_set).count();
        self.is_allocated.resize(self.blocks.len(), false);
        self.unsynced.split_off(&self.blocks.len());
        self.written.split_off(&self.blocks.len());
        self.is_resized |= length != self.length;
        if length < self.length && !length.is_multiple_of(BLOCK) {
            bytes_mut(&mut self.blocks[length / BLOCK])[length % BLOCK..].fill(0);
        }
        self.length = length;
        self.durable_length = self.durable_length.min(length);
    }

    /// Makes a range durable, with the length that it needs.
    pub(crate) fn sync(&mut self, range: Range<usize>) {
        self.unsynced.retain(|index, _| !blocks_of(&range).contains(index));
        self.converted.retain(|index| !blocks_of(&range).contains(index));
        self.cached.retain(|index| !blocks_of(&range).contains(index));
        if range.end > self.durable_length {
            self.durable_length = self.length;
            self.is_resized = false;
        }
    }

    /// Whether its length has changed since its last sync.
    pub(super) fn is_resized(&self) -> bool {
        self.is_resized
    }

    /// Makes its length durable, and which of its blocks are written.
    pub(super) fn commit_extents(&mut self) {
        self.converted.clear();
        self.durable_length = self.length;
        self.is_resized = false;
    }

    /// Makes the direct writes durable that need no metadata.
    pub(super) fn flush_overwrites(&mut self) {
        self.unsynced.retain(|index, _| self.converted.contains(index) || self.cached.contains(index));
    }

    /// Leaves the writes that [`File::flush_overwrites`] would make durable to the file's own sync.
    pub(super) fn skip_overwrites(&mut self) {
        self.cached.extend(self.unsynced.keys().filter(|index| !self.converted.contains(index)));
    }

    /// The runs of written blocks in a range of bytes.
    pub(super) fn written_runs(&self, range: Range<usize>) -> Vec<Range<usize>> {
        let mut runs: Vec<Range<usize>> = Vec::new();
        for &index in self.written.range(blocks_of(&range)) {
            match runs.last_mut() {
                Some(run) if run.end == index => run.end += 1,
                _ => runs.push(index..index + 1),
            }
        }
        runs
    }

    /// Loses none, some or all of the sectors that are not durable.
    pub(crate) fn cut_power(&mut self) {
        let lost_of_16 = [0, 1, 8, 16, 16][random(5) as usize];
        for (index, old) in std::mem::take(&mut self.unsynced) {
            for (new, old) in bytes_mut(&mut self.blocks[index]).chunks_mut(SECTOR).zip(bytes_of(&old).chunks(SECTOR)) {
                if random(16) < lost_of_16 {
                    new.copy_from_slice(old);
                }
            }
        }
        if random(2) == 0 {
            self.resize(self.durable_length);
        }
        self.cached.clear();
        self.commit_extents();
    }
}
