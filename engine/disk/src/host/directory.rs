//! Grows an empty directory, for ext4 without a journal.
//!
//! When a directory block is full, ext4 moves entries to a new one. If a power cut keeps only some of those writes,
//! e2fsck moves the entries to `lost+found`. Directories never shrink, so blocks added in advance avoid such moves.

use crate::name::Name;
use rustix::fd::BorrowedFd;
use rustix::fs::{AtFlags, Mode, OFlags, linkat, openat, unlinkat};
use rustix::io::Errno;

/// This many names of the greatest length leave 1.5 MiB of blocks, which hold about 15,000 names of 25 bytes.
const NAMES: usize = 4_096;
const NAME_BYTES: usize = 255;

/// Creates and removes temporary names that start with `prefix`.
pub(super) fn pregrow(directory: BorrowedFd<'_>, prefix: &Name) -> Result<(), Errno> {
    let width = NAME_BYTES.saturating_sub(prefix.as_str().len());
    let name = |index: usize| format!("{}{index:0width$}", prefix.as_str());
    let (first, flags) = (name(0), OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC);
    drop(openat(directory, &first, flags, Mode::RUSR | Mode::WUSR)?);
    let mut created = 1;
    let linked = (1..NAMES).try_for_each(|index| {
        linkat(directory, &first, directory, name(index), AtFlags::empty()).map(|()| created += 1)
    });
    let removed = (0..created).try_for_each(|index| unlinkat(directory, name(index), AtFlags::empty()));
    linked.and(removed)
}
