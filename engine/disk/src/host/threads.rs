//! The process's budget for I/O workers, and the record of the last time that no thread could be started.
//!
//! The budget covers the POSIX backend's threads and the kernel's workers for the rings of shards.

use crate::host_clock::boot_ns;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// With the shards and the background workers, a node with three drives stays within 512 threads.
const WORKERS_DEFAULT: u32 = 384;

/// One for each lane of a ring, and one for its writes.
pub(crate) const RING_WORKERS_MIN: u32 = 4;

static PROCESS: Budget = Budget::new(WORKERS_DEFAULT);
/// In ns since boot, or 0.
static SHORTAGE_NS: AtomicU64 = AtomicU64::new(0);

/// Sets how many I/O workers all stores of this process may run. The default is 384. It also applies to open stores.
///
/// However low it is, each shard on io_uring may use five workers, and each store on the POSIX backend keeps a few.
pub fn set_io_threads_max(threads: u32) {
    PROCESS.max.store(threads, Relaxed);
}

/// Records that the system has refused to start a thread.
pub fn note_thread_shortage() {
    SHORTAGE_NS.store(boot_ns(), Relaxed);
}

/// The time since the system last refused to start a thread.
#[must_use]
pub fn since_thread_shortage() -> Option<Duration> {
    let at_ns = SHORTAGE_NS.load(Relaxed);
    (at_ns > 0).then(|| Duration::from_nanos(boot_ns().saturating_sub(at_ns)))
}

#[derive(Debug)]
pub(crate) struct Budget {
    max: AtomicU32,
    workers: AtomicU32,
    rings: AtomicU32,
}

/// One thread of a pool.
#[derive(Debug)]
pub(crate) struct WorkerPermit(&'static Budget);

/// A ring's claim to an equal share.
#[derive(Debug)]
pub(crate) struct RingShare(&'static Budget);

impl Budget {
    pub(crate) const fn new(max: u32) -> Budget {
        Budget { max: AtomicU32::new(max), workers: AtomicU32::new(0), rings: AtomicU32::new(0) }
    }

    pub(crate) fn of_process() -> &'static Budget {
        &PROCESS
    }

    /// A further thread for a pool that has `own`. Its first is always granted. Then it grows only while twice as many
    /// remain free, so that the pools of a hung drive leave threads for the others.
    pub(crate) fn worker(&'static self, own: u32) -> Option<WorkerPermit> {
        let max = self.max.load(Relaxed);
        let take = |used: u32| (own == 0 || 2 * own < max.saturating_sub(used)).then_some(used + 1);
        self.workers.try_update(Relaxed, Relaxed, take).ok().map(|_| WorkerPermit(self))
    }

    pub(crate) fn ring(&'static self) -> RingShare {
        self.rings.fetch_add(1, Relaxed);
        RingShare(self)
    }
}

impl RingShare {
    /// It changes as other rings open and close.
    pub(crate) fn workers(&self) -> u32 {
        (self.0.max.load(Relaxed) / self.0.rings.load(Relaxed)).max(RING_WORKERS_MIN)
    }
}

impl Drop for WorkerPermit {
    fn drop(&mut self) {
        self.0.workers.fetch_sub(1, Relaxed);
    }
}

impl Drop for RingShare {
    fn drop(&mut self) {
        self.0.rings.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take_all(budget: &'static Budget) -> Vec<WorkerPermit> {
        (0..).map_while(|own| budget.worker(own)).collect()
    }

    #[test]
    fn the_pools_of_a_hung_drive_leave_a_quarter_of_the_workers() {
        static BUDGET: Budget = Budget::new(WORKERS_DEFAULT);
        let hung = [(); 3].map(|()| take_all(&BUDGET));
        assert_eq!(hung.each_ref().map(Vec::len), [128, 86, 57]);
        assert_eq!(take_all(&BUDGET).len(), 38);
        drop(hung);
        assert_eq!(take_all(&BUDGET).len(), 128);
    }

    #[test]
    fn rings_share_the_workers_equally() {
        static BUDGET: Budget = Budget::new(WORKERS_DEFAULT);
        let first = BUDGET.ring();
        let others = [(); 95].map(|()| BUDGET.ring());
        assert_eq!(first.workers(), 4);
        drop(others);
        assert_eq!(first.workers(), WORKERS_DEFAULT);
    }
}
