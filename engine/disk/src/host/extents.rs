//! Extent operations for ext4 without a journal, which writes an inode and its extent block in no safe order.

use crate::buffer::BLOCK;
use rustix::fd::BorrowedFd;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::{Errno, retry_on_intr};

const EXTENTS_IN_INODE: u64 = 4;
/// Past the end of any file of a store.
const START: u64 = 1 << 38;
/// More than any block size, so that the extents do not merge.
const GAP: u64 = 1 << 20;

/// Moves the extent tree out of the inode before the file holds data. An inode holds four extents, and a fifth moves
/// them all to a new block. If only the inode then survives a power cut, e2fsck empties the file. Four single blocks
/// past the end trigger that move at the file's first allocation, and keep the extents from moving back.
pub(super) fn pin_tree(file: BorrowedFd<'_>) -> Result<(), Errno> {
    (0..EXTENTS_IN_INODE).try_for_each(|index| allocate(file, FallocateFlags::empty(), START + index * GAP, 1))
}

/// Makes the block at `at` unwritten, so that no extent spans it.
pub(super) fn split(file: BorrowedFd<'_>, at: u64) -> Result<(), Errno> {
    allocate(file, FallocateFlags::ZERO_RANGE, at, BLOCK as u64)
}

fn allocate(file: BorrowedFd<'_>, flags: FallocateFlags, at: u64, length: u64) -> Result<(), Errno> {
    match retry_on_intr(|| fallocate(file, flags | FallocateFlags::KEEP_SIZE, at, length)) {
        Err(Errno::OPNOTSUPP | Errno::FBIG) => Ok(()), // The file does not use extents.
        result => result,
    }
}
