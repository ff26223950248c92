//! Helpers that open a disk in a temporary directory and run its event loop.

use std::future::Future;
use std::path::Path;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use strandline_disk::host::{Backend, DiskOptions};
use strandline_disk::real::RealDisk;
use strandline_disk::{
    Access, Buffer, Directory, Disk, DiskError, File, InFlight, Name, OpenFile, Outcome, Wait, transfer,
};
use tempfile::TempDir;

/// Tests share their user's locked memory, so an arena may shrink to its minimum.
pub(crate) fn options() -> DiskOptions {
    DiskOptions {
        arena_bytes: 8 << 20,
        arena_bytes_min: 4 << 20,
        entries: 32,
        lock_wait: Duration::ZERO,
        ..DiskOptions::default()
    }
}

pub(crate) fn temp_dir() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

pub(crate) fn open_at(root: &Path, options: &DiskOptions) -> RealDisk {
    RealDisk::open(root, options).expect("a disk")
}

pub(crate) fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

/// Whether the disk uses io_uring. Checks that need it, such as those of kernel workers, are skipped otherwise.
pub(crate) fn uses_io_uring(disk: &RealDisk) -> bool {
    disk.backend() == Backend::Uring
}

/// Turns the disk until `future` is ready.
pub(crate) fn run<F: Future>(disk: &RealDisk, future: F) -> F::Output {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return output;
        }
        disk.turn(Wait::Event).expect("a turn");
    }
}

pub(crate) fn ready(in_flight: &mut InFlight) -> Option<Outcome> {
    match Pin::new(in_flight).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(outcome) => Some(outcome),
        Poll::Pending => None,
    }
}

pub(crate) fn create_file(disk: &RealDisk, directory: &Directory, text: &str) -> Result<File, DiskError> {
    run(disk, transfer::open(disk, directory, &name(text), OpenFile::New, Access::Auto))
}

pub(crate) fn open_file(disk: &RealDisk, directory: &Directory, text: &str) -> Result<File, DiskError> {
    run(disk, transfer::open(disk, directory, &name(text), OpenFile::Existing, Access::Auto))
}

/// A buffer of bytes that depend on `seed`.
pub(crate) fn filled(disk: &RealDisk, length: usize, seed: u8) -> Buffer {
    let mut buffer = disk.pool().take(length).expect("space in the pool");
    for (index, byte) in buffer.iter_mut().enumerate() {
        *byte = (index as u8).wrapping_mul(31).wrapping_add(seed);
    }
    buffer
}

/// Descriptors of this process on `path` and below it.
pub(crate) fn descriptors_below(path: &Path) -> usize {
    let path = std::fs::canonicalize(path).expect("it exists");
    let entries = std::fs::read_dir("/proc/self/fd").expect("listed");
    let links = entries.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    links.filter(|link| link.starts_with(&path)).count()
}
