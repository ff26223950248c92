//! The async runtime of the broker's threads. It needs no io_uring.

use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;

/// A single-threaded runtime that also runs `spawn_local` tasks.
#[derive(Debug)]
pub struct LocalRuntime(Runtime);

impl LocalRuntime {
    /// # Errors
    /// If the process has no file descriptors left.
    pub fn new() -> std::io::Result<LocalRuntime> {
        Builder::new_current_thread().enable_all().build().map(LocalRuntime)
    }

    /// Runs `future` to its end, and then cancels the local tasks that it spawned.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        LocalSet::new().block_on(&self.0, future)
    }
}
