//! Whether a log has failed, and whether it can resume without reopening the store.

use crate::error::LogFailure;
use crate::id::{Cut, SegmentId};
use strandline_disk::{DiskError, Position};

#[derive(Default)]
pub(crate) struct Health {
    failure: Option<Box<LogFailure>>,
    resumable: bool,
    retry_at_ns: u64,
    uncleared: Option<Box<Cut>>,
    unreadable: bool,
}

impl Health {
    /// Why the log rejects appends.
    pub(crate) fn failure(&self) -> Option<&LogFailure> {
        self.failure.as_deref()
    }

    pub(crate) fn is_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Whether the log failed in a way that lost nothing, such as ENOSPC.
    pub(crate) fn is_resumable(&self) -> bool {
        self.resumable
    }

    /// A segment that recovery could not read. The log's true end is then unknown.
    pub(crate) fn unreadable(&self) -> Option<&LogFailure> {
        self.failure().filter(|_| self.unreadable)
    }

    /// A durable truncation whose dropped bytes are still in the active segment.
    pub(crate) fn uncleared(&self) -> Option<Cut> {
        self.uncleared.as_deref().copied()
    }

    /// Keeps the first failure. The log can resume only if all its failures were `transient`.
    pub(crate) fn fail(&mut self, failure: LogFailure, transient: bool) {
        self.resumable = transient && (self.resumable || !self.is_failed());
        self.failure.get_or_insert_with(|| Box::new(failure));
    }

    pub(crate) fn fail_unreadable(&mut self, segment: &SegmentId, source: DiskError) {
        self.failure = Some(Box::new(LogFailure { segment: segment.clone(), position: Position(0), source }));
        self.unreadable = true;
    }

    pub(crate) fn set_uncleared(&mut self, cut: Cut) {
        self.uncleared = Some(Box::new(cut));
    }

    /// Makes the current failure last until the store is reopened.
    pub(crate) fn make_permanent(&mut self) {
        self.resumable = false;
    }

    /// Returns whether an attempt to resume may start now. It allows one per `interval_ns`.
    pub(crate) fn take_attempt(&mut self, now_ns: u64, interval_ns: u64) -> bool {
        let due = now_ns >= self.retry_at_ns;
        if due {
            self.retry_at_ns = now_ns.saturating_add(interval_ns);
        }
        due
    }

    /// Lets the next attempt start at once.
    pub(crate) fn reset_attempts(&mut self) {
        self.retry_at_ns = 0;
    }

    pub(super) fn resume(&mut self) {
        (self.failure, self.resumable, self.uncleared) = (None, false, None);
    }
}
