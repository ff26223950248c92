//! The compaction filter's interface and results.

use crate::format::batch::BatchHeader;
use crate::format::record::StoredRecord;
use crate::id::{Offset, SegmentId};
use antidote::Mutex;
use std::sync::Arc;

/// A compaction filter. It sees batches in offset order, excluding durable markers, and decides which records to keep.
///
/// Segments may be scanned twice: once to check whether anything is removed, and again to write the result. Decisions
/// must not depend on an earlier scan.
pub trait CompactionFilter: Send + 'static {
    /// Called at the start of each scan.
    fn restart(&mut self) {}

    /// A prefetch hint for a record of the next batch, unless that batch is opaque. Not called for every record.
    fn expect(&mut self, _record: &StoredRecord<'_>) {}

    /// Called before each batch. An `opaque` batch (foreign or malformed) is kept whole, without calls to `keeps`.
    fn begin(&mut self, batch: &BatchHeader, opaque: bool);

    /// Whether to keep this record.
    fn keeps(&mut self, record: &StoredRecord<'_>) -> bool;

    /// Called after a batch that keeps a tombstone. Returns its new [`BatchHeader::tombstone_horizon_ms`].
    fn horizon_ms(&mut self, batch: &BatchHeader) -> u64 {
        batch.tombstone_horizon_ms
    }

    /// Whether the filter is at capacity. If so, a read-only scan stops after the current batch.
    fn is_full(&self) -> bool {
        false
    }
}

/// A filter shared between its owner and the store.
pub type SharedFilter = Arc<Mutex<dyn CompactionFilter>>;

/// Statistics of a compaction scan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FilterCounts {
    /// Bytes that were read.
    pub bytes: u64,
    /// Batches scanned.
    pub batches: u64,
    /// Opaque batches, which were kept whole.
    pub opaque: u64,
    /// Records scanned.
    pub records: u64,
    /// Records that the filter dropped.
    pub records_gone: u64,
    /// The offset at which the scan stopped early because the filter was full.
    pub ended_at: Option<Offset>,
}

/// When to rewrite segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// Only if a record is dropped or a tombstone horizon is set.
    IfSomethingGoes,
    /// Merge them even if every record is kept.
    Always,
}

/// The outcome of a segment rewrite.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rewritten {
    /// Nothing needed removing, so the segments are unchanged.
    Unchanged(FilterCounts),
    /// The segments were replaced by one file.
    Done {
        /// The scan statistics.
        sifted: FilterCounts,
        /// The resulting segment, which has the id of the first input.
        segment: SegmentId,
        /// The last input merged. Merging stops early where the clock went backwards between two inputs.
        last: SegmentId,
        /// The logical bytes of the inputs.
        bytes_before: u64,
        /// The logical bytes of the result.
        bytes_after: u64,
    },
    /// Abandoned because the segments were deleted, truncated, pinned or otherwise changed meanwhile.
    Changed,
    /// Cancelled by the caller.
    Stopped,
}
