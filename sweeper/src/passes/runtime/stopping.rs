//! Cancellation and progress reporting for long passes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A cancellation token with a progress counter. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Stopping(Arc<Flags>);

#[derive(Debug, Default)]
struct Flags {
    stop: AtomicBool,
    progress: AtomicU64,
}

impl Stopping {
    /// Asks the pass to start no further work.
    pub fn stop(&self) {
        self.0.stop.store(true, Ordering::Release);
    }

    /// Whether a stop was requested.
    #[must_use]
    pub fn is_asked(&self) -> bool {
        self.0.stop.load(Ordering::Acquire)
    }

    /// Reports progress, so that a slow pass is not considered stuck.
    pub fn note_progress(&self) {
        self.0.progress.fetch_add(1, Ordering::Relaxed);
    }

    /// The number of progress reports.
    #[must_use]
    pub fn progress(&self) -> u64 {
        self.0.progress.load(Ordering::Relaxed)
    }
}
