//! I/O errors that keep the operation, path and errno.

use rustix::io::Errno;
use std::sync::Arc;

/// The kind of an I/O operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OperationKind {
    /// A write that is not durable by itself.
    Write,
    /// A durable write: a write and a flush in one.
    DurableWrite,
    /// A read.
    Read,
    /// A sync of one file.
    Sync,
    /// One flush covering many files.
    Barrier,
    /// A sync of a directory.
    SyncDirectory,
    /// A preallocation.
    Allocate,
    /// Preallocating as written zeros.
    WriteZeroes,
    /// A change of a file's length.
    Truncate,
    /// Opening a file.
    Open,
    /// Opening a directory.
    OpenDirectory,
    /// Creating a directory.
    CreateDirectory,
    /// Listing a directory.
    List,
    /// Reading file metadata.
    Stat,
    /// Querying free space.
    Space,
    /// A rename.
    Rename,
    /// Creating a hard link.
    Link,
    /// Unlinking a file.
    Unlink,
    /// Removing a directory.
    RemoveDirectory,
    /// A timer.
    Sleep,
    /// Submitting or waiting for I/O.
    Turn,
    /// Setting the disk up.
    Setup,
    /// Taking the store's lock.
    Lock,
}

impl OperationKind {
    /// `DurableWrite` if `durable`, otherwise `Write`.
    #[must_use]
    pub fn of_write(durable: bool) -> OperationKind {
        if durable { OperationKind::DurableWrite } else { OperationKind::Write }
    }

    /// Whether this kind matches `wanted`. `DurableWrite` also matches `Write`.
    #[must_use]
    pub fn is_a(self, wanted: OperationKind) -> bool {
        self == wanted || (self, wanted) == (OperationKind::DurableWrite, OperationKind::Write)
    }

    fn doing(self) -> &'static str {
        match self {
            OperationKind::Write => "writing",
            OperationKind::DurableWrite => "writing durably",
            OperationKind::Read => "reading",
            OperationKind::Sync => "syncing",
            OperationKind::Barrier => "flushing the drive through",
            OperationKind::SyncDirectory => "syncing directory",
            OperationKind::Allocate => "preallocating",
            OperationKind::WriteZeroes => "preallocating as written zeros",
            OperationKind::Truncate => "resizing",
            OperationKind::Open => "opening",
            OperationKind::OpenDirectory => "opening directory",
            OperationKind::CreateDirectory => "creating directory",
            OperationKind::List => "listing",
            OperationKind::Stat => "reading metadata of",
            OperationKind::Space => "querying free space of",
            OperationKind::Rename => "renaming",
            OperationKind::Link => "linking",
            OperationKind::Unlink => "unlinking",
            OperationKind::RemoveDirectory => "removing directory",
            OperationKind::Sleep => "waiting in",
            OperationKind::Turn => "polling I/O for",
            OperationKind::Setup => "setting up",
            OperationKind::Lock => "locking",
        }
    }
}

/// A failed disk operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub struct DiskError {
    /// The operation that failed.
    pub kind: OperationKind,
    /// The file or directory, relative to the store's root.
    pub path: Arc<str>,
    /// The kernel's error code.
    pub errno: Errno,
    advice: Option<Arc<Advice>>,
}

/// What the operator should know beyond the error code. Nothing is decided by it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Advice {
    note: Option<String>,
    remedy: Option<&'static str>,
}

impl DiskError {
    /// Builds an error.
    pub fn new(kind: OperationKind, path: impl Into<Arc<str>>, errno: Errno) -> DiskError {
        DiskError { kind, path: path.into(), errno, advice: None }
    }

    /// Adds a note to the message.
    #[must_use]
    pub fn with_note(mut self, note: impl Into<String>) -> DiskError {
        Arc::make_mut(self.advice.get_or_insert_default()).note = Some(note.into());
        self
    }

    /// Replaces the [remedy](DiskError::remedy) that follows from the error code.
    #[must_use]
    pub fn with_remedy(mut self, remedy: &'static str) -> DiskError {
        Arc::make_mut(self.advice.get_or_insert_default()).remedy = Some(remedy);
        self
    }

    /// Whether the file system is out of space or quota.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.errno == Errno::NOSPC || self.errno == Errno::DQUOT
    }

    /// Whether a file would exceed the process's or file system's size limit.
    #[must_use]
    pub fn is_too_large(&self) -> bool {
        self.errno == Errno::FBIG
    }

    /// Whether a space, quota or size limit was hit. No flush ran, earlier writes are intact, and a retry may succeed.
    #[must_use]
    pub fn is_without_room(&self) -> bool {
        self.is_full() || self.is_too_large()
    }

    /// Advice for the operator on fixing the error.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        if let Some(remedy) = self.advice.as_ref().and_then(|advice| advice.remedy) {
            return remedy;
        }
        match self.errno {
            Errno::NOSPC => "free space",
            Errno::DQUOT => "free space or raise the quota",
            Errno::FBIG => "raise the limit on the size of files (RLIMIT_FSIZE: `ulimit -f`, LimitFSIZE=)",
            Errno::MFILE => "raise the limit on open files (RLIMIT_NOFILE: `ulimit -n`, LimitNOFILE=)",
            Errno::PERM => {
                "make it a regular file or directory that this user owns and is not world-writable (`chown`, `chmod o-w`)"
            }
            Errno::ACCESS => "let this user read and write it (`chown`, `chmod`)",
            Errno::NFILE => "raise the system-wide limit on open files (fs.file-max), or close other files",
            Errno::NOMEM => "free memory, or raise its limit (memory.max, MemoryMax=)",
            Errno::ROFS => "check the kernel log for why the file system is read-only, and mount it writable",
            _ => "check the kernel log",
        }
    }

    /// Whether a flush failed. Any data it covered may be lost, so it must not be retried. A durable write that ran out
    /// of space never reached its flush and does not count.
    #[must_use]
    pub fn is_failed_flush(&self) -> bool {
        match self.kind {
            OperationKind::Sync | OperationKind::SyncDirectory | OperationKind::Barrier => true,
            OperationKind::DurableWrite => !self.is_without_room(),
            _ => false,
        }
    }

    /// Whether this is a transient read or write error that [`crate::transfer`] retries.
    #[must_use]
    pub fn is_tried_again(&self) -> bool {
        matches!(self.kind, OperationKind::Read | OperationKind::Write | OperationKind::DurableWrite)
            && self.is_passing()
    }

    /// Whether an open failed with `EMFILE` or `ENFILE`. It had no effect and can be retried.
    #[must_use]
    pub fn is_out_of_descriptors(&self) -> bool {
        let opens = matches!(self.kind, OperationKind::Open | OperationKind::OpenDirectory);
        opens && (self.errno == Errno::MFILE || self.errno == Errno::NFILE)
    }

    /// Whether the path does not exist.
    #[must_use]
    pub fn is_absent(&self) -> bool {
        self.errno == Errno::NOENT
    }

    /// Whether the path is something the store would not create: a symlink, a mount point, the wrong file type, or a
    /// file with extra hard links.
    #[must_use]
    pub fn is_foreign(&self) -> bool {
        [Errno::LOOP, Errno::XDEV, Errno::NOTDIR, Errno::ISDIR, Errno::MLINK].contains(&self.errno)
    }

    /// Whether the error is `EINTR` or `EAGAIN`.
    #[must_use]
    pub fn is_passing(&self) -> bool {
        self.errno == Errno::INTR || self.errno == Errno::AGAIN
    }

    /// Whether the device or the file system has failed, rather than lacking space or a file.
    #[must_use]
    pub fn is_device_failure(&self) -> bool {
        !(self.is_without_room() || self.is_absent() || self.errno == Errno::BADMSG)
    }

    fn message(&self) -> String {
        let DiskError { kind, path, errno, advice } = self;
        let doing = kind.doing();
        match advice.as_ref().and_then(|advice| advice.note.as_ref()) {
            Some(note) => format!("{doing} {path} ({note}): {errno}"),
            None => format!("{doing} {path}: {errno}"),
        }
    }
}
