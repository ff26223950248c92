//! Exchange: what the shards of a store share with the one that removes files.

use super::compactor::CompactRequest;
use super::inbox::Inbox;
use super::scrubber::{ScrubRequest, ScrubTotals};
use crate::removal::pool::spares::Spares;
use crate::removal::reclaim::pending::{Outgoing, PendingRemovals};
use crate::removal::space::gauge::Gauge;
use crate::scheduler::Scheduler;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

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
    /// What was done.
    pub done: Done,
    /// What was read again.
    pub scrubbed: ScrubTotals,
}

impl Exchange {
    /// With these files for new segments.
    #[must_use]
    pub fn new(spares: Spares, scheduler: Arc<Scheduler>) -> Exchange {
        Exchange { spares, scheduler, ..Exchange::default() }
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

/// What removal has done since the store was opened, and what is left.
#[derive(Debug, Default)]
pub struct Done {
    pub(super) files: AtomicU64,
    pub(super) bytes: AtomicU64,
    pub(super) failures: AtomicU64,
    pub(super) waiting: AtomicU64,
    pub(super) resting: AtomicU64,
    pub(super) held_back: AtomicU64,
    pub(super) rate: AtomicU64,
}

/// File removal progress since the store was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    /// Files that were unlinked.
    pub files: u64,
    /// Bytes returned to the file system.
    pub bytes: u64,
    /// Attempts that failed.
    pub failures: u64,
    /// Files queued for removal.
    pub waiting: u64,
    /// Queued files that are backing off after a failure.
    pub resting: u64,
    /// Sampling windows in which removal was throttled because of commit latency.
    pub held_back: u64,
    /// The current or most recent removal rate, in bytes per second.
    pub rate: u64,
}

impl fmt::Display for Removed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Removed { files, bytes, failures, waiting, resting, held_back, rate } = self;
        write!(
            f,
            "removed: {files} files ({bytes} bytes), queued: {waiting}, awaiting retry: {resting} ({failures} \
             failures in total); {rate} bytes/s, throttled in {held_back} windows"
        )
    }
}

impl Done {
    /// In numbers.
    #[must_use]
    pub fn removed(&self) -> Removed {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Removed {
            files: get(&self.files),
            bytes: get(&self.bytes),
            failures: get(&self.failures),
            waiting: get(&self.waiting),
            resting: get(&self.resting),
            held_back: get(&self.held_back),
            rate: get(&self.rate),
        }
    }
}
