//! Open flags, ownership checks and transfer validation, shared by the io_uring and POSIX backends.

use crate::buffer::Buffer;
use crate::disk::OpenFile;
use crate::position::Position;
use rustix::fd::{AsRawFd, OwnedFd};
use rustix::fs::{FileType, OFlags, Stat};
use rustix::io::Errno;
use std::ops::Range;

/// Omits O_NONBLOCK, with which io_uring returns EAGAIN on some file systems instead of waiting.
const FILE: OFlags = OFlags::RDWR.union(OFlags::CLOEXEC).union(OFlags::NOFOLLOW);

/// File systems that report a name as deleted only after an unlink (linux/magic.h): ext4, XFS, btrfs and tmpfs.
const STABLE_NAME_FILESYSTEMS: [u32; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0x0102_1994];

/// The mode of a new file, and of a new directory.
pub(crate) const FILE_MODE: u32 = 0o600;
pub(crate) const DIRECTORY_MODE: u32 = 0o700;

/// The flags for opening a directory.
pub(crate) const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// The flags for opening a file.
pub(crate) const fn file(how: OpenFile, direct: bool) -> OFlags {
    let flags = match how {
        OpenFile::Existing => FILE,
        OpenFile::ToRead => return file_to_read(direct),
        OpenFile::New => FILE.union(OFlags::CREATE).union(OFlags::EXCL),
    };
    if direct { flags.union(OFlags::DIRECT) } else { flags }
}

/// The flags for opening a file read-only. Also the fallback when its file system has become read-only.
pub(crate) const fn file_to_read(direct: bool) -> OFlags {
    let flags = OFlags::RDONLY.union(OFlags::CLOEXEC).union(OFlags::NOFOLLOW);
    if direct { flags.union(OFlags::DIRECT) } else { flags }
}

/// Checks that this is a regular file that this user owns and that is not world-writable. A file opened for writing
/// must also have no other hard link.
pub(crate) fn check_file(file: &OwnedFd, how: OpenFile) -> Result<Stat, Errno> {
    let stat = rustix::fs::fstat(file)?;
    if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
        return Err(Errno::PERM);
    }
    check_ownership(&stat)?;
    let is_written = how != OpenFile::ToRead;
    if is_written && (stat.st_nlink != 1 || how == OpenFile::Existing && was_unlinked(file)) {
        return Err(Errno::MLINK);
    }
    Ok(stat)
}

/// Whether the name used to open the file has since been unlinked, so that its remaining link is a different one.
///
/// Returns false without /proc, and on file systems that may invalidate names on their own.
fn was_unlinked(file: &OwnedFd) -> bool {
    let link = format!("/proc/self/fd/{}", file.as_raw_fd());
    let is_gone = rustix::fs::readlink(link, Vec::new()).is_ok_and(|path| path.as_bytes().ends_with(b" (deleted)"));
    is_gone && rustix::fs::fstatfs(file).is_ok_and(|found| STABLE_NAME_FILESYSTEMS.contains(&(found.f_type as u32)))
}

/// Checks that this user owns the file or directory and that it is not world-writable.
pub(crate) fn check_ownership(stat: &Stat) -> Result<(), Errno> {
    let is_ours = stat.st_uid == rustix::process::geteuid().as_raw() && stat.st_mode & 0o002 == 0;
    if is_ours { Ok(()) } else { Err(Errno::PERM) }
}

/// The part of a buffer that is to be written at `position`.
pub(crate) fn source<'buffer>(
    buffer: &'buffer Buffer,
    span: &Range<usize>,
    position: Position,
) -> Result<&'buffer [u8], Errno> {
    // Reject positions that are negative as an `i64`, since the kernel takes -1 for the current file offset.
    if i64::try_from(position.0).is_err() {
        return Err(Errno::INVAL);
    }
    buffer.get(span.clone()).ok_or(Errno::INVAL)
}

/// The part of a buffer that is to be filled from `position`.
pub(crate) fn part<'buffer>(
    buffer: &'buffer mut Buffer,
    span: &Range<usize>,
    position: Position,
) -> Result<&'buffer mut [u8], Errno> {
    source(buffer, span, position)?;
    Ok(&mut buffer[span.clone()])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The link count alone cannot show that the remaining link is not the one that was opened.
    #[test]
    fn os_14_a_hard_link_unlinked_during_the_open_is_rejected() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (own, other) = (dir.path().join("own"), dir.path().join("other"));
        std::fs::write(&other, "alive").expect("written");
        std::fs::hard_link(&other, &own).expect("linked");
        let open =
            || rustix::fs::open(&own, file(OpenFile::Existing, false), rustix::fs::Mode::empty()).expect("opened");
        let opened = open();
        assert_eq!(check_file(&opened, OpenFile::Existing).err(), Some(Errno::MLINK));
        std::fs::remove_file(&own).expect("removed");
        assert_eq!(
            check_file(&opened, OpenFile::Existing).err(),
            Some(Errno::MLINK),
            "one name is left, and is not ours"
        );
        assert!(check_file(&opened, OpenFile::ToRead).is_ok());
        // A file that was only renamed is still accepted.
        std::fs::rename(&other, &own).expect("moved");
        let opened = open();
        std::fs::rename(&own, &other).expect("moved");
        assert!(check_file(&opened, OpenFile::Existing).is_ok());
    }
}
