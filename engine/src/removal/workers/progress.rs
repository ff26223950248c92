//! Counts the files that are pending removal, and those that were removed.

use crate::scheduler::Scheduler;
use crate::scheduler::backlog::Work;
use antidote::{Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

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

#[derive(Debug, Default)]
pub(crate) struct Progress {
    scheduler: Arc<Scheduler>,
    totals: Mutex<Totals>,
}

#[derive(Debug, Default)]
struct Totals {
    removed: Removed,
    pending_bytes: u64,
    /// When each pending file was queued, with a serial number.
    queued: BTreeSet<(u64, u64)>,
    serial: u64,
    /// When the first file was queued that only the next open can remove.
    abandoned_ns: Option<u64>,
}

impl Progress {
    pub(crate) fn new(scheduler: Arc<Scheduler>) -> Progress {
        Progress { scheduler, totals: Mutex::default() }
    }

    /// Counts a file that frees `bytes` as pending until the result is dropped. The scheduler's backlog grows by `cost`.
    pub(crate) fn track(self: &Arc<Self>, bytes: u64, cost: u64, now_ns: u64) -> Tracked {
        self.scheduler.backlog(Work::Removal, |backlog| backlog.add(cost, now_ns));
        self.scheduler.note_erasure(cost, now_ns);
        let mut totals = self.totals();
        totals.serial += 1;
        totals.pending_bytes += bytes;
        let key = (now_ns, totals.serial);
        totals.queued.insert(key);
        Tracked { progress: self.clone(), key, bytes, cost, has_failed: false }
    }

    /// Counts what was returned to the file system.
    pub(crate) fn note_freed(&self, files: u64, bytes: u64) {
        let removed = &mut self.totals().removed;
        removed.files += files;
        removed.bytes += bytes;
    }

    pub(crate) fn removed(&self) -> Removed {
        let (rate, held_back) = self.scheduler.removal_progress();
        let totals = self.totals();
        Removed { waiting: totals.queued.len() as u64, rate, held_back, ..totals.removed }
    }

    pub(crate) fn pending_bytes(&self) -> u64 {
        self.totals().pending_bytes
    }

    /// The boot time at which the oldest pending file was queued.
    pub(crate) fn oldest_ns(&self) -> Option<u64> {
        let totals = self.totals();
        totals.queued.first().map(|(queued_ns, _)| *queued_ns).into_iter().chain(totals.abandoned_ns).min()
    }

    fn totals(&self) -> MutexGuard<'_, Totals> {
        self.totals.lock()
    }
}

/// One pending file.
pub(crate) struct Tracked {
    progress: Arc<Progress>,
    key: (u64, u64),
    /// What is still allocated.
    bytes: u64,
    /// Its share of the scheduler's backlog, where even an empty file counts for the work of unlinking it.
    cost: u64,
    has_failed: bool,
}

impl Tracked {
    /// Records that up to `bytes` of it were freed or recycled.
    pub(crate) fn advance(&mut self, bytes: u64, now_ns: u64) {
        let cost = bytes.min(self.cost);
        let bytes = bytes.min(self.bytes);
        self.cost -= cost;
        self.bytes -= bytes;
        self.progress.totals().pending_bytes -= bytes;
        self.progress.scheduler.backlog(Work::Removal, |backlog| match self.has_failed {
            true => backlog.note_progress(now_ns),
            false => backlog.complete(cost, now_ns),
        });
    }

    /// Leaves its bytes pending until the store closes.
    pub(crate) fn abandon(mut self) {
        self.leave_backlog();
        self.bytes = 0;
        self.cost = 0;
        self.progress.totals().abandoned_ns.get_or_insert(self.key.0);
    }

    /// Takes it out of the scheduler's backlog, so that no append waits for it.
    pub(crate) fn fail(&mut self) {
        self.leave_backlog();
        let removed = &mut self.progress.totals().removed;
        removed.failures += 1;
        removed.resting += u64::from(!self.has_failed);
        self.has_failed = true;
    }

    fn leave_backlog(&self) {
        if !self.has_failed {
            self.progress.scheduler.backlog(Work::Removal, |backlog| backlog.cancel(self.cost));
        }
    }
}

impl Drop for Tracked {
    fn drop(&mut self) {
        self.leave_backlog();
        let mut totals = self.progress.totals();
        totals.removed.resting -= u64::from(self.has_failed);
        totals.pending_bytes -= self.bytes;
        totals.queued.remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_and_abandoned_files_stay_pending_but_leave_the_backlog() {
        let progress = Arc::new(Progress::default());
        let backlog = || progress.scheduler.backlog(Work::Removal, |backlog| backlog.bytes());
        let [abandoned, mut failed, healthy] = [1, 10, 100].map(|bytes| progress.track(bytes, 2 * bytes, bytes));
        abandoned.abandon();
        (0..2).for_each(|_| failed.fail());
        assert_eq!((backlog(), progress.pending_bytes(), progress.removed().resting), (200, 111, 1));
        drop((failed, healthy));
        assert_eq!((backlog(), progress.pending_bytes(), progress.oldest_ns()), (0, 1, Some(1)));
    }
}
