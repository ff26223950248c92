//! A cancellable wait for a slow result.

use crate::pending::{Pending, Unanswered};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Waits for the result, or returns `None` once `keep_going` returns false.
pub(super) fn wait_while<T: Unanswered + Send + 'static>(
    pending: Pending<T>,
    keep_going: impl Fn() -> bool,
) -> Option<T> {
    let (sender, receiver) = mpsc::channel();
    pending.on_ready(move |result| drop(sender.send(result)));
    loop {
        match receiver.recv_timeout(CANCEL_CHECK_INTERVAL) {
            Ok(result) => return Some(result),
            // The sender was dropped.
            Err(RecvTimeoutError::Disconnected) => return Some(T::unanswered()),
            Err(RecvTimeoutError::Timeout) if !keep_going() => return None,
            Err(RecvTimeoutError::Timeout) => {}
        }
    }
}
