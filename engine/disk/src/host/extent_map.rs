//! Reads which parts of a file have been written.

use crate::placement::Extents;
use rustix::fd::BorrowedFd;
use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};
use std::ops::Range;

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

/// The end of a file's last data. Cached pages of unwritten extents count as data.
pub(super) fn data_end(file: BorrowedFd<'_>) -> rustix::io::Result<u64> {
    let mut end = 0;
    for _ in 0..EXTENTS_AT_ONCE {
        match seek(file, SeekFrom::Data(end)) {
            Ok(start) => end = seek(file, SeekFrom::Hole(start))?,
            Err(Errno::NXIO) => return Ok(end),
            Err(errno) => return Err(errno),
        }
    }
    seek(file, SeekFrom::End(0))
}

/// The written extents in `range` that the file shares with no other. Unlike `SEEK_HOLE`, `FS_IOC_FIEMAP` never takes an
/// unwritten extent for one.
pub(super) fn written(file: BorrowedFd<'_>, range: Range<u64>) -> rustix::io::Result<Extents> {
    let end = range.end.min(rustix::fs::fstat(file)?.st_size as u64);
    let mut found = Extents::default();
    let mut mapped = range.start;
    for _ in 0..REQUESTS_MAX {
        if mapped >= end {
            break;
        }
        let header =
            Header { start: mapped, length: end - mapped, extent_count: EXTENTS_AT_ONCE as u32, ..Header::default() };
        let mut request = Request { header, extents: [Extent::default(); EXTENTS_AT_ONCE] };
        // SAFETY: `Request` has the layout of `struct fiemap`, with space for the `extent_count` extents that the kernel
        // writes at most. Any bytes are valid for it.
        unsafe { ioctl(file, Updater::<FIEMAP, Request>::new(&mut request)) }?;
        let count = request.header.mapped_extents as usize;
        for extent in request.extents.iter().take(count) {
            let start = extent.logical.max(mapped);
            mapped = (extent.logical + extent.length).min(end);
            if extent.flags & !EXTENT_LAST == 0 {
                found.push(start..mapped, extent.physical + (start - extent.logical));
            }
        }
        if count < EXTENTS_AT_ONCE {
            break;
        }
    }
    found.is_whole = end > range.start && found.covered_from(range.start) >= end;
    Ok(found)
}
