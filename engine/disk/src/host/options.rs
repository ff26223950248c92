//! The options for opening a disk. The capability report shows what took effect.

use super::backend::Backend;
use crate::host_clock::HostClock;
use std::time::Duration;

/// Whether files may be opened for direct I/O.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DirectMode {
    /// Use direct I/O if the probe finds that it works.
    #[default]
    Auto,
    /// Never.
    Off,
}

/// How a disk is set up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskOptions {
    /// The I/O backend.
    pub backend: Backend,
    /// The buffer arena size in bytes, reduced if system limits require it.
    pub arena_bytes: usize,
    /// The minimum arena size in bytes. If even that cannot be registered, the full arena is used unregistered.
    pub arena_bytes_min: usize,
    /// Direct or buffered.
    pub access: DirectMode,
    /// How long to wait for the lock on the root.
    pub lock_wait: Duration,
    /// Maximum kernel workers (io_uring) or threads (POSIX) for blocking operations such as sync, open and unlink.
    pub workers: u32,
    /// Whether the application may have rings of its own on this thread. The kernel limits workers per thread, so the disk
    /// then only ever raises those limits.
    pub shares_thread: bool,
    /// Read and write threads of the POSIX backend.
    pub transfer_threads: u32,
    /// Submission entries of a ring; the completion queue gets four times as many.
    pub entries: u32,
    /// The size of the registered file table. Further files work unregistered, slightly slower.
    pub files_max: u32,
    /// The clock source.
    pub clock: HostClock,
}

impl Default for DiskOptions {
    fn default() -> DiskOptions {
        DiskOptions {
            backend: Backend::Auto,
            arena_bytes: 64 << 20,
            arena_bytes_min: 1 << 20,
            access: DirectMode::Auto,
            lock_wait: Duration::from_secs(30),
            workers: 2,
            shares_thread: false,
            transfer_threads: 4,
            entries: 256,
            files_max: 4096,
            clock: HostClock::default(),
        }
    }
}
