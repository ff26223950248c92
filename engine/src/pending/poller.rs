//! Lets one blocked caller at a time poll for its result. Sleeping and being woken can take as long as a commit.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// After this many polls in a row that ran out of time, only every 32nd wait polls.
const MISSES_MAX: u32 = 6;

/// Its state is only a heuristic, so it orders no memory.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct Poller {
    limit_ns: AtomicU64,
    is_taken: AtomicBool,
    misses: AtomicU32,
    /// How many more waits skip polling and sleep at once.
    skips: AtomicU32,
}

impl Poller {
    /// Polling is off until this is called.
    pub(crate) fn set_limit(&self, limit: Duration) {
        self.limit_ns.store(limit.as_nanos() as u64, Relaxed);
    }

    /// Polls until `is_ready`, for at most the limit. It backs off if results take longer, or if other threads need the
    /// core: one that gets it keeps it for a whole time slice.
    pub(crate) fn poll(&self, mut is_ready: impl FnMut() -> bool) {
        let limit = Duration::from_nanos(self.limit_ns.load(Relaxed));
        if limit.is_zero() || self.is_taken.swap(true, Relaxed) {
            return;
        }
        if let Some(skips) = self.skips.load(Relaxed).checked_sub(1) {
            self.skips.store(skips, Relaxed);
        } else {
            let started = Instant::now();
            let is_in_time = loop {
                std::thread::yield_now();
                let is_in_time = started.elapsed() < limit;
                if !is_in_time || is_ready() {
                    break is_in_time;
                }
            };
            let misses = self.misses.load(Relaxed);
            let misses = if is_in_time { misses.saturating_sub(1) } else { MISSES_MAX.min(misses + 1) };
            self.misses.store(misses, Relaxed);
            self.skips.store(if is_in_time { 0 } else { (1 << misses) / 2 - 1 }, Relaxed);
        }
        self.is_taken.store(false, Relaxed);
    }
}
