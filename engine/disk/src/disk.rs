//! The [`Disk`] trait and its asynchronous operations.

use crate::buffer::{BLOCK, Buffer, Pool};
use crate::capabilities::Capabilities;
use crate::clock::Now;
use crate::doorbell::Doorbell;
use crate::error::{DiskError, OperationKind};
use crate::handle::{Directory, File, Handles};
use crate::name::Name;
use crate::page_cache::PageCache;
use crate::placement::{Extents, SyncGap};
use crate::position::Position;
use crate::slot::InFlight;
use std::ffi::OsString;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenFile {
    /// Open an existing file for reading and writing.
    Existing,
    /// Open an existing file read-only. It may have other hard links.
    ToRead,
    /// Create an empty file with mode 0600, failing if it exists.
    New,
}

/// Whether a file may use direct I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Direct if the probe found it supported, otherwise buffered. Used for segment and manifest files.
    Auto,
    /// Through the page cache.
    Buffered,
}

/// An I/O operation. It owns its buffer, handles and names until its completion is reaped.
#[derive(Debug)]
pub enum Operation {
    /// Writes `buffer[span]` at `position`.
    Write {
        /// The file.
        file: File,
        /// The source buffer, returned in the [`Outcome`].
        buffer: Buffer,
        /// The part of the buffer to write. Block-aligned on a direct file.
        span: Range<usize>,
        /// The file position. Block-aligned on a direct file.
        position: Position,
        /// Whether to complete only once the data is on stable storage (`RWF_DSYNC`).
        durable: bool,
    },
    /// Reads into `buffer[span]` from `position`. A short read at end of file is normal.
    Read {
        /// The file.
        file: File,
        /// The destination buffer, returned in the [`Outcome`].
        buffer: Buffer,
        /// The part of the buffer to fill. Block-aligned on a direct file.
        span: Range<usize>,
        /// Where to read. Block-aligned on a direct file.
        position: Position,
    },
    /// Makes all completed writes of one file durable (fdatasync).
    Sync {
        /// The file.
        file: File,
    },
    /// A `Sync` of this file that, if [`crate::capabilities::Barrier`] allows, also covers some writes to other files
    /// under the root. Such a write must be direct, have completed before the barrier started, and overwrite blocks
    /// already made durable by a sync or durable write of its own file. That file must have no pending change of length
    /// or allocation, and its blocks must not have [moved](crate::placement).
    Barrier {
        /// The file that is synced.
        file: File,
    },
    /// Preallocates `0..length` and sets the file's length, as unwritten extents (fallocate mode 0).
    Allocate {
        /// The file.
        file: File,
        /// The number of bytes to allocate.
        length: u64,
    },
    /// Allocates a range as written extents that the drive zeroes (`FALLOC_FL_WRITE_ZEROES`), extending the file if
    /// needed. Requires `write_zeroes` in the capability report.
    WriteZeroes {
        /// The file.
        file: File,
        /// The start of the range.
        from: Position,
        /// The length of the range in bytes.
        length: u64,
    },
    /// Sets the file's length.
    Truncate {
        /// The file.
        file: File,
        /// The new length in bytes.
        length: u64,
    },
    /// Opens a regular file that this user owns. Rejects symlinks, other mounts and, for writing, extra hard links.
    Open {
        /// The parent directory, or the grandparent for a name from [`Name::of`].
        directory: Directory,
        /// The name within that directory.
        name: Name,
        /// The open mode.
        how: OpenFile,
        /// Direct or buffered.
        access: Access,
    },
    /// Opens a directory. Rejects symlinks and other mounts.
    OpenDirectory {
        /// The parent directory.
        directory: Directory,
        /// The name within that directory.
        name: Name,
    },
    /// Creates a directory with mode 0700.
    CreateDirectory {
        /// The parent directory.
        directory: Directory,
        /// The name within that directory.
        name: Name,
    },
    /// Makes a directory's entries durable.
    SyncDirectory {
        /// The directory.
        directory: Directory,
    },
    /// Renames an entry, replacing any file at the destination.
    Rename {
        /// The parent directory.
        from: Directory,
        /// The name within that directory.
        from_name: Name,
        /// The destination directory.
        to: Directory,
        /// The name within that directory.
        to_name: Name,
    },
    /// Creates a hard link, failing if the destination exists. The file can then be opened only read-only.
    Link {
        /// The parent directory.
        from: Directory,
        /// The name within that directory.
        from_name: Name,
        /// The destination directory.
        to: Directory,
        /// The name within that directory.
        to_name: Name,
    },
    /// Unlinks a file.
    Unlink {
        /// The parent directory.
        directory: Directory,
        /// The name within that directory.
        name: Name,
    },
    /// Removes an empty directory.
    RemoveDirectory {
        /// The parent directory.
        directory: Directory,
        /// The name within that directory.
        name: Name,
    },
    /// Completes after a delay.
    Sleep {
        /// The delay.
        duration: Duration,
    },
}

impl Operation {
    /// The operation kind, for errors and traces.
    #[must_use]
    pub fn kind(&self) -> OperationKind {
        match self {
            Operation::Write { durable, .. } => OperationKind::of_write(*durable),
            Operation::Read { .. } => OperationKind::Read,
            Operation::Sync { .. } => OperationKind::Sync,
            Operation::Barrier { .. } => OperationKind::Barrier,
            Operation::Allocate { .. } => OperationKind::Allocate,
            Operation::WriteZeroes { .. } => OperationKind::WriteZeroes,
            Operation::Truncate { .. } => OperationKind::Truncate,
            Operation::Open { .. } => OperationKind::Open,
            Operation::OpenDirectory { .. } => OperationKind::OpenDirectory,
            Operation::CreateDirectory { .. } => OperationKind::CreateDirectory,
            Operation::SyncDirectory { .. } => OperationKind::SyncDirectory,
            Operation::Rename { .. } => OperationKind::Rename,
            Operation::Link { .. } => OperationKind::Link,
            Operation::Unlink { .. } => OperationKind::Unlink,
            Operation::RemoveDirectory { .. } => OperationKind::RemoveDirectory,
            Operation::Sleep { .. } => OperationKind::Sleep,
        }
    }

    /// The target path relative to the root, for errors and traces.
    #[must_use]
    pub fn path(&self) -> std::sync::Arc<str> {
        match self {
            Operation::Write { file, .. }
            | Operation::Read { file, .. }
            | Operation::Sync { file }
            | Operation::Barrier { file }
            | Operation::Allocate { file, .. }
            | Operation::WriteZeroes { file, .. }
            | Operation::Truncate { file, .. } => file.path().clone(),
            Operation::Open { directory, name, .. }
            | Operation::OpenDirectory { directory, name }
            | Operation::CreateDirectory { directory, name }
            | Operation::Unlink { directory, name }
            | Operation::RemoveDirectory { directory, name } => directory.path_of(name.as_str()),
            Operation::SyncDirectory { directory } => directory.path().clone(),
            Operation::Rename { from, from_name, .. } | Operation::Link { from, from_name, .. } => {
                from.path_of(from_name.as_str())
            }
            Operation::Sleep { .. } => ".".into(),
        }
    }

    /// The buffer, to return to the caller.
    pub(crate) fn into_buffer(self) -> Option<Buffer> {
        match self {
            Operation::Write { buffer, .. } | Operation::Read { buffer, .. } => Some(buffer),
            _ => None,
        }
    }
}

/// The result of a successful operation.
#[derive(Debug)]
pub enum Success {
    /// Completed, with no value.
    Done,
    /// The number of bytes transferred, from 0 to the span's length.
    Moved(usize),
    /// The opened file.
    File(File),
    /// The opened directory.
    Directory(Directory),
}

/// A completed operation.
#[derive(Debug)]
pub struct Outcome {
    /// The result.
    pub result: Result<Success, DiskError>,
    /// The buffer of a read or a write.
    pub buffer: Option<Buffer>,
}

/// How long [`Disk::turn`] may block if nothing has completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Do not block.
    No,
    /// Until something completes or the doorbell rings.
    Event,
    /// As `Event`, but at most until this time since boot, in nanoseconds.
    Until(u64),
}

/// The type of a directory entry. Symlinks are never followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EntryKind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// Anything else.
    Other,
}

/// An entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// The name, which need not be UTF-8.
    pub name: OsString,
    /// The file type.
    pub kind: EntryKind,
}

/// File metadata. Symlinks are never followed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stat {
    /// The file type.
    pub kind: EntryKind,
    /// The ctime in Unix milliseconds, or 0 if unknown. A directory's changes with its entries and when it is renamed.
    pub ctime_ms: u64,
    /// Its length in bytes.
    pub bytes: u64,
    /// The bytes of its blocks, whether written or only preallocated. Holes have none.
    pub allocated_bytes: u64,
}

/// Space on the root's file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Available space, excluding blocks reserved for root.
    pub free: u64,
    /// Total capacity.
    pub total: u64,
}

/// Storage below one root directory, owned by one thread. Clones share it.
///
/// `start` never blocks and never fails at once: failures arrive as outcomes, in [`Disk::turn`].
/// Completions may arrive in any order. Two writes in flight must not touch the same block.
pub trait Disk: Clone + 'static {
    /// Queues an operation, to be submitted no later than the next [`Disk::turn`].
    fn start(&self, operation: Operation) -> InFlight;

    /// Runs one event loop iteration: submits operations, waits according to `wait`, and wakes completed futures.
    ///
    /// # Errors
    /// The backend failed, and no further operation will complete.
    fn turn(&self, wait: Wait) -> Result<(), DiskError>;

    /// Takes the latest flush failure since the previous call. Check it after every turn, before handling completions:
    /// a failed flush may have lost data that a successful flush in the same turn appears to cover.
    fn take_failed_flush(&self) -> Option<DiskError>;

    /// The range from the oldest flush in flight to the next one to start. Flushes (syncs and durable writes) are
    /// numbered from 0 in start order.
    fn pending_flushes(&self) -> Range<u64> {
        0..0
    }

    /// Prepares a new file for growing while it holds live data. Call it before the file's first sync. Only ext4
    /// without a journal needs this; there it blocks briefly and takes five blocks, until the file is truncated.
    ///
    /// # Errors
    /// The blocks cannot be allocated.
    fn pin_extent_tree(&self, _file: &File) -> Result<(), DiskError> {
        Ok(())
    }

    /// Discards the block at `at` and ends the extent before it, which ext4 without a journal needs before a live file
    /// is truncated there. Blocks briefly, and does nothing on other file systems.
    ///
    /// # Errors
    /// The extent cannot be split.
    fn split_extent(&self, _file: &File, _at: Position) -> Result<(), DiskError> {
        Ok(())
    }

    /// Prepares a new directory for about 10,000 entries. Sync it afterwards. Only ext4 without a journal needs this;
    /// there it blocks for about 0.1 s, and a crash can leave empty files whose names start with `prefix`.
    ///
    /// # Errors
    /// The directory cannot grow, or such a file exists.
    fn pregrow_directory(&self, _directory: &Directory, _prefix: &Name) -> Result<(), DiskError> {
        Ok(())
    }

    /// The bytes allocated to a file, if known. Fewer than its length means that it has holes. Does no I/O.
    fn allocated_bytes(&self, _file: &File) -> Option<u64> {
        None
    }

    /// Maps a range of a file. Blocks briefly. The result is empty where that is not possible.
    fn written_extents(&self, _file: &File, _range: Range<u64>) -> Extents {
        Extents::default()
    }

    /// A position from which a file has only holes and unwritten extents, and so reads as zeros, if one is known. Blocks
    /// briefly. No write may be in flight.
    fn zeros_from(&self, _file: &File) -> Option<Position> {
        None
    }

    /// Whether the part of a file before `end` is known to have no holes and no unwritten or shared extents.
    fn is_written_below(&self, file: &File, end: Position) -> bool {
        self.written_extents(file, 0..end.0).is_whole
    }

    /// Which metadata an [`Operation::Sync`] may leave uncommitted. [`transfer`](crate::transfer) makes up for it.
    fn sync_gap(&self) -> SyncGap {
        SyncGap::None
    }

    /// Whether a [barrier](Operation::Barrier) on a file whose size has changed makes everything before that change
    /// durable: all direct writes, sizes, extents and names.
    fn commits_in_order(&self) -> bool {
        false
    }

    /// Gives a file its own copy of the blocks that it shares with a clone, so that overwriting them needs no free
    /// space. Blocks while it copies. Does nothing on file systems without this operation.
    ///
    /// # Errors
    /// The blocks cannot be copied. The file's contents are unchanged.
    fn unshare(&self, _file: &File) -> Result<(), DiskError> {
        Ok(())
    }

    /// Whether [`Disk::page_cache`] is available.
    fn has_page_cache(&self) -> bool {
        false
    }

    /// Lets other threads read the cached pages of a [buffered](Access::Buffered) file, until that is closed.
    fn page_cache(&self, _file: &File) -> Option<PageCache> {
        None
    }

    /// Drops a file's cached pages, which direct writes would otherwise have to wait for. Blocks briefly.
    fn forget_pages(&self, _file: &File) {}

    /// The root directory.
    fn root(&self) -> Directory;

    /// Lists a directory in name order. Blocks, so use it only for opening and sweeping.
    ///
    /// # Errors
    /// Any I/O error.
    fn list(&self, directory: &Directory) -> Result<Vec<Entry>, DiskError>;

    /// Returns an entry's metadata. Blocks for one inode lookup.
    ///
    /// # Errors
    /// Any I/O error.
    fn stat(&self, directory: &Directory, name: &Name) -> Result<Stat, DiskError>;

    /// Returns file system space. Blocks briefly, so use it only for opening and on the removal thread.
    ///
    /// # Errors
    /// Any I/O error.
    fn space(&self) -> Result<Space, DiskError>;

    /// The tracker of open files and directories.
    fn handles(&self) -> Handles;

    /// The buffer pool.
    fn pool(&self) -> &Pool;

    /// Reads both clocks.
    fn now(&self) -> Now;

    /// 128 random bits, for uids.
    fn random(&self) -> u128;

    /// The doorbell that wakes a waiting turn.
    fn doorbell(&self) -> Doorbell;

    /// The capabilities detected on open.
    fn capabilities(&self) -> Rc<Capabilities>;

    /// The allocation block of the root's file system in bytes: a power of two, and at least [`BLOCK`]. Does no I/O.
    fn block_bytes(&self) -> usize {
        BLOCK
    }

    /// The number of operations in flight, including sleeps.
    fn in_flight(&self) -> usize;
}
