//! The partly filled last block of a file that is appended to in whole blocks.
//!
//! Each append writes that block again, with the old bytes unchanged. This is safe because a 512-byte sector is written
//! atomically.
#![cfg_attr(not(test), expect(clippy::indexing_slicing, reason = "it encodes its own bytes, not a disk's"))]

use crate::format::checksum::crc32c;
use strandline_disk::{BLOCK, Buffer, Pool, Position};

/// The end of what a file holds, and the bytes of the block that it falls in.
#[derive(Clone, Debug)]
pub struct Tail {
    end: Position,
    /// The bytes from the last block boundary to `end`.
    block: Vec<u8>,
}

/// A buffer that starts with the kept bytes of a tail.
#[derive(Debug)]
pub struct WriteBuffer {
    /// The kept bytes, space for new ones, and zeros up to a block boundary.
    pub buffer: Buffer,
    /// Its block-aligned position in the file.
    pub at: Position,
    /// The number of kept bytes.
    pub kept: usize,
}

impl Tail {
    /// A tail that ends on a block boundary and so keeps nothing.
    ///
    /// # Panics
    /// When `end` is not on a block boundary.
    #[must_use]
    pub fn at_boundary(end: Position) -> Tail {
        assert_eq!(end, end.block_floor(BLOCK), "a tail that keeps bytes must be given them");
        Tail { end, block: Vec::new() }
    }

    /// A tail that ends at `end`; `block` holds the file's bytes from the block boundary before `end`.
    #[must_use]
    pub fn from_block(end: Position, block: &[u8]) -> Tail {
        let mut block = block.to_vec();
        block.resize(end.0 as usize % BLOCK, 0); // A short file may lack the padding of its last batch.
        Tail { end, block }
    }

    /// The position after the last byte.
    #[must_use]
    pub fn end(&self) -> Position {
        self.end
    }

    /// Takes the kept bytes. The tail is invalid until it advances.
    pub fn take_kept(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.block)
    }

    /// A checksum of the bytes that it keeps, unless they were taken.
    #[must_use]
    pub fn checksum(&self) -> Option<u32> {
        self.block.get(..self.kept()).map(crc32c)
    }

    fn kept(&self) -> usize {
        self.end.since(self.end.block_floor(BLOCK)) as usize
    }

    /// How large a buffer an append of `length` bytes takes.
    #[must_use]
    pub fn buffer_bytes(&self, length: usize) -> usize {
        (self.kept() + length).next_multiple_of(BLOCK)
    }

    /// Takes a buffer for an append of `length` bytes; `None` while the pool has none.
    #[must_use]
    pub fn begin_write(&self, pool: &Pool, length: usize) -> Option<WriteBuffer> {
        let kept = self.kept();
        let mut buffer = pool.take(self.buffer_bytes(length))?;
        buffer[..kept].copy_from_slice(&self.block[..kept]);
        // No stale bytes of a former user of this memory reach the disk.
        buffer[kept + length..].fill(0);
        Some(WriteBuffer { buffer, at: self.end.block_floor(BLOCK), kept })
    }

    /// Moves to `end`, keeping the last block of the buffer for position `at`.
    pub fn advance(&mut self, buffer: &[u8], at: Position, end: Position) {
        let block = end.block_floor(BLOCK);
        self.end = end;
        let kept = self.kept();
        self.block.clear();
        if kept > 0 {
            let from = block.since(at) as usize;
            self.block.extend_from_slice(&buffer[from..from + kept]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// What is written block by block equals what was appended, and a kept byte never changes.
        #[test]
        fn appends_of_any_length_make_one_unbroken_file(lengths in proptest::collection::vec(1usize..9_000, 1..40)) {
            let pool = Pool::new(1 << 20).expect("a small map");
            let mut tail = Tail::at_boundary(Position(4096));
            let (mut file, mut wanted) = (vec![0u8; 4096], vec![0u8; 4096]);
            for (mark, length) in lengths.into_iter().enumerate() {
                let bytes: Vec<u8> = (0..length).map(|i| (i + mark) as u8 | 1).collect();
                let mut write = tail.begin_write(&pool, length).expect("a buffer");
                prop_assert_eq!(write.at.0 % BLOCK as u64, 0);
                write.buffer[write.kept..write.kept + length].copy_from_slice(&bytes);
                let at = write.at.0 as usize;
                prop_assert_eq!(&write.buffer[..write.kept], &file[at..at + write.kept]);
                file.truncate(at);
                file.extend_from_slice(&write.buffer);
                wanted.extend_from_slice(&bytes);
                let end = tail.end().plus(length);
                tail.advance(&write.buffer, write.at, end);
                prop_assert_eq!(&file[..wanted.len()], &wanted[..]);
                prop_assert!(file[wanted.len()..].iter().all(|byte| *byte == 0));
            }
        }
    }
}
