//! Moves a file's blocks behind its writer's back, as defragmenters and `cp` do.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// `struct move_extent`. Positions and lengths are in blocks.
#[repr(C)]
#[derive(Default)]
struct MoveExtent {
    reserved: u32,
    donor: u32,
    start: u64,
    donor_start: u64,
    length: u64,
    moved: u64,
}

const MOVE_EXTENT: libc::Ioctl = libc::_IOWR::<MoveExtent>(b'f' as u32, 15);

/// Gives a file on ext4 new blocks, with the call that `e4defrag` makes. Unlike that program, it also moves a file that is
/// not fragmented. `scratch` is a path on the same file system, which is overwritten.
///
/// # Errors
/// The file is gone, the disk is full, or it is not ext4.
pub fn defragment(path: &Path, scratch: &Path) -> io::Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let metadata = file.metadata()?;
    let donor = File::create(scratch)?;
    rustix::fs::fallocate(&donor, rustix::fs::FallocateFlags::empty(), 0, metadata.len())?;
    let length = metadata.len().div_ceil(metadata.blksize());
    let mut request = MoveExtent { donor: donor.as_raw_fd() as u32, length, ..MoveExtent::default() };
    // SAFETY: the request has the layout that the call takes, and both descriptors are open.
    if unsafe { libc::ioctl(file.as_raw_fd(), MOVE_EXTENT, &raw mut request) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// Makes `copy` share a file's blocks, so that the next write to each of them moves it.
///
/// # Errors
/// The file is gone, or the file system has no reflinks.
pub fn clone(path: &Path, copy: &Path) -> io::Result<()> {
    Ok(rustix::fs::ioctl_ficlone(File::create(copy)?, File::open(path)?)?)
}
