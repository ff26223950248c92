//! Sends messages to the parent from any thread, one per line. A message that was sent survives a kill.

use super::protocol::{Counted, Message};
use crate::server::lock;
use std::io::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};
use strandline::OperationError;
use strandline_tests::tiers::promise::{Broken, Promise};

#[derive(Debug, Default)]
pub(crate) struct Reporter {
    line: Mutex<Vec<u8>>,
    /// The number of policy changes.
    pub policies: AtomicU64,
    /// The number of topics created.
    pub topics: AtomicU64,
    /// The number of batches that readers checked.
    pub read: AtomicU64,
}

/// Wall time in milliseconds.
pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

impl Reporter {
    /// Sends a message, and exits if the parent is gone.
    pub(crate) fn send(&self, message: &Message) {
        let mut line = lock(&self.line);
        line.clear();
        let written = serde_json::to_writer(&mut *line, message).map_err(std::io::Error::from).and_then(|()| {
            line.push(b'\n');
            std::io::stdout().lock().write_all(&line)
        });
        if written.is_err() {
            std::process::exit(3);
        }
        line.shrink_to(64 << 10);
    }

    /// Reports a failed call.
    pub(crate) fn refused(&self, doing: &str, error: impl std::fmt::Display) {
        self.send(&Message::Refused(doing.to_owned(), error.to_string()));
    }

    /// Reports a failed operation, unless its target was concurrently removed.
    pub(crate) fn report_unless_removed<T>(&self, doing: &str, result: Result<T, OperationError>) -> Option<T> {
        match result {
            Ok(result) => Some(result),
            Err(
                OperationError::NoSuchLog { .. }
                | OperationError::NoSuchSegment { .. }
                | OperationError::NotOldest { .. }
                | OperationError::NotSealed { .. }
                | OperationError::OutOfRange { .. },
            ) => None,
            Err(error) => {
                self.refused(doing, error);
                None
            }
        }
    }

    /// Reports a violation.
    pub(crate) fn add_violation(&self, promise: Promise, seen: impl Into<String>) {
        self.send(&Message::Violation(Broken::new(promise, seen)));
    }

    /// The counters kept here.
    pub(crate) fn counted(&self) -> Counted {
        let get = |number: &AtomicU64| number.load(Ordering::Relaxed);
        Counted {
            policies: get(&self.policies),
            topics: get(&self.topics),
            read: get(&self.read),
            ..Counted::default()
        }
    }
}
