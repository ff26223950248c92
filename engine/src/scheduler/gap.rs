//! Starts pieces of background I/O in a gap: the idle window from the end of a commit until its producers append again.

use antidote::{Mutex, MutexGuard};
use futures_channel::oneshot;
use futures_util::future::{Either, select};
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use strandline_disk::{Disk, transfer};

/// Gaps that are further apart than this are not waited for.
pub(super) const WAIT_NS_MAX: u64 = 1_000_000;

/// Commits without gaps mean that appends have queued up. If that lasts longer than this, it is the normal load.
pub(super) const CONGESTION_NS_MAX: u64 = 4_000_000;

/// The time from which a piece may start, and how to wake it.
type Waiter = (u64, oneshot::Sender<()>);

/// Each wait has a timer too, so a stale value in an atomic only makes a piece miss a gap.
#[derive(Debug, Default)]
pub struct Gaps {
    last_ns: AtomicU64,
    /// No waiter may start before this.
    earliest_ns: AtomicU64,
    waiters: Mutex<Vec<Waiter>>,
}

impl Gaps {
    /// Records the start of a gap. Returns whether a piece waited for it.
    #[inline]
    pub fn begin(&self, now_ns: u64) -> bool {
        self.last_ns.store(now_ns, Relaxed);
        now_ns >= self.earliest_ns.load(Relaxed) && self.wake(now_ns)
    }

    fn wake(&self, now_ns: u64) -> bool {
        // A shard must not wait for a background thread that was preempted with the lock.
        let Ok(mut waiters) = self.waiters.try_lock() else { return false };
        let ready = Vec::from_iter(waiters.extract_if(.., |(from_ns, _)| *from_ns <= now_ns));
        self.earliest_ns.store(waiters.iter().map(|(from_ns, _)| *from_ns).min().unwrap_or(u64::MAX), Relaxed);
        drop(waiters);
        ready.into_iter().filter_map(|(_, waiter)| waiter.send(()).ok()).count() > 0
    }

    /// Whether a gap is likely soon enough to wait for it.
    pub(super) fn is_expected(&self, now_ns: u64, is_committing: bool) -> bool {
        now_ns < self.last_ns.load(Relaxed) + if is_committing { CONGESTION_NS_MAX } else { WAIT_NS_MAX }
    }

    /// Waits for the first gap in `time`, or for its end. Returns whether there was one.
    pub(super) async fn first_in(&self, disk: &impl Disk, time: Range<u64>) -> bool {
        let (waiter, gap) = oneshot::channel();
        self.waiters().push((time.start, waiter));
        self.earliest_ns.fetch_min(time.start, Relaxed);
        let longest = Duration::from_nanos(time.end.saturating_sub(disk.now().boot_ns));
        matches!(select(gap, pin!(transfer::sleep(disk, longest))).await, Either::Left(_))
    }

    fn waiters(&self) -> MutexGuard<'_, Vec<Waiter>> {
        self.waiters.lock()
    }
}
