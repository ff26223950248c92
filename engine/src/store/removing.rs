//! The background threads, for file removal and segment rewrites. Each has its own I/O backend (a `Disk`), so that its
//! blocking work does not stall a shard.

use super::serve::{drive_with, panic_text};
use crate::config::CheckedConfig;
use crate::error::OpenError;
use crate::id::StoreId;
use crate::manifest::{Edits, ManifestError};
use crate::outlined::{self, boxed};
use crate::pending::block_on;
use crate::removal::workers::remover::Remover;
use crate::removal::workers::settings::Settings;
use crate::removal::workers::upkeep::{compute, upkeep};
use crate::shard::CommonState;
use futures_channel::oneshot;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use strandline_disk::Disk;
use strandline_disk::DiskError;
use strandline_disk::host::{Backend, DiskOptions, RootLock};
use strandline_disk::real::RealDisk;

/// Arena size, for header blocks and zero-filling recycled files.
pub(super) const ARENA_BYTES: usize = 4 << 20;
const ARENA_BYTES_MIN: usize = 1 << 20;
const FILES_MAX: u32 = 512;
/// Transfers are sequential on the POSIX backend.
const TRANSFER_THREADS: u32 = 1;
/// The delay before restarting after a failure.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// What a thread does.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Job {
    /// Removes and recycles files.
    Remove,
    /// Compacts, erases, scrubs and verifies uploads.
    Compute,
    /// Both jobs on one thread, for a process that lacks the memory or the descriptors for two threads.
    Both,
}

/// Dropping it stops and joins the thread.
#[derive(Debug)]
pub(super) struct BackgroundThread {
    common: Arc<CommonState>,
    backend: Backend,
    thread: Option<JoinHandle<()>>,
}

#[derive(Clone)]
pub(super) struct ThreadContext {
    pub(super) config: CheckedConfig,
    pub(super) lock: Arc<RootLock>,
    pub(super) store: StoreId,
    pub(super) edits: Edits,
    pub(super) common: Arc<CommonState>,
}

impl BackgroundThread {
    /// Starts the thread and waits until its disk is open.
    pub(super) fn start(work: ThreadContext, job: Job) -> Result<BackgroundThread, OpenError> {
        let (common, configured) = (work.common.clone(), work.config.backend);
        let (ready_tx, ready_rx) = oneshot::channel();
        let name = if job == Job::Compute { "strandline-rewrite" } else { "strandline-remove" };
        let thread = outlined::spawn(name, Box::new(move || run_with_restarts(&work, job, ready_tx)))
            .map_err(|error| OpenError::Thread(error.to_string()))?;
        // Dropping this on an error path joins the thread.
        let mut started = BackgroundThread { common, backend: configured, thread: Some(thread) };
        match block_on(ready_rx) {
            Ok(Ok(backend)) => {
                started.backend = backend;
                Ok(started)
            }
            Ok(Err(error)) => Err(error),
            Err(_) => Err(OpenError::ShardGone("a background thread exited without reporting an error".to_owned())),
        }
    }

    pub(super) fn backend(&self) -> Backend {
        self.backend
    }
}

impl Drop for BackgroundThread {
    /// Stops after the current step. Remaining files are removed after the next open.
    fn drop(&mut self) {
        self.common.services.close();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

type ReadySender = oneshot::Sender<Result<Backend, OpenError>>;

fn run_with_restarts(work: &ThreadContext, job: Job, ready_tx: ReadySender) {
    let mut ready = Some(ready_tx);
    while !work.common.services.inbox.is_closed() {
        match catch_unwind(AssertUnwindSafe(|| run(work, job, &mut ready))) {
            Ok(Ok(Ok(()))) => return,
            Ok(Ok(Err(error))) => {
                return tracing::warn!(%error, "removal stopped; it resumes when the store is reopened");
            }
            Ok(Err(error)) => match ready.take() {
                Some(ready_tx) => return drop(ready_tx.send(Err(error))),
                None => tracing::error!(%error, "a background thread failed; restarting it"),
            },
            Err(panic) => {
                let panic = panic_text(&*panic);
                tracing::error!(panic, "a background thread panicked; restarting it");
            }
        }
        std::thread::sleep(RESTART_DELAY);
    }
}

/// Runs until the store closes. If `ready` holds a sender, takes it and reports there once the disk is open.
fn run(
    work: &ThreadContext,
    job: Job,
    ready: &mut Option<ReadySender>,
) -> Result<Result<(), ManifestError>, OpenError> {
    let ThreadContext { config, lock, store, edits, common } = work;
    let disk = RealDisk::open_locked(lock.clone(), &options(config));
    let disk = disk.map_err(|error| OpenError::Setup(Arc::new(error)))?;
    disk.start_worker();
    if let Some(ready_tx) = ready.take() {
        let _ = ready_tx.send(Ok(disk.backend()));
    }
    let on_failed_flush = {
        let common = common.clone();
        Box::new(move |error: &DiskError| common.note_failed_flush(error))
    };
    let services = common.services.clone();
    let work = async {
        let settings = Settings::of(config);
        match job {
            Job::Both => upkeep(disk.clone(), (*store, edits.clone()), services, settings, on_failed_flush).await?,
            Job::Remove => {
                Remover::new(disk.clone(), *store, edits.clone(), services, settings, on_failed_flush).run().await?
            }
            Job::Compute => compute(&disk, *store, edits, &services).await,
        }
        Ok(())
    };
    let flushes =
        if job == Job::Compute { common.flushes.join_as_rewriter() } else { common.flushes.join_as_remover() };
    let report_flushes = || {
        disk.take_failed_flush().inspect(|error| common.note_failed_flush(error));
        flushes.report(&disk);
    };
    drive_with(&disk, boxed(work), report_flushes, || common.services.wake_ns().filter(|_| job != Job::Compute))
        .map_err(OpenError::Disk)
}

fn options(config: &CheckedConfig) -> DiskOptions {
    DiskOptions {
        arena_bytes: ARENA_BYTES,
        arena_bytes_min: ARENA_BYTES_MIN,
        workers: config.removal_workers,
        transfer_threads: TRANSFER_THREADS,
        files_max: FILES_MAX,
        ..super::serve::options(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn dl_01_removal_workers_sets_the_kernel_workers_of_the_removal_ring() {
        for removal_workers in [1, 2, 8] {
            let config = Config { removal_workers, ..Config::new("store") }.check().expect("valid");
            assert_eq!(options(&config).workers, removal_workers);
        }
        let default = Config::new("store").check().expect("valid");
        assert_eq!(options(&default).workers, 2, "one unlinks while the other waits for the disk");
    }
}
