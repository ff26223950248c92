//! Worker health.

/// A snapshot of a worker's status. Times are in Unix ms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health<R, S> {
    /// When the last pass ended, whatever its result.
    pub last_pass_at_ms: Option<u64>,
    /// When the last pass ended that was not skipped and did not panic.
    pub last_done_at_ms: Option<u64>,
    /// When the running pass started, if there is one.
    pub under_way_since_ms: Option<u64>,
    /// The running pass has made no progress for ten intervals and at least five minutes.
    pub is_overdue: bool,
    /// Passes so far.
    pub passes: u64,
    /// The thread is running or about to start for the first time. A dead thread is restarted with backoff.
    pub is_alive: bool,
    /// Whether the last pass panicked.
    pub last_panicked: bool,
    /// Why the last pass was skipped, if it was.
    pub last_skip: Option<S>,
    /// The report of the last completed pass.
    pub last_report: Option<R>,
}

impl<R, S> Health<R, S> {
    /// Whether the worker is alive, is not stuck, and completed its last pass.
    #[must_use]
    pub fn is_well(&self) -> bool {
        self.is_alive && !self.is_overdue && !self.last_panicked && self.last_skip.is_none()
    }
}

impl<R, S> Default for Health<R, S> {
    fn default() -> Health<R, S> {
        Health {
            last_pass_at_ms: None,
            last_done_at_ms: None,
            is_overdue: false,
            under_way_since_ms: None,
            passes: 0,
            is_alive: false,
            last_panicked: false,
            last_skip: None,
            last_report: None,
        }
    }
}
