//! The capability report: what the kernel, file system, drive and I/O backend support, and why features are off.

use serde::{Deserialize, Serialize};

/// The capabilities detected when a disk was opened.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Capabilities {
    /// The backend in use: `uring`, `posix` or `sim`.
    pub backend: String,
    /// After a fallback to the POSIX backend, why io_uring is unavailable and how to enable it.
    pub fallback: Option<String>,
    /// Kernel release, as `uname -r` prints it.
    pub kernel: String,
    /// The io_uring setup. For the POSIX backend it describes only the arena.
    pub ring: Ring,
    /// The file system that holds the root.
    pub filesystem: Filesystem,
    /// The underlying block device.
    pub drive: Drive,
    /// Direct I/O.
    pub direct: Direct,
    /// Whether one barrier can replace per-file syncs.
    pub barrier: Barrier,
    /// Which fallocate modes work: `allocate`, `keep_size`, `zero_range`, `punch_hole`, `write_zeroes`.
    pub fallocate: Vec<String>,
    /// The process's resource limits.
    pub limits: Limits,
    /// Warnings for the operator.
    pub warnings: Vec<String>,
}

impl Capabilities {
    /// Whether a file can be preallocated as written zeros.
    #[must_use]
    pub fn can_write_zeroes(&self) -> bool {
        self.fallocate.iter().any(|mode| mode == WRITE_ZEROES)
    }
}

/// The name of `FALLOC_FL_WRITE_ZEROES` in [`Capabilities::fallocate`].
pub const WRITE_ZEROES: &str = "write_zeroes";

/// The process's resource limits when the disk was opened. `None` means unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The soft `RLIMIT_MEMLOCK`. Also `None` if the process is privileged to exceed it.
    pub memlock_bytes: Option<u64>,
    /// The soft `RLIMIT_NOFILE`.
    pub open_files: Option<u64>,
    /// The cgroup memory limit.
    pub memory_bytes: Option<u64>,
    /// The soft `RLIMIT_FSIZE`.
    pub file_bytes: Option<u64>,
}

/// The io_uring features and resources obtained.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Ring {
    /// Setup flags obtained, by name.
    pub flags: Vec<String>,
    /// Submission entries.
    pub entries: u32,
    /// Bytes of the arena.
    pub arena_bytes: u64,
    /// Whether the arena is registered.
    pub buffers_registered: bool,
    /// Whether files are registered.
    pub files_registered: bool,
    /// Whether the ring refuses opcodes that the store does not use.
    pub restricted: bool,
    /// Why any of the above is unavailable or reduced.
    pub reasons: Vec<String>,
}

/// The file system.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Filesystem {
    /// Its type: `ext4`, `xfs`, `btrfs`, `tmpfs` and so on.
    pub kind: String,
    /// Mount options, as the kernel lists them.
    pub options: Vec<String>,
    /// Mounted with `discard`.
    pub discard: bool,
    /// Whether ext4 `fast_commit` is enabled; `None` if unknown.
    pub fast_commit: Option<bool>,
    /// The ext4 journal; `None` if unknown or not ext4.
    pub journal: Option<Journal>,
    /// Whether files can share extents; `None` if unknown.
    pub reflink: Option<bool>,
    /// Whether btrfs copy-on-write is enabled; `None` if unknown or not btrfs.
    pub copies_on_write: Option<bool>,
    /// Whether XFS is zoned, and so never overwrites in place; `None` if unknown or not XFS.
    pub zoned: Option<bool>,
}

impl Filesystem {
    /// Whether this is known to be ext4 without a journal, which writes its metadata in no safe order.
    #[must_use]
    pub fn is_ext4_without_journal(&self) -> bool {
        self.journal == Some(Journal::Absent)
    }
}

/// The journal of an ext4 file system. Its mode is `ordered`, `writeback` or `journal`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "place", rename_all = "snake_case")]
pub enum Journal {
    /// No journal.
    Absent,
    /// A journal on the data device.
    Internal {
        /// The mode.
        mode: String,
    },
    /// A journal on a separate device.
    External {
        /// The mode.
        mode: String,
    },
}

/// The drive.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Drive {
    /// The device name, such as `vda` or `nvme0n1`, if there is one.
    pub name: Option<String>,
    /// `write back` or `write through`.
    pub write_cache: Option<String>,
    /// Whether the drive supports Force Unit Access writes.
    pub fua: Option<bool>,
    /// Logical block size in bytes.
    pub logical_block: Option<u32>,
}

impl Drive {
    /// Whether it may hold completed writes in a cache that a failed flush or a power cut empties.
    #[must_use]
    pub fn has_volatile_cache(&self) -> bool {
        self.write_cache.as_deref() != Some("write through")
    }

    /// Whether a durable overwrite bypasses its cache with Force Unit Access, instead of flushing it. Stacked devices,
    /// such as md and device mapper, report FUA and may still emulate it with a flush.
    #[must_use]
    pub fn has_native_fua(&self) -> bool {
        let is_physical = self.name.as_deref().is_some_and(|name| name.starts_with("nvme") || name.starts_with("sd"));
        is_physical && self.fua == Some(true)
    }
}

/// Direct I/O, as probed by a real write and read.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Direct {
    /// Files are opened for direct I/O.
    pub effective: bool,
    /// Alignment of positions and lengths, in bytes: at least 4096.
    pub alignment: u32,
    /// The write alignment from `statx` in bytes: 0 if direct I/O is unsupported, `None` if not reported.
    pub reported: Option<u32>,
    /// The read alignment from `statx` in bytes, if reported separately (since Linux 6.16).
    pub reported_reads: Option<u32>,
    /// Why direct I/O is or is not used.
    pub reason: String,
}

/// Whether [`crate::Operation::Barrier`] covers files other than its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Barrier {
    /// True if it covers other files.
    pub allowed: bool,
    /// The justification, or the condition that failed.
    pub reason: String,
}
