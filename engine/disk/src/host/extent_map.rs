//! Reads a file's extents with `FS_IOC_FIEMAP`. `SEEK_HOLE` would take cached unwritten extents for data.

use rustix::fd::BorrowedFd;
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

const EXTENTS_AT_ONCE: usize = 64;
/// A file with more requests' worth of extents is not worth blocking for.
const REQUESTS_MAX: usize = 16;
const FIEMAP: Opcode = opcode::read_write::<Header>(b'f', 11);
/// The only flag of a written extent that belongs to one file and needs no encoding.
const EXTENT_LAST: u32 = 1;

/// `struct fiemap`, without its extents.
#[repr(C)]
#[derive(Default)]
struct Header {
    start: u64,
    length: u64,
    flags: u32,
    mapped_extents: u32,
    extent_count: u32,
    reserved: u32,
}

/// `struct fiemap_extent`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Extent {
    logical: u64,
    physical: u64,
    length: u64,
    reserved_words: [u64; 2],
    flags: u32,
    reserved: [u32; 3],
}

#[repr(C)]
struct Request {
    header: Header,
    extents: [Extent; EXTENTS_AT_ONCE],
}

/// Whether the part of the file before `end` is known to lie in written extents that it shares with no other.
pub(super) fn is_written_below(file: BorrowedFd<'_>, end: u64) -> rustix::io::Result<bool> {
    let length = end.min(rustix::fs::fstat(file)?.st_size as u64);
    let mut checked = 0;
    for _ in 0..REQUESTS_MAX {
        let header = Header {
            start: checked,
            length: length - checked,
            extent_count: EXTENTS_AT_ONCE as u32,
            ..Header::default()
        };
        let mut request = Request { header, extents: [Extent::default(); EXTENTS_AT_ONCE] };
        // SAFETY: `Request` has the layout of `struct fiemap`, with space for the `extent_count` extents that the kernel
        // writes at most. Any bytes are valid for it.
        unsafe { ioctl(file, Updater::<FIEMAP, Request>::new(&mut request)) }?;
        for extent in request.extents.iter().take(request.header.mapped_extents as usize) {
            if extent.logical > checked || extent.flags & !EXTENT_LAST != 0 {
                return Ok(false);
            }
            checked = extent.logical + extent.length;
        }
        if checked >= length || request.header.mapped_extents == 0 {
            break;
        }
    }
    Ok(checked >= length)
}
