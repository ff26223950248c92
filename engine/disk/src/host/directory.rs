//! Grows an empty directory, for ext4 without a journal.
//!
//! When a directory block is full, ext4 moves entries to a new one. If a power cut keeps only some of those writes,
//! e2fsck moves the entries to `lost+found`. Directories never shrink, so blocks added in advance avoid such moves.

use super::filesystem;
use crate::name::{NAME_BYTES_MAX, Name};
use rustix::fd::{AsFd, BorrowedFd};
use rustix::fs::{AtFlags, Mode, OFlags, linkat, openat, unlinkat};
use rustix::io::Errno;
use std::path::Path;

/// Creating and removing this many names of maximum length leaves 1.5 MiB of blocks, which hold about 15,000 names of
/// 25 bytes.
const NAMES: usize = 4_096;
/// The number of entries that fit after growing by [`NAMES`] names, with a margin for uneven hashes.
const ENTRIES: usize = 10_000;
/// Below ext4's limit of hard links to one file.
const NAMES_MAX: usize = 15 * NAMES;

/// [`Disk::pregrow_directory`](crate::Disk::pregrow_directory) outside an open store, for up to 150,000 `entries`.
/// Syncs the directory if it grew.
pub fn pregrow_directory(path: &Path, prefix: &Name, entries: usize) -> std::io::Result<()> {
    let directory = std::fs::File::open(path)?;
    if !filesystem::inspect(directory.as_fd()).0.is_ext4_without_journal() {
        return Ok(());
    }
    pregrow(directory.as_fd(), prefix, entries)?;
    directory.sync_all()
}

/// Grows the directory to hold `entries`, but at least [`ENTRIES`], using temporary names that start with `prefix`.
pub(super) fn pregrow(directory: BorrowedFd<'_>, prefix: &Name, entries: usize) -> Result<(), Errno> {
    let names = (entries.saturating_mul(NAMES) / ENTRIES).clamp(NAMES, NAMES_MAX);
    // Five digits hold every index. Padding each name by itself is slow.
    let padded = format!("{:0<width$}", prefix.as_str(), width = NAME_BYTES_MAX - 5);
    let name = |index: usize| format!("{padded}{index:05}");
    let (first, flags) = (name(0), OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC);
    drop(openat(directory, &first, flags, Mode::RUSR | Mode::WUSR)?);
    let mut created = 1;
    let linked = (1..names).try_for_each(|index| {
        linkat(directory, &first, directory, name(index), AtFlags::empty()).map(|()| created += 1)
    });
    let removed = (0..created).try_for_each(|index| unlinkat(directory, name(index), AtFlags::empty()));
    linked.and(removed)
}
