//! The contents of a changed file: the blocks that were written, on top of the original file.

use crate::BLOCK;
use rustix::fs::SeekFrom;
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;

#[derive(Debug)]
pub(super) struct Contents {
    length: u64,
    /// How much of the original file still counts. The rest has been truncated away.
    original_bytes: u64,
    /// By block number. `None` is a block of zeros.
    blocks: BTreeMap<u64, Option<Box<[u8; BLOCK]>>>,
    is_changed: bool,
}

impl Contents {
    /// The contents of an original file of this length.
    pub(super) fn new(length: u64) -> Contents {
        Contents { length, original_bytes: length, blocks: BTreeMap::new(), is_changed: false }
    }

    pub(super) fn length(&self) -> u64 {
        self.length
    }

    pub(super) fn is_changed(&self) -> bool {
        self.is_changed
    }

    /// Returns the number of bytes read, which is short only at the end of the file.
    pub(super) fn read(&self, original: Option<&File>, position: u64, into: &mut [u8]) -> io::Result<usize> {
        let bytes = self.length.saturating_sub(position).min(into.len() as u64) as usize;
        let into = &mut into[..bytes];
        let (from_original, zeros) =
            into.split_at_mut(self.original_bytes.saturating_sub(position).min(bytes as u64) as usize);
        if let Some(original) = original {
            original.read_exact_at(from_original, position)?;
        }
        zeros.fill(0);
        let end = position + bytes as u64;
        for (number, block) in self.blocks.range(position / BLOCK as u64..end.div_ceil(BLOCK as u64)) {
            let start = number * BLOCK as u64;
            let from = start.max(position);
            let to = (start + BLOCK as u64).min(end);
            let block = block.as_deref().unwrap_or(&[0; BLOCK]);
            into[(from - position) as usize..(to - position) as usize]
                .copy_from_slice(&block[(from - start) as usize..(to - start) as usize]);
        }
        Ok(bytes)
    }

    /// Returns the memory that this has added, in bytes.
    pub(super) fn write(&mut self, original: Option<&File>, mut position: u64, mut bytes: &[u8]) -> io::Result<u64> {
        self.is_changed = true;
        self.length = self.length.max(position + bytes.len() as u64);
        let mut added = 0;
        while !bytes.is_empty() {
            let number = position / BLOCK as u64;
            let offset = (position % BLOCK as u64) as usize;
            let (part, rest) = bytes.split_at(bytes.len().min(BLOCK - offset));
            let mut block = Box::new([0; BLOCK]);
            if part.len() < BLOCK {
                self.read(original, number * BLOCK as u64, &mut block[..])?;
            }
            block[offset..offset + part.len()].copy_from_slice(part);
            let is_zero = *block == [0; BLOCK];
            let previous = self.blocks.insert(number, (!is_zero).then_some(block));
            if !is_zero && previous.flatten().is_none() {
                added += BLOCK as u64;
            }
            position += part.len() as u64;
            bytes = rest;
        }
        Ok(added)
    }

    pub(super) fn set_length(&mut self, length: u64) {
        self.is_changed |= length != self.length;
        self.length = length;
        self.original_bytes = self.original_bytes.min(length);
        self.blocks.split_off(&length.div_ceil(BLOCK as u64));
        if let Some(Some(last)) = self.blocks.get_mut(&(length / BLOCK as u64)) {
            last[(length % BLOCK as u64) as usize..].fill(0);
        }
    }

    /// Writes the contents to an empty file, without the holes of the original.
    pub(super) fn copy_to(&self, original: Option<&File>, mut copy: &File) -> io::Result<()> {
        let mut position = 0;
        while let Some(mut original) = original.filter(|_| position < self.original_bytes) {
            let start = match rustix::fs::seek(original, SeekFrom::Data(position)) {
                Err(Errno::NXIO) => break,
                start => start?,
            };
            position = rustix::fs::seek(original, SeekFrom::Hole(start))?.min(self.original_bytes);
            original.seek(io::SeekFrom::Start(start))?;
            copy.seek(io::SeekFrom::Start(start))?;
            io::copy(&mut original.take(position.saturating_sub(start)), &mut copy)?;
        }
        for (number, block) in &self.blocks {
            copy.write_all_at(block.as_deref().unwrap_or(&[0; BLOCK]), number * BLOCK as u64)?;
        }
        copy.set_len(self.length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn changed_contents_read_and_copy_like_a_file(
            // A position, and either the byte and length to write there or a new length.
            steps in vec((0..5 * BLOCK, proptest::option::of((0..3_u8, 1..3 * BLOCK))), 1..10),
        ) {
            let mut model = Vec::from_iter((0..3 * BLOCK + 7).map(|index| (index % 251) as u8));
            let original = tempfile::tempfile().expect("a file");
            original.write_all_at(&model, 0).expect("written");
            let mut contents = Contents::new(model.len() as u64);
            for (position, write) in steps {
                if let Some((byte, length)) = write {
                    model.resize(model.len().max(position + length), 0);
                    model[position..position + length].fill(byte);
                    contents.write(Some(&original), position as u64, &vec![byte; length]).expect("written");
                } else {
                    model.resize(position, 0);
                    contents.set_length(position as u64);
                }
                let mut read = vec![9; 9 * BLOCK];
                let length = contents.read(Some(&original), position as u64 / 3, &mut read).expect("read");
                prop_assert!(read[..length] == model[position / 3..]);
            }
            let copy = tempfile::NamedTempFile::new().expect("a file");
            contents.copy_to(Some(&original), copy.as_file()).expect("copied");
            prop_assert!(std::fs::read(copy.path()).expect("read") == model);
        }
    }
}
