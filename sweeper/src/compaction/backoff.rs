//! Left alone: the logs that compaction does not try just now, as its passes and whoever asks about them know it.

use crate::decide::Respites;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Clones tell the same.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedBackoff(Arc<Mutex<Respites>>);

impl SharedBackoff {
    /// To be let go of before a log is compacted: whoever asks must not wait for that.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Respites> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
