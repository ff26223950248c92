//! Operator confirmations that override the orphan circuit breaker.

use crate::passes::decide::Candidate;
use antidote::Mutex;
use std::sync::Arc;

/// Confirmations waiting for the next pass. Clones share the same queue.
#[derive(Clone, Debug, Default)]
pub struct Confirmed(Arc<Mutex<Vec<Candidate>>>);

impl Confirmed {
    /// Confirms directories from a report as orphans, for as long as they are unchanged. All other checks still apply.
    pub fn add<'a>(&self, seen: impl IntoIterator<Item = &'a Candidate>) {
        self.0.lock().extend(seen.into_iter().cloned());
    }

    pub(crate) fn take(&self) -> Vec<Candidate> {
        std::mem::take(&mut self.0.lock())
    }
}
