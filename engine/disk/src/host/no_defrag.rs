//! Keeps `xfs_fsr` away from a store's files. A power cut just after it has moved a file can leave XFS unmountable.

use super::beneath::open_beneath;
use super::inspect;
use crate::disk::EntryKind;
use rustix::fd::{AsFd, BorrowedFd};
use rustix::fs::{Mode, OFlags};
use rustix::ioctl::{Getter, Opcode, Setter, ioctl, opcode};
use std::ffi::CString;
use std::os::unix::ffi::OsStringExt;

/// `struct fsxattr`, as words. The first holds the flags.
type Attributes = [u32; 7];
const GET: Opcode = opcode::read::<Attributes>(b'X', 31);
const SET: Opcode = opcode::write::<Attributes>(b'X', 32);
const NODEFRAG: u32 = 0x2000;

/// The levels below the root that hold files which the store writes.
const DEPTH: u32 = 2;

/// Marks the root, whose new files inherit the mark. The first call also marks the files that exist.
pub(super) fn mark(root: BorrowedFd<'_>) -> rustix::io::Result<()> {
    mark_tree(root, DEPTH)
}

fn mark_tree(entry: BorrowedFd<'_>, depth: u32) -> rustix::io::Result<()> {
    // SAFETY: the opcode has the size of `Attributes`, which the kernel fills. Any bytes are valid for it.
    let mut attributes = unsafe { ioctl(entry, Getter::<GET, Attributes>::new()) }?;
    if attributes[0] & NODEFRAG != 0 {
        return Ok(());
    }
    // A directory is marked after its entries, so that the next open completes an interrupted walk.
    for child in if depth > 0 { inspect::list(entry)? } else { Vec::new() } {
        let depth = match child.kind {
            EntryKind::Directory => depth - 1,
            EntryKind::File => 0,
            EntryKind::Symlink | EntryKind::Other => continue,
        };
        let Ok(name) = CString::new(child.name.into_vec()) else { continue };
        // An entry of another user, such as `lost+found`, is none of the store's.
        if let Ok(opened) = open_beneath(entry, &name, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()) {
            _ = mark_tree(opened.as_fd(), depth);
        }
    }
    attributes[0] |= NODEFRAG;
    // SAFETY: the opcode has the size of `Attributes`, which the kernel only reads.
    unsafe { ioctl(entry, Setter::<SET, Attributes>::new(attributes)) }
}
