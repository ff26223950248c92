//! Builds a [`Policy`] from durations and sizes.

use super::{Bound, Cleanup, Policy};
use std::time::Duration;

fn millis(time: Duration) -> Bound {
    Bound::Is(time.as_millis().try_into().unwrap_or(u64::MAX))
}

impl Policy {
    /// Sets [`max_age_ms`](Policy::max_age_ms), the retention time.
    #[must_use]
    pub fn with_max_age(self, age: Duration) -> Policy {
        Policy { max_age_ms: millis(age), ..self }
    }

    /// Sets [`max_bytes`](Policy::max_bytes), the retention size of each partition.
    #[must_use]
    pub fn with_max_bytes(self, bytes: u64) -> Policy {
        Policy { max_bytes: Bound::Is(bytes), ..self }
    }

    /// Sets [`segment_max_age_ms`](Policy::segment_max_age_ms), which must be at least a minute.
    #[must_use]
    pub fn with_segment_max_age(self, age: Duration) -> Policy {
        Policy { segment_max_age_ms: millis(age), ..self }
    }

    /// Sets [`cleanup`](Policy::cleanup). With [`Cleanup::Compact`], the retention time and size do not apply.
    #[must_use]
    pub fn with_cleanup(self, cleanup: Cleanup) -> Policy {
        Policy { cleanup: Some(cleanup), ..self }
    }

    /// Sets [`min_compaction_lag_ms`](Policy::min_compaction_lag_ms).
    #[must_use]
    pub fn with_min_compaction_lag(self, lag: Duration) -> Policy {
        Policy { min_compaction_lag_ms: millis(lag), ..self }
    }

    /// Sets [`max_compaction_lag_ms`](Policy::max_compaction_lag_ms).
    #[must_use]
    pub fn with_max_compaction_lag(self, lag: Duration) -> Policy {
        Policy { max_compaction_lag_ms: millis(lag), ..self }
    }

    /// Sets [`delete_retention_ms`](Policy::delete_retention_ms), how long tombstones are kept.
    #[must_use]
    pub fn with_delete_retention(self, time: Duration) -> Policy {
        Policy { delete_retention_ms: millis(time), ..self }
    }

    /// Turns the retention time off, even if the store has a default.
    #[must_use]
    pub fn without_max_age(self) -> Policy {
        Policy { max_age_ms: Bound::Off, ..self }
    }

    /// Turns the retention size off, even if the store has a default.
    #[must_use]
    pub fn without_max_bytes(self) -> Policy {
        Policy { max_bytes: Bound::Off, ..self }
    }

    /// Turns rolls by age off, even if the store has a default.
    #[must_use]
    pub fn without_segment_max_age(self) -> Policy {
        Policy { segment_max_age_ms: Bound::Off, ..self }
    }

    /// Lets compaction take every sealed segment, even if the store has a default lag.
    #[must_use]
    pub fn without_min_compaction_lag(self) -> Policy {
        Policy { min_compaction_lag_ms: Bound::Off, ..self }
    }

    /// Turns compaction by age off, even if the store has a default.
    #[must_use]
    pub fn without_max_compaction_lag(self) -> Policy {
        Policy { max_compaction_lag_ms: Bound::Off, ..self }
    }

    /// Keeps tombstones forever.
    #[must_use]
    pub fn without_delete_retention(self) -> Policy {
        Policy { delete_retention_ms: Bound::Off, ..self }
    }
}
