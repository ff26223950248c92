//! Mounts a FUSE file system that this process serves.

use fuser::{BackgroundSession, Config, Filesystem, MountOption};
use rustix::mount::{UnmountFlags, unmount};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

/// Each delayed reply occupies a thread.
const THREADS: usize = 8;

/// Creates a temporary directory, in memory if possible.
pub(crate) fn temp_dir() -> io::Result<TempDir> {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { TempDir::new_in(memory) } else { TempDir::new() }
}

/// A FUSE mount, unmounted on drop. All its users must have closed their files by then.
#[derive(Debug)]
pub(crate) struct Fuse {
    point: PathBuf,
    session: Option<BackgroundSession>,
}

impl Fuse {
    /// Mounts at `point`. Fails without FUSE or permission to mount.
    pub(crate) fn start(served: impl Filesystem, point: &Path) -> io::Result<Fuse> {
        let mut config = Config::default();
        config.mount_options = vec![MountOption::FSName("strandline-powercut".to_owned())];
        config.n_threads = Some(THREADS);
        // The server threads must not wait for memory that only their own writes can free. They inherit this attribute.
        let flusher = rustix::process::configure_io_flusher_behavior(true).is_ok();
        let session = fuser::spawn_mount(served, point, &config);
        if flusher {
            rustix::process::configure_io_flusher_behavior(false)?;
        }
        Ok(Fuse { point: point.to_owned(), session: Some(session?) })
    }

    /// The mount point.
    pub(crate) fn point(&self) -> &Path {
        &self.point
    }
}

impl Drop for Fuse {
    fn drop(&mut self) {
        // Loop devices and io_uring release their files asynchronously.
        for _ in 0..50 {
            if unmount(&self.point, UnmountFlags::empty()).is_ok() {
                break;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        if let Some(session) = self.session.take() {
            drop(session);
        }
    }
}
