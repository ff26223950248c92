//! Lists directories, reads metadata and reads file headers with blocking calls that bypass the I/O backend.
//!
//! Nothing here writes or follows symlinks. A [`RootReader`] works on any thread, so that scanning ten thousand
//! directories does not stall a shard.

use super::beneath::open_beneath;
use super::file_rules::check_file;
use super::root::RootLock;
use crate::buffer::BLOCK;
use crate::cooperate::yield_every;
use crate::disk::{Entry, EntryKind, OpenFile, Stat};
use crate::error::{DiskError, OperationKind};
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::fs::{AtFlags, FileType, Mode, OFlags, RawDir, SeekFrom};
use rustix::io::Errno;
use std::ffi::{CStr, CString, OsStr, OsString};
use std::mem::MaybeUninit;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

/// Blocking, read-only access to a store's root from any thread. Never follows symlinks.
#[derive(Clone, Debug)]
pub struct RootReader(Arc<RootLock>);

/// The buffer size for one `getdents` call.
const LISTED_BYTES: usize = 16 << 10;

impl RootReader {
    /// Creates a reader for a locked root.
    #[must_use]
    pub fn new(lock: Arc<RootLock>) -> RootReader {
        RootReader(lock)
    }

    /// The root's entries and their metadata, in name order. Entries removed meanwhile are skipped.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn entries(&self) -> Result<Vec<(OsString, Stat)>, DiskError> {
        let root = self.0.directory();
        let listed = list(root).map_err(|errno| DiskError::new(OperationKind::List, ".", errno))?;
        let mut entries = Vec::with_capacity(listed.len());
        for Entry { name, .. } in listed.into_iter().inspect(yield_every(32)) {
            match stat(root, &*name) {
                Ok(stat) => entries.push((name, stat)),
                Err(Errno::NOENT) => {}
                Err(errno) => return Err(DiskError::new(OperationKind::Stat, name.to_string_lossy(), errno)),
            }
        }
        Ok(entries)
    }

    /// The metadata of `path`, given as components below the root.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn stat(&self, path: &[&OsStr]) -> Result<Stat, DiskError> {
        let Some((name, above)) = path.split_last() else {
            return Err(failed(OperationKind::Stat, path, Errno::INVAL));
        };
        let result = self.open(above).and_then(|directory| match &directory {
            Some(directory) => stat(directory.as_fd(), *name),
            None => stat(self.0.directory(), *name),
        });
        result.map_err(|errno| failed(OperationKind::Stat, path, errno))
    }

    /// Lists the directory at `path`, given as components below the root.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn list(&self, path: &[&OsStr]) -> Result<Vec<Entry>, DiskError> {
        let listed = self.open(path).and_then(|directory| match &directory {
            Some(directory) => list_own(directory.as_fd()),
            None => list(self.0.directory()),
        });
        listed.map_err(|errno| failed(OperationKind::List, path, errno))
    }

    /// Reads the first block of the regular file at `path`, zero-padded if the file is shorter.
    ///
    /// # Errors
    /// Any I/O error; `EPERM` if the file fails the ownership or type check.
    pub fn first_block(&self, path: &[&OsStr]) -> Result<Box<[u8; BLOCK]>, DiskError> {
        let read = || {
            // Do not block on a pipe or a device.
            let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY;
            let file = self.open_beneath(path, flags)?;
            check_file(&file, OpenFile::ToRead)?;
            let (mut block, mut done) = (Box::new([0; BLOCK]), 0);
            while done < BLOCK {
                match rustix::io::pread(&file, &mut block[done..], done as u64) {
                    Ok(0) => break,
                    Ok(read) => done += read,
                    Err(Errno::INTR) => {}
                    Err(errno) => return Err(errno),
                }
            }
            Ok(block)
        };
        read().map_err(|errno| failed(OperationKind::Read, path, errno))
    }

    /// Opens a directory below the root. Returns `None` for the root itself.
    fn open(&self, path: &[&OsStr]) -> Result<Option<OwnedFd>, Errno> {
        match path {
            [] => Ok(None),
            path => self.open_beneath(path, OFlags::RDONLY | OFlags::DIRECTORY).map(Some),
        }
    }

    fn open_beneath(&self, path: &[&OsStr], flags: OFlags) -> Result<OwnedFd, Errno> {
        let path = CString::new(path.join(OsStr::new("/")).into_encoded_bytes()).map_err(|_| Errno::INVAL)?;
        let flags = flags | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        open_beneath(self.0.directory(), &path, flags, Mode::empty())
    }
}

fn failed(kind: OperationKind, path: &[&OsStr], errno: Errno) -> DiskError {
    DiskError::new(kind, path.join(OsStr::new("/")).to_string_lossy(), errno)
}

/// Lists a directory in name order, without `.` and `..`. Reopens it, so that concurrent listings are safe.
pub(crate) fn list(directory: BorrowedFd<'_>) -> Result<Vec<Entry>, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let own = rustix::fs::openat(directory, c".", flags, Mode::empty())?;
    list_own(own.as_fd())
}

/// Like [`list`], without reopening, for a descriptor that no other thread lists.
pub(crate) fn list_own(directory: BorrowedFd<'_>) -> Result<Vec<Entry>, Errno> {
    // It may have been listed before.
    rustix::fs::seek(directory, SeekFrom::Start(0))?;
    let (mut entries, mut buffer) = (Vec::new(), [MaybeUninit::uninit(); LISTED_BYTES]);
    let mut listing = RawDir::new(directory, &mut buffer);
    let mut pause = yield_every(256);
    while let Some(entry) = listing.next() {
        pause(&());
        let entry = entry?;
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        // Skip entries that were removed meanwhile.
        let Some(kind) = kind_of(directory, name, entry.file_type())? else { continue };
        entries.push(Entry { name: OsStr::from_bytes(name.to_bytes()).to_owned(), kind });
    }
    let mut pause = yield_every(2048);
    entries.sort_unstable_by(|one, other| {
        pause(&());
        one.cmp(other)
    });
    Ok(entries)
}

/// Falls back to `stat` on file systems that do not report the entry type.
fn kind_of(directory: BorrowedFd<'_>, name: &CStr, file_type: FileType) -> Result<Option<EntryKind>, Errno> {
    match file_type {
        FileType::Unknown => match stat(directory, name) {
            Ok(stat) => Ok(Some(stat.kind)),
            Err(Errno::NOENT) => Ok(None),
            Err(errno) => Err(errno),
        },
        file_type => Ok(Some(kind(file_type))),
    }
}

fn kind(file_type: FileType) -> EntryKind {
    match file_type {
        FileType::RegularFile => EntryKind::File,
        FileType::Directory => EntryKind::Directory,
        FileType::Symlink => EntryKind::Symlink,
        _ => EntryKind::Other,
    }
}

/// The metadata of a directory entry.
pub(crate) fn stat(directory: BorrowedFd<'_>, name: impl rustix::path::Arg) -> Result<Stat, Errno> {
    let stat = rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
    // A negative or overflowing time counts as unknown.
    let seconds = u64::try_from(stat.st_ctime).unwrap_or_default();
    let ctime_ms = seconds.checked_mul(1_000).unwrap_or_default().saturating_add(stat.st_ctime_nsec as u64 / 1_000_000);
    let bytes = u64::try_from(stat.st_size).unwrap_or_default();
    let allocated_bytes = (stat.st_blocks as u64).saturating_mul(512);
    Ok(Stat { kind: kind(FileType::from_raw_mode(stat.st_mode)), ctime_ms, bytes, allocated_bytes })
}
