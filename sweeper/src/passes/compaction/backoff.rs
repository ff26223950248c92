//! Compaction backoff state, shared between the worker and `explain`.

use crate::passes::decide::LogBackoffs;
use antidote::{Mutex, MutexGuard};
use std::sync::Arc;

#[derive(Clone, Debug, Default)]
pub(crate) struct SharedBackoff(Arc<Mutex<LogBackoffs>>);

impl SharedBackoff {
    /// Release the guard before compacting, or `explain` blocks.
    pub(crate) fn lock(&self) -> MutexGuard<'_, LogBackoffs> {
        self.0.lock()
    }
}
