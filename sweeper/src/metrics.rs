//! Counters that the workers accumulate from their start. [`series`](crate::series) exports them.

pub use crate::compaction::report::CompactCounts;
pub use crate::orphans::report::OrphanCounts;
pub use crate::retention::report::RetentionCounts;
pub use crate::runtime::metrics::{BUCKETS_MS, Histogram, Metrics};
pub use crate::scrub::ScrubCounts;
