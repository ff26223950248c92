//! The error for a full backlog. [`AppendError`] cannot grow, so it is a kind of [`AppendError::Host`].

use super::AppendError;
use crate::id::LogId;

const PREFIX: &str = "the backlog is full: ";

pub(super) fn context_of(reason: &str) -> &'static str {
    if reason.starts_with(PREFIX) { "" } else { "the application refused to register the next segment: " }
}

impl AppendError {
    pub(crate) fn backlog_full(log: LogId, bytes: u64, limit: u64) -> AppendError {
        let reason = format!(
            "{PREFIX}it has {bytes} bytes, and backlog.max_bytes is {limit}; retry once records were consumed or trimmed"
        );
        AppendError::Host { log, reason }
    }

    /// Whether the disk is full, so that the append can succeed once space is freed.
    #[doc(hidden)]
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        match self {
            AppendError::DiskFull { .. } | AppendError::DiskAlmostFull { .. } => true,
            AppendError::Latched { latch, .. } => latch.source.is_full(),
            _ => false,
        }
    }

    /// Whether the log has reached the policy field `backlog.max_bytes`. Nothing was stored, and the append can be retried.
    #[must_use]
    pub fn is_backlog_full(&self) -> bool {
        matches!(self, AppendError::Host { reason, .. } if reason.starts_with(PREFIX))
    }
}
