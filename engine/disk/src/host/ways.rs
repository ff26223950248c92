//! Ways: how files and directories are opened and what may be moved, the same over a ring and over plain calls.

use crate::buffer::Buffer;
use crate::disk::OpenFile;
use crate::position::Position;
use rustix::fd::{AsRawFd, OwnedFd};
use rustix::fs::{FileType, OFlags, Stat};
use rustix::io::Errno;
use std::ops::Range;

/// Never O_NONBLOCK: on some file systems the ring would then answer EAGAIN where a transfer has to wait.
const FILE: OFlags = OFlags::RDWR.union(OFlags::CLOEXEC).union(OFlags::NOFOLLOW);

/// The file systems whose names last until somebody takes them away (linux/magic.h): ext4, XFS, btrfs, tmpfs.
const LASTING_NAMES: [u32; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0x0102_1994];

/// The mode of a new file, and of a new directory.
pub(crate) const FILE_MODE: u32 = 0o600;
pub(crate) const DIRECTORY_MODE: u32 = 0o700;

/// How a directory is opened.
pub(crate) const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// How a file is opened.
pub(crate) const fn file(how: OpenFile, direct: bool) -> OFlags {
    let flags = match how {
        OpenFile::Existing => FILE,
        OpenFile::ToRead => return file_to_read(direct),
        OpenFile::New => FILE.union(OFlags::CREATE).union(OFlags::EXCL),
    };
    if direct { flags.union(OFlags::DIRECT) } else { flags }
}

/// How a file is opened that is only read, and any where its file system has become read-only: what is in it can be read all the same.
pub(crate) const fn file_to_read(direct: bool) -> OFlags {
    let flags = OFlags::RDONLY.union(OFlags::CLOEXEC).union(OFlags::NOFOLLOW);
    if direct { flags.union(OFlags::DIRECT) } else { flags }
}

/// Looks at what was opened: a file of ours that not everybody can write, and no other thing. Where it may be written nobody can reach it
/// under another name.
pub(crate) fn check_file(file: &OwnedFd, how: OpenFile) -> Result<Stat, Errno> {
    let stat = rustix::fs::fstat(file)?;
    if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
        return Err(Errno::PERM);
    }
    check_ours(&stat)?;
    let is_written = how != OpenFile::ToRead;
    if is_written && (stat.st_nlink != 1 || how == OpenFile::Existing && lost_its_name(file)) {
        return Err(Errno::MLINK);
    }
    Ok(stat)
}

/// Whether the name under which a file was opened was taken from it since. Then the one name that it has is another's.
///
/// Only the kernel knows, and says so in /proc; where that is not there nobody does. File systems that forget names by themselves are not asked.
fn lost_its_name(file: &OwnedFd) -> bool {
    let link = format!("/proc/self/fd/{}", file.as_raw_fd());
    let is_gone = rustix::fs::readlink(link, Vec::new()).is_ok_and(|path| path.as_bytes().ends_with(b" (deleted)"));
    is_gone && rustix::fs::fstatfs(file).is_ok_and(|found| LASTING_NAMES.contains(&(found.f_type as u32)))
}

/// What is ours, and what not everybody can write to: a directory is no other's to put files into.
pub(crate) fn check_ours(stat: &Stat) -> Result<(), Errno> {
    let is_ours = stat.st_uid == rustix::process::geteuid().as_raw() && stat.st_mode & 0o002 == 0;
    if is_ours { Ok(()) } else { Err(Errno::PERM) }
}

/// The part of a buffer that is to be written at `position`.
pub(crate) fn source<'buffer>(
    buffer: &'buffer Buffer,
    span: &Range<usize>,
    position: Position,
) -> Result<&'buffer [u8], Errno> {
    // The largest numbers are not positions: the kernel would take them for "where the file stands".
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

    /// Whoever looks at the number of names alone takes the only one that is left for the one it came by.
    #[test]
    fn os_14_a_file_whose_name_went_while_it_was_opened_is_somebody_elses() {
        let place = tempfile::tempdir().expect("a temporary directory");
        let (own, other) = (place.path().join("own"), place.path().join("other"));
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
        // One that was moved since is still ours.
        std::fs::rename(&other, &own).expect("moved");
        let opened = open();
        std::fs::rename(&own, &other).expect("moved");
        assert!(check_file(&opened, OpenFile::Existing).is_ok());
    }
}
