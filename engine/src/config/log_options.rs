//! Per-log settings.

use crate::id::Offset;
use std::time::Duration;

/// Per-log overrides of the store's configuration. They are not persisted; pass them again after reopening the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogOptions {
    /// A fixed size for new segments in bytes, rounded up to a power of two. Existing segments keep their size.
    pub segment_bytes: Option<u64>,
    /// The segment roll age, at least 60 s; `Some(None)` disables it. The next sweep replaces it with the value from
    /// the topic's policy or the global values.
    pub segment_max_age: Option<Option<Duration>>,
    /// The first offset of a newly created log, for example to follow a trimmed leader. Ignored if the log exists.
    pub begins_at: Offset,
}
