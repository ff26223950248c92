//! The production disk. It uses io_uring, or the POSIX backend if that is configured or io_uring is unavailable.

use crate::disk::Wait;
use crate::error::DiskError;
use crate::host::lane::Workers;
use crate::host::{
    Backend, Base, DiskCounters, DiskOptions, OnHost, PROBE_BYTES, RootLock, SetupError, check_file_size,
};
use crate::posix::PosixDisk;
use crate::uring::UringDisk;
use rustix::fd::OwnedFd;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// A disk backed by real files, bound to the thread that opened it. Dropping the last clone waits for in-flight I/O.
#[derive(Clone)]
pub struct RealDisk(AnyDisk);

#[derive(Clone)]
enum AnyDisk {
    Uring(UringDisk),
    Posix(PosixDisk),
}

impl RealDisk {
    /// Opens and locks `root` and sets up a disk on this thread. Waits up to `options.lock_wait` for the lock.
    ///
    /// # Errors
    /// [`SetupError`].
    pub fn open(root: &Path, options: &DiskOptions) -> Result<RealDisk, SetupError> {
        RealDisk::open_locked(RootLock::acquire(root, options.lock_wait)?, options)
    }

    /// Sets up a disk on this thread for an already locked root. Several disks may share one lock.
    ///
    /// # Errors
    /// [`SetupError`].
    pub fn open_locked(lock: Arc<RootLock>, options: &DiskOptions) -> Result<RealDisk, SetupError> {
        RealDisk::open_with(lock, options, Workers::Shared)
    }

    /// Like [`RealDisk::open_locked`], for a disk that commits. Reads, writes and syncs get further workers on demand,
    /// so that they do not queue behind the operations that `options.workers` limits.
    ///
    /// # Errors
    /// [`SetupError`].
    pub fn open_for_shard(lock: Arc<RootLock>, options: &DiskOptions) -> Result<RealDisk, SetupError> {
        RealDisk::open_with(lock, options, Workers::PerLane).inspect(RealDisk::start_worker)
    }

    /// Starts a worker before the first operation needs one, when the process may be at its limit on threads. The POSIX
    /// backend has done that already.
    pub fn start_worker(&self) {
        if let AnyDisk::Uring(disk) = &self.0 {
            disk.start_worker();
        }
    }

    fn open_with(lock: Arc<RootLock>, options: &DiskOptions, workers: Workers) -> Result<RealDisk, SetupError> {
        check_file_size("the direct I/O probe file", PROBE_BYTES)?;
        let posix = |fallback: Option<&SetupError>| PosixDisk::open_locked(lock.clone(), options, workers, fallback);
        let inner = match options.backend.unless_overruled()? {
            Backend::Uring => AnyDisk::Uring(UringDisk::open_locked(lock, options, workers)?),
            Backend::Posix => AnyDisk::Posix(posix(None)?),
            Backend::Auto => match UringDisk::open_locked(lock.clone(), options, workers) {
                Ok(disk) => AnyDisk::Uring(disk),
                Err(reason) if reason.is_of_the_ring() => {
                    lock.warn_of_fallback(&reason);
                    AnyDisk::Posix(posix(Some(&reason))?)
                }
                Err(error) => return Err(error),
            },
        };
        Ok(RealDisk(inner))
    }

    /// The backend in use: [`Backend::Uring`] or [`Backend::Posix`].
    #[must_use]
    pub fn backend(&self) -> Backend {
        match &self.0 {
            AnyDisk::Uring(_) => Backend::Uring,
            AnyDisk::Posix(_) => Backend::Posix,
        }
    }

    /// A descriptor that becomes readable when an operation completes or the doorbell rings.
    ///
    /// # Errors
    /// `Unsupported` on the POSIX backend, or no descriptor is free.
    pub fn readiness(&self) -> std::io::Result<std::os::fd::OwnedFd> {
        match &self.0 {
            AnyDisk::Uring(disk) => disk.readiness(),
            AnyDisk::Posix(_) => {
                Err(std::io::Error::new(std::io::ErrorKind::Unsupported, "polling a shard needs io_uring"))
            }
        }
    }

    /// The disk's counters, readable from any thread.
    #[must_use]
    pub fn counters(&self) -> Arc<DiskCounters> {
        self.base().counters.clone()
    }

    /// The lock, for another disk of the same store.
    #[must_use]
    pub fn lock(&self) -> Arc<RootLock> {
        self.base().lock.clone()
    }
}

impl OnHost for RealDisk {
    fn base(&self) -> &Base {
        match &self.0 {
            AnyDisk::Uring(disk) => disk.base(),
            AnyDisk::Posix(disk) => disk.base(),
        }
    }

    fn cycle(&self, wait: Wait) -> Result<(), DiskError> {
        match &self.0 {
            AnyDisk::Uring(disk) => disk.cycle(wait),
            AnyDisk::Posix(disk) => disk.cycle(wait),
        }
    }

    fn descriptor(&self, number: u32) -> Option<Arc<OwnedFd>> {
        match &self.0 {
            AnyDisk::Uring(disk) => disk.descriptor(number),
            AnyDisk::Posix(disk) => disk.descriptor(number),
        }
    }
}

impl fmt::Debug for RealDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Base { lock, slots, .. } = self.base();
        write!(f, "RealDisk({} over {}, {} in flight)", lock.path().display(), self.backend(), slots.flying())
    }
}
