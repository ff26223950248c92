//! Counters that the workers accumulate from their start. [`series`](crate::series) exports them.

pub use crate::passes::compaction::report::CompactCounts;
pub use crate::passes::orphans::report::OrphanCounts;
pub use crate::passes::retention::report::RetentionCounts;
pub use crate::passes::runtime::metrics::{BUCKETS_MS, Histogram, Metrics};
pub use crate::passes::scrub::ScrubCounts;
