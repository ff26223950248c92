//! Reports what is deleted but not yet freed.

use super::Store;
use crate::scheduler::Scheduler;
use crate::scheduler::backlog::Work;
use serde::Serialize;

/// Whether freeing disk space keeps up with appends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReclaimStatus {
    /// Bytes that are still allocated to expired, deleted and evicted files.
    pub pending_bytes: u64,
    /// How long the oldest of them has waited, at most since the store was opened.
    pub pending_age_ms: u64,
    /// Bytes of segments that a retention pass has found due and not yet expired.
    pub due_bytes: u64,
    /// The bytes per second to which appends are limited, while background work cannot keep up.
    pub append_limit: Option<u64>,
    /// For how long in all that limit has kept appends waiting.
    pub append_delay_ms: u64,
}

impl Store {
    /// What is deleted but not yet freed, and whether appends are slowed for it.
    #[must_use]
    pub fn reclaim_status(&self) -> ReclaimStatus {
        let progress = &self.common().services.progress;
        let now_ns = self.now().boot_ns;
        ReclaimStatus {
            pending_bytes: progress.pending_bytes(),
            pending_age_ms: progress.oldest_ns().map_or(0, |queued_ns| now_ns.saturating_sub(queued_ns) / 1_000_000),
            due_bytes: self.scheduler().backlog(Work::Expiry, |backlog| backlog.bytes()),
            append_limit: self.scheduler().append_limit(now_ns),
            append_delay_ms: self.scheduler().append_delay().as_millis() as u64,
        }
    }

    /// For a sweeper to report its backlogs.
    #[must_use]
    pub fn scheduler(&self) -> &Scheduler {
        &self.reopen_state.scheduler
    }
}
