//! Reclaims released files, in a pipeline whose stages run concurrently and work in batches.
//!
//! ```text
//! intake --> recycle --> commit
//!    |          v          ^
//!    +-------> unlink -----+
//! ```
//!
//! A file that fails goes back to `intake` with a backoff, and holds up no other.

mod commit;
mod intake;
mod leftovers;
mod monitor;
mod recycle;
mod unlink;

use super::inbox::Inbox;
use super::progress::Tracked;
use super::services::StoreServices;
use super::settings::Settings;
use crate::id::StoreId;
use crate::manifest::{Edits, ManifestError};
use crate::outlined::boxed;
use crate::removal::pool::spares::Spare;
use crate::removal::reclaim::pending::Outgoing;
use crate::removal::reclaim::trash::Removed;
use crate::removal::space::pressure::Stage;
use crate::scheduler::{Class, Permit};
use futures_channel::mpsc;
use futures_util::future::join5;
use monitor::SpaceMonitor;
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;
use strandline_disk::{Disk, DiskError};

/// The least that the scheduler charges for an unlink or a rename.
pub(crate) const NAME_BYTES: u64 = 64 << 10;
/// The same for an orphan while appends are running. Nothing waits for its name, so it does not need hundreds of
/// unlinks a second.
const ORPHAN_NAME_BYTES: u64 = 256 << 10;
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(300);

/// A callback for failed flushes.
pub(crate) type Alarm = Box<dyn Fn(&DiskError)>;

/// One released file, or one orphan in the trash.
struct Job {
    file: Outgoing,
    tracked: Tracked,
    failures: u32,
    /// When it was released.
    since_ns: u64,
}

impl Job {
    fn class(&self) -> Class {
        if self.file.orphan.is_some() { Class::Orphans } else { Class::Removal }
    }

    /// Leaves the file, and its name, to the next open.
    fn abandon(self) {
        self.tracked.abandon();
        self.file.keep_name_reserved();
    }
}

/// A job whose file was unlinked or moved, but not yet synced.
struct Finished {
    job: Job,
    /// What its file has become, if it was recycled.
    spare: Option<Spare>,
}

type ToCommit = mpsc::UnboundedSender<Finished>;

/// What the stages share.
pub(crate) struct Remover<D: Disk> {
    disk: D,
    store: StoreId,
    edits: Edits,
    services: Arc<StoreServices>,
    settings: Settings,
    alarm: Alarm,
    monitor: SpaceMonitor<D>,
    to_recycle: Inbox<Job>,
    to_unlink: Inbox<Job>,
    /// Nudged at each step of `erase_within`.
    erase_timer: Inbox<()>,
    /// Failed jobs, each with the boot time of its next attempt.
    to_retry: RefCell<Vec<(u64, Job)>>,
}

impl<D: Disk> Remover<D> {
    pub(crate) fn new(
        disk: D,
        store: StoreId,
        edits: Edits,
        services: Arc<StoreServices>,
        settings: Settings,
        alarm: Alarm,
    ) -> Self {
        Remover {
            monitor: SpaceMonitor::new(disk.clone(), services.clone(), settings.marks),
            disk,
            store,
            edits,
            services,
            settings,
            alarm,
            to_recycle: Inbox::default(),
            to_unlink: Inbox::default(),
            erase_timer: Inbox::default(),
            to_retry: RefCell::default(),
        }
    }

    /// Runs until the store closes. The next open removes what is left.
    ///
    /// # Errors
    /// The manifest accepts no more edits.
    pub(crate) async fn run(self) -> Result<(), ManifestError> {
        let (to_commit, finished) = mpsc::unbounded();
        join5(
            boxed(self.run_intake()),
            boxed(self.run_leftovers()),
            boxed(self.run_recycling(to_commit.clone())),
            boxed(self.run_unlinking(to_commit)),
            boxed(self.run_commits(finished)),
        )
        .await
        .4
    }

    /// Schedules another attempt, unless a flush failed: then only the next open can tell what happened.
    fn retry(&self, mut job: Job, error: &DiskError) {
        job.tracked.fail();
        self.escalate(error);
        if job.file.orphan.is_some() {
            return job.file.end(Removed::Kept(error.to_string())); // The orphan sweep retries it.
        }
        let segment = &job.file.release.record.segment;
        if error.is_failed_flush() {
            tracing::warn!(%segment, %error, "cannot remove a released file; will retry at the next open");
            return job.abandon();
        }
        let backoff = match job.failures {
            0 if error.is_full() => Duration::ZERO, // The reserve is released first.
            failures => BACKOFF_MIN.saturating_mul(1 << failures.min(16)).min(BACKOFF_MAX),
        };
        tracing::warn!(%segment, %error, ?backoff, "cannot remove a released file; will retry");
        job.failures = job.failures.saturating_add(1);
        self.to_retry.borrow_mut().push((self.now_ns() + backoff.as_nanos() as u64, job));
        self.services.inbox.nudge();
    }

    /// Escalates an error that concerns more than one file: raises the alarm for a failed flush, and requests the
    /// reserve if the disk is full.
    fn escalate(&self, error: &DiskError) {
        if error.is_failed_flush() {
            (self.alarm)(error);
        } else if error.is_full() {
            self.monitor.request_reserve();
        }
    }

    /// The bytes that the next piece of work may free.
    fn piece_bytes(&self, class: Class) -> u64 {
        match self.settings.governed {
            true => self.services.scheduler.piece_bytes(class, self.now_ns()),
            false => u64::MAX,
        }
    }

    fn name_bytes(&self, class: Class) -> u64 {
        let is_paced_orphan = class == Class::Orphans && self.services.scheduler.is_paced(class, self.now_ns());
        if is_paced_orphan { ORPHAN_NAME_BYTES } else { NAME_BYTES }
    }

    /// The most files that the next batch may have.
    fn batch_files(&self, class: Class) -> usize {
        self.settings.batch.min(self.piece_bytes(class).div_ceil(self.name_bytes(class)) as usize)
    }

    async fn admit(&self, class: Class, bytes: u64, is_urgent: impl Fn() -> bool) -> Permit<D> {
        self.services.scheduler.admit(&self.disk, class, bytes, || self.is_closed() || is_urgent()).await
    }

    /// Whether work must not wait for a checkpoint.
    fn is_hurried(&self) -> bool {
        self.is_closed() || self.services.gauge.stage() != Stage::Calm
    }

    fn is_closed(&self) -> bool {
        self.services.inbox.is_closed()
    }

    fn now_ns(&self) -> u64 {
        self.disk.now().boot_ns
    }
}
