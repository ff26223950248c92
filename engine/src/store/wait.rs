//! A cancellable wait for a slow result.

use crate::pending::{Pending, block_until};
use std::time::{Duration, Instant};

const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Waits for the result, or returns `None` once `keep_going` returns false.
pub(super) fn wait_while<T>(mut pending: Pending<T>, keep_going: impl Fn() -> bool) -> Option<T> {
    loop {
        let result = block_until(&mut pending, Some(Instant::now() + CANCEL_CHECK_INTERVAL));
        if result.is_some() || !keep_going() {
            return result;
        }
    }
}
