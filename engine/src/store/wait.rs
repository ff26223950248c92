//! A cancellable wait for a slow result.

use crate::pending::{Pending, Unanswered};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

const LOOK: Duration = Duration::from_millis(20);

/// Waits for the result, or returns `None` once `keep_going` returns false.
pub(super) fn wait_while<T: Unanswered + Send + 'static>(pending: Pending<T>, goes_on: impl Fn() -> bool) -> Option<T> {
    let (tell, told) = mpsc::channel();
    pending.on_ready(move |answer| drop(tell.send(answer)));
    loop {
        match told.recv_timeout(LOOK) {
            Ok(answer) => return Some(answer),
            // The sender was dropped.
            Err(RecvTimeoutError::Disconnected) => return Some(T::unanswered()),
            Err(RecvTimeoutError::Timeout) if !goes_on() => return None,
            Err(RecvTimeoutError::Timeout) => {}
        }
    }
}
