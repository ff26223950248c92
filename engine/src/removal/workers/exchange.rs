//! Exchange: what the shards of a store share with the one that removes files.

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

/// Space can become available this long after removal has freed it, or after a segment has expired.
const SETTLE_NS: u64 = 1_000_000_000;

/// What the shards give, and what they take.
#[derive(Debug, Default)]
pub struct Exchange {
    /// Files to remove.
    pub inbox: Inbox<Outgoing>,
    /// Segments to read again.
    pub scrubs: Inbox<ScrubRequest>,
    /// Sealed segments to read for a sieve, and to write anew.
    pub compactions: Inbox<CompactRequest>,
    /// Rewrites for `erase_within`, which must not queue behind a compaction.
    pub erasures: Inbox<CompactRequest>,
    pub exports: Inbox<super::exporter::ExportRequest>,
    /// Files on their way out.
    pub pending: Arc<PendingRemovals>,
    /// Files for new segments.
    pub spares: Spares,
    pub(crate) keyring: Arc<crate::encryption::Keyring>,
    pub(crate) retained: crate::journal::retained::Retained,
    /// Paces background I/O.
    pub scheduler: Arc<Scheduler>,
    /// How much room there is.
    pub gauge: Gauge,
    /// When the idle removal thread must be polled again. A long sleep on its disk could not be cancelled.
    wake_ns: std::sync::Mutex<Option<u64>>,
    pub(crate) progress: Arc<Progress>,
    /// What was read again.
    pub scrubbed: ScrubTotals,
}

impl Exchange {
    /// With these files for new segments.
    #[must_use]
    pub fn new(spares: Spares, scheduler: Arc<Scheduler>) -> Exchange {
        Exchange { spares, progress: Arc::new(Progress::new(scheduler.clone())), scheduler, ..Exchange::default() }
    }

    #[must_use]
    pub fn removed(&self) -> Removed {
        let removed = self.progress.removed();
        Removed { waiting: removed.waiting + self.spares.count_to_remove() as u64, ..removed }
    }

    /// Has all spare files removed. Returns whether there are any.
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

    pub(crate) fn wake_ns(&self) -> std::sync::MutexGuard<'_, Option<u64>> {
        self.wake_ns.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Nothing is taken in any more.
    pub fn close(&self) {
        self.pending.end();
        self.inbox.close();
        self.scrubs.close();
        self.compactions.close();
        self.erasures.close();
        self.exports.close();
    }

    /// Room on the disk was used, or, with `refused`, was wanted and not there: how much is left is looked at soon.
    pub fn note_use(&self, refused: bool) {
        if self.gauge.note_use(refused) {
            self.inbox.nudge();
        }
    }
}
