//! A disk's counters. Any thread may read them, but only the disk's thread writes them.

use std::sync::atomic::{AtomicU64, Ordering};

/// A disk's counters since it was opened.
#[derive(Debug, Default)]
pub struct DiskCounters {
    enters: AtomicU64,
    submitted: AtomicU64,
    completed: AtomicU64,
}

impl DiskCounters {
    /// System calls made by the disk's own thread: `io_uring_enter`, or waits and wakeups on the POSIX backend.
    #[must_use]
    pub fn enters(&self) -> u64 {
        self.enters.load(Ordering::Relaxed)
    }

    /// Operations submitted to the kernel or worker threads, including internal ones (doorbell, cancellation).
    #[must_use]
    pub fn submitted(&self) -> u64 {
        self.submitted.load(Ordering::Relaxed)
    }

    /// Completions handled, including internal ones.
    #[must_use]
    pub fn completed(&self) -> u64 {
        self.completed.load(Ordering::Relaxed)
    }

    pub(crate) fn add_enters(&self, calls: u64) {
        add(&self.enters, calls);
    }

    pub(crate) fn add_submitted(&self, operations: u64) {
        add(&self.submitted, operations);
    }

    pub(crate) fn add_completed(&self, completions: u64) {
        add(&self.completed, completions);
    }
}

/// A plain load and store: there is one writer, so the locked instruction of `fetch_add` would buy nothing.
fn add(counter: &AtomicU64, more: u64) {
    counter.store(counter.load(Ordering::Relaxed).wrapping_add(more), Ordering::Relaxed);
}
