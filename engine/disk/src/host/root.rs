//! Opens and locks the root directory, independently of the I/O backend.

use super::overlay::Overlay;
use super::probe::Host;
use super::setup_error::SetupError;
use crate::error::{DiskError, OperationKind};
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::fs::{AtFlags, FileType, FlockOperation, Mode, OFlags, Stat};
use rustix::io::Errno;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once, OnceLock};
use std::time::{Duration, Instant};

/// The lock file's name in the root. It also holds the store's identity, so it is written in place and never renamed.
pub const LOCK_NAME: &str = "strandline.id";

/// The bounds of the exponential backoff between attempts to take the lock.
const PAUSE_FIRST: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// An exclusive lock on a root directory, shared by a store's disks and released when the last is dropped.
///
/// Each ring also registers the lock's descriptor. A killed process closes its descriptors while its io_uring writes
/// may still be in flight, and only the ring's file table outlives those writes. The POSIX backend does not need this:
/// a thread blocked in a write keeps the process's descriptors open.
#[derive(Debug)]
pub struct RootLock {
    path: PathBuf,
    directory: OwnedFd,
    lock: OwnedFd,
    process: rustix::process::Pid,
    host: OnceLock<Host>,
    warned: Once,
    overlay: OnceLock<Arc<Overlay>>,
}

impl RootLock {
    /// Opens `root`, creating it with mode 0700 if missing, and blocks up to `wait` to lock it. Its parent must exist.
    ///
    /// # Errors
    /// [`SetupError`], notably `LockHeld` if another process has the lock.
    pub fn acquire(root: &Path, wait: Duration) -> Result<Arc<RootLock>, SetupError> {
        let directory = open_root(root)?;
        let path = root.join(LOCK_NAME);
        let lock = lock_within(&directory, &path, wait)?;
        let process = rustix::process::getpid();
        Ok(Arc::new(RootLock {
            path: root.to_owned(),
            directory,
            lock,
            process,
            host: OnceLock::new(),
            warned: Once::new(),
            overlay: OnceLock::new(),
        }))
    }

    /// The root path as given.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether this process is a fork of the one that took the lock. A store is unusable in a forked child.
    #[must_use]
    pub fn is_forked(&self) -> bool {
        rustix::process::getpid() != self.process
    }

    /// Makes the disks that are opened from now on keep their changes in memory, up to `bytes_max`. Only those within
    /// the directory `exempt` reach the drive.
    pub fn divert_changes(&self, exempt: &'static str, bytes_max: u64) -> Arc<Overlay> {
        self.overlay.get_or_init(|| Arc::new(Overlay::new(exempt, bytes_max))).clone()
    }

    pub(crate) fn overlay(&self) -> Option<Arc<Overlay>> {
        self.overlay.get().cloned()
    }

    pub(crate) fn directory(&self) -> BorrowedFd<'_> {
        self.directory.as_fd()
    }

    pub(crate) fn descriptor(&self) -> BorrowedFd<'_> {
        self.lock.as_fd()
    }

    /// Checks that syncs make data durable here. `is_cache_protected` says that the drive's cache survives a power cut.
    ///
    /// # Errors
    /// [`SetupError::NotDurable`].
    pub fn require_durability(&self, is_cache_protected: bool) -> Result<(), SetupError> {
        self.host().require_durability(is_cache_protected)
    }

    /// Probes the host only once, since the probe file has a fixed name and concurrent probes would collide.
    pub(crate) fn host(&self) -> &Host {
        self.host.get_or_init(|| Host::probe(self.directory()))
    }

    /// Warns once per store, however many of its disks fall back.
    pub(crate) fn warn_of_fallback(&self, reason: &SetupError) {
        self.warned.call_once(|| tracing::warn!(%reason, "io_uring is unavailable; falling back to the POSIX backend"));
    }
}

impl Drop for RootLock {
    fn drop(&mut self) {
        // A forked child must not release the lock that its parent still needs.
        if !self.is_forked() {
            // Unlock explicitly, since the ring's file table is torn down some milliseconds after its close.
            let _ = rustix::fs::flock(&self.lock, FlockOperation::Unlock);
        }
    }
}

fn open_root(root: &Path) -> Result<OwnedFd, SetupError> {
    let failed = |errno| match errno {
        Errno::ROFS => SetupError::ReadOnly { path: root.to_owned() },
        errno => SetupError::Disk(DiskError::new(OperationKind::Setup, root.to_string_lossy(), errno)),
    };
    match rustix::fs::mkdir(root, Mode::RWXU) {
        Ok(()) => sync_parent(root).map_err(failed)?,
        Err(Errno::EXIST) => {}
        Err(errno) => return Err(failed(errno)),
    }
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let directory = rustix::fs::open(root, flags, Mode::empty()).map_err(|errno| match errno {
        Errno::NOTDIR | Errno::LOOP => SetupError::NotADirectory { path: root.to_owned() },
        errno => failed(errno),
    })?;
    let stat = rustix::fs::fstat(&directory).map_err(failed)?;
    check_owner(root, &stat)?;
    if stat.st_mode & 0o002 != 0 {
        return Err(SetupError::WorldWritable { path: root.to_owned(), mode: stat.st_mode & 0o7777 });
    }
    Ok(directory)
}

/// Without this, a power cut could lose the new root and all durable data below it.
fn sync_parent(root: &Path) -> Result<(), Errno> {
    let parent = match root.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    rustix::fs::fsync(rustix::fs::open(parent, flags, Mode::empty())?)
}

fn check_owner(path: &Path, stat: &Stat) -> Result<(), SetupError> {
    let us = rustix::process::geteuid().as_raw();
    if stat.st_uid == us {
        return Ok(());
    }
    Err(SetupError::NotOurs { path: path.to_owned(), owner: stat.st_uid, us })
}

fn lock_within(directory: &OwnedFd, path: &Path, wait: Duration) -> Result<OwnedFd, SetupError> {
    let started = Instant::now();
    let mut pause = PAUSE_FIRST;
    let mut has_logged = false;
    loop {
        if let Some(lock) = try_lock(directory, path)? {
            return Ok(lock);
        }
        let waited = started.elapsed();
        if waited >= wait {
            return Err(SetupError::LockHeld { path: path.to_owned(), waited });
        }
        if !has_logged {
            has_logged = true;
            tracing::info!(path = %path.display(), ?wait, "waiting for the lock on the store");
        }
        std::thread::sleep(pause.min(wait - waited));
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Returns `None` if another process holds the lock.
fn try_lock(directory: &OwnedFd, path: &Path) -> Result<Option<OwnedFd>, SetupError> {
    let failed = |errno| match errno {
        Errno::LOOP | Errno::ISDIR | Errno::NXIO => SetupError::OddLockFile { path: path.to_owned() },
        Errno::ROFS => SetupError::ReadOnly { path: path.parent().unwrap_or(path).to_owned() },
        errno => SetupError::Disk(DiskError::new(OperationKind::Lock, path.to_string_lossy(), errno)),
    };
    let flags = OFlags::RDWR | OFlags::CREATE | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK;
    let lock = rustix::fs::openat(directory, LOCK_NAME, flags, Mode::RUSR | Mode::WUSR).map_err(failed)?;
    match rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(Errno::WOULDBLOCK | Errno::INTR) => return Ok(None),
        Err(errno) => return Err(failed(errno)),
    }
    let held = rustix::fs::fstat(&lock).map_err(failed)?;
    check_owner(path, &held)?;
    if FileType::from_raw_mode(held.st_mode) != FileType::RegularFile || held.st_nlink > 1 {
        return Err(SetupError::OddLockFile { path: path.to_owned() });
    }
    // The lock is useless if the file was unlinked or replaced meanwhile.
    match rustix::fs::statat(directory, LOCK_NAME, AtFlags::SYMLINK_NOFOLLOW) {
        Ok(named) if named.st_ino == held.st_ino && named.st_dev == held.st_dev => Ok(Some(lock)),
        Ok(_) | Err(Errno::NOENT) => Ok(None),
        Err(errno) => Err(failed(errno)),
    }
}
