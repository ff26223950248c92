//! The node's monotonic clock. No other module of the node reads the time or sleeps.
//!
//! Wall time, which is stored and can jump, comes from `Store::now`.

use std::time::{Duration, Instant, SystemTime};
use strandline::pending::block_until;

pub(super) fn now() -> Instant {
    Instant::now()
}

pub(super) fn since(earlier: Instant) -> Duration {
    now().saturating_duration_since(earlier)
}

/// The age of a file's timestamp. `None` if that lies in the future.
pub(super) fn age_of(time: SystemTime) -> Option<Duration> {
    time.elapsed().ok()
}

pub(super) fn sleep(time: Duration) {
    std::thread::sleep(time);
}

/// Blocks on a future. Returns `None` if it is not complete in time.
pub(super) fn block_for<F: Future>(future: F, timeout: Duration) -> Option<F::Output> {
    block_until(future, Some(now() + timeout))
}
