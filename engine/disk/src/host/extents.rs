//! Keeps ext4 without a journal from moving the extent tree of a file that holds live data.
//!
//! An inode holds four extents. With the fifth they all move to a new block, and a sync writes that block and the inode
//! with no flush between them. If only the inode survives a power cut, e2fsck empties the file.

use rustix::fd::BorrowedFd;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

const EXTENTS_IN_INODE: u64 = 4;
/// Past the end of any file of a store.
const START: u64 = 1 << 38;
/// More than any block size, so that the extents do not merge.
const GAP: u64 = 1 << 20;

/// Allocates single blocks past the end, so that the extents move with the file's first block and never move back.
pub(super) fn pin_tree(file: BorrowedFd<'_>) -> Result<(), Errno> {
    let allocate =
        |index| rustix::io::retry_on_intr(|| fallocate(file, FallocateFlags::KEEP_SIZE, START + index * GAP, 1));
    match (0..EXTENTS_IN_INODE).try_for_each(allocate) {
        Err(Errno::OPNOTSUPP | Errno::FBIG) => Ok(()), // The file does not use extents.
        result => result,
    }
}
