//! Operations in a form that can be sent to a worker thread, and the blocking system calls that execute them. Nothing
//! here touches state of the disk's thread.

use super::loan::Loan;
use crate::disk::OpenFile;
use crate::host::beneath::open_beneath;
use crate::host::file_rules;
use crate::name::Name;
use rustix::fd::OwnedFd;
use rustix::fs::{AtFlags, FallocateFlags, Mode};
use rustix::io::{Errno, ReadWriteFlags};
use std::io::IoSlice;
use std::sync::Arc;

/// A descriptor that stays open at least until the call returns.
pub(super) type SharedFd = Arc<OwnedFd>;

/// A system call and its arguments.
#[derive(Debug)]
pub(super) enum Call {
    Write {
        file: SharedFd,
        part: Loan,
        position: u64,
        /// The flags that make it durable, if it is to be.
        durable: Option<ReadWriteFlags>,
    },
    Read {
        file: SharedFd,
        part: Loan,
        position: u64,
    },
    /// fdatasync.
    SyncData {
        file: SharedFd,
    },
    /// fsync, since fdatasync may skip some of a directory's entries, or the move of a file's blocks.
    SyncAll {
        file: SharedFd,
    },
    Allocate {
        file: SharedFd,
        mode: FallocateFlags,
        from: u64,
        length: u64,
    },
    Truncate {
        file: SharedFd,
        length: u64,
    },
    Open {
        directory: SharedFd,
        name: Name,
        how: OpenFile,
        direct: bool,
    },
    OpenDirectory {
        directory: SharedFd,
        name: Name,
    },
    CreateDirectory {
        directory: SharedFd,
        name: Name,
    },
    Rename {
        from: SharedFd,
        from_name: Name,
        to: SharedFd,
        to_name: Name,
    },
    Link {
        from: SharedFd,
        from_name: Name,
        to: SharedFd,
        to_name: Name,
    },
    Unlink {
        directory: SharedFd,
        name: Name,
        flags: AtFlags,
    },
    /// Runs an arbitrary function.
    #[cfg(test)]
    Try(fn() -> Result<Reply, Errno>),
}

/// The result of a successful call.
#[derive(Debug)]
pub(super) enum Reply {
    Done,
    /// The number of bytes transferred.
    Moved(usize),
    /// A validated file, its length in bytes, and whether it is read-only.
    File(OwnedFd, u64, bool),
    Directory(OwnedFd),
}

impl Call {
    /// Whether this is a read or write, which must not queue behind slow calls.
    pub(super) fn is_transfer(&self) -> bool {
        matches!(self, Call::Write { .. } | Call::Read { .. })
    }

    pub(super) fn is_sync(&self) -> bool {
        matches!(self, Call::SyncData { .. } | Call::SyncAll { .. })
    }

    /// Executes the call. Its buffer loan and descriptors are released before this returns.
    pub(super) fn execute(self) -> Result<Reply, Errno> {
        match self {
            Call::Write { file, part, position, durable: Some(flags) } => {
                let parts = [IoSlice::new(part.bytes())];
                rustix::io::pwritev2(&file, &parts, position, flags).map(Reply::Moved)
            }
            Call::Write { file, part, position, durable: None } => {
                rustix::io::pwrite(&file, part.bytes(), position).map(Reply::Moved)
            }
            Call::Read { file, mut part, position } => {
                rustix::io::pread(&file, part.bytes_mut(), position).map(Reply::Moved)
            }
            Call::SyncData { file } => done(rustix::fs::fdatasync(&file)),
            Call::SyncAll { file } => done(rustix::fs::fsync(&file)),
            Call::Allocate { file, mode, from, length } => done(rustix::fs::fallocate(&file, mode, from, length)),
            Call::Truncate { file, length } => done(rustix::fs::ftruncate(&file, length)),
            Call::Open { directory, name, how, direct } => open(&directory, &name, how, direct),
            Call::OpenDirectory { directory, name } => {
                let opened = open_beneath(&directory, name.as_c_str(), file_rules::DIRECTORY, Mode::empty())?;
                file_rules::check_ownership(&rustix::fs::fstat(&opened)?)?;
                Ok(Reply::Directory(opened))
            }
            Call::CreateDirectory { directory, name } => {
                let mode = Mode::from_raw_mode(file_rules::DIRECTORY_MODE);
                done(rustix::fs::mkdirat(&directory, name.as_c_str(), mode))
            }
            Call::Rename { from, from_name, to, to_name } => {
                done(rustix::fs::renameat(&from, from_name.as_c_str(), &to, to_name.as_c_str()))
            }
            Call::Link { from, from_name, to, to_name } => {
                done(rustix::fs::linkat(&from, from_name.as_c_str(), &to, to_name.as_c_str(), AtFlags::empty()))
            }
            Call::Unlink { directory, name, flags } => done(rustix::fs::unlinkat(&directory, name.as_c_str(), flags)),
            #[cfg(test)]
            Call::Try(function) => function(),
        }
    }
}

fn done(result: Result<(), Errno>) -> Result<Reply, Errno> {
    result.map(|()| Reply::Done)
}

fn open(directory: &OwnedFd, name: &Name, how: OpenFile, direct: bool) -> Result<Reply, Errno> {
    let mode = if how == OpenFile::New { file_rules::FILE_MODE } else { 0 };
    let (file, read_only) =
        match open_beneath(directory, name.as_c_str(), file_rules::file(how, direct), Mode::from_raw_mode(mode)) {
            Err(Errno::ROFS) if how == OpenFile::Existing => {
                (open_beneath(directory, name.as_c_str(), file_rules::file_to_read(direct), Mode::empty())?, true)
            }
            opened => (opened?, how == OpenFile::ToRead),
        };
    let stat = file_rules::check_file(&file, how)?;
    Ok(Reply::File(file, stat.st_size as u64, read_only))
}
