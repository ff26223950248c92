//! The state that a store's shards share with its background threads.

use super::compactor::CompactRequest;
use super::inbox::Inbox;
use super::progress::{Progress, Removed};
use super::scrubber::{ScrubRequest, ScrubTotals};
use crate::removal::pool::spares::Spares;
use crate::removal::reclaim::pending::{Outgoing, PendingRemovals};
use crate::removal::space::gauge::Gauge;
use crate::scheduler::Scheduler;
use crate::scheduler::backlog::Work;
use std::sync::Arc;

/// How long free space may take to appear after a file is removed or a segment expires.
const SETTLE_NS: u64 = 1_000_000_000;

/// Work queues, the spare pool, the free space gauge, the I/O scheduler and the keyring.
#[derive(Debug, Default)]
pub struct StoreServices {
    /// Files to remove.
    pub inbox: Inbox<Outgoing>,
    /// Segments to scrub.
    pub scrubs: Inbox<ScrubRequest>,
    /// Sealed segments to scan or rewrite for compaction.
    pub compactions: Inbox<CompactRequest>,
    /// Rewrites for `erase_within`, which must not queue behind a compaction.
    pub erasures: Inbox<CompactRequest>,
    /// Requests to read segment data for uploads.
    pub exports: Inbox<super::upload_reader::ExportRequest>,
    pub pending: Arc<PendingRemovals>,
    pub spares: Spares,
    pub(crate) keyring: Arc<crate::encryption::Keyring>,
    pub(crate) retained: crate::journal::retained::Retained,
    /// Paces background I/O.
    pub scheduler: Arc<Scheduler>,
    /// The latest sample of free space.
    pub gauge: Gauge,
    /// When the idle removal thread must be polled again. It does not use a disk timer for this, since a long one could
    /// not be cancelled.
    wake_ns: antidote::Mutex<Option<u64>>,
    pub(crate) progress: Arc<Progress>,
    pub scrubbed: ScrubTotals,
}

impl StoreServices {
    #[must_use]
    pub fn new(spares: Spares, scheduler: Arc<Scheduler>) -> StoreServices {
        StoreServices {
            spares,
            progress: Arc::new(Progress::new(scheduler.clone())),
            scheduler,
            ..StoreServices::default()
        }
    }

    #[must_use]
    pub fn removed(&self) -> Removed {
        let removed = self.progress.removed();
        Removed { waiting: removed.waiting + self.spares.count_to_remove() as u64, ..removed }
    }

    /// Queues all spare files for removal. Returns whether there are any.
    pub(crate) fn release_spares(&self) -> bool {
        let has_spares = self.spares.count().0 > 0;
        if has_spares {
            self.spares.expire(u64::MAX);
            self.inbox.nudge();
        }
        has_spares
    }

    /// Whether this work is about to make more space available.
    pub(crate) fn is_freeing_space(&self, work: Work, now_ns: u64) -> bool {
        self.scheduler
            .backlog(work, |backlog| backlog.is_active(now_ns) || backlog.has_progressed_within(SETTLE_NS, now_ns))
    }

    /// Has the emergency reserve released.
    pub(crate) fn request_reserve(&self) {
        self.gauge.needs_reserve.store(true, std::sync::atomic::Ordering::Relaxed);
        self.note_space_use(true);
        self.inbox.nudge();
    }

    pub(crate) fn wake_ns(&self) -> antidote::MutexGuard<'_, Option<u64>> {
        self.wake_ns.lock()
    }

    /// Closes all queues.
    pub fn close(&self) {
        self.pending.end();
        self.inbox.close();
        self.scrubs.close();
        self.compactions.close();
        self.erasures.close();
        self.exports.close();
    }

    /// Requests a new sample of free space, after an allocation or, with `refused`, an out-of-space error.
    pub fn note_space_use(&self, refused: bool) {
        if self.gauge.note_space_use(refused) {
            self.inbox.nudge();
        }
    }
}
