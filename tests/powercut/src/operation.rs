//! The operations that power cuts should interrupt, and when they ran.

use serde::{Deserialize, Serialize};

/// An operation other than an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Operation {
    /// A log rolls to a new segment.
    Roll,
    /// A segment is sealed on request.
    Seal,
    /// Records are removed from the start of a log.
    Trim,
    /// Records are removed from the end of a log.
    Truncate,
    /// A segment or a log is deleted.
    Release,
    /// A deleted segment's file is reused.
    Recycle,
    /// The manifest writes a snapshot and switches regions.
    Snapshot,
    /// Compacted segments replace the originals.
    Compact,
    /// A journal's tail advances, after write-back.
    Checkpoint,
    /// A tiering pass uploads, evicts or deletes segments.
    Tier,
    /// A corrupt file is rebuilt from the bucket.
    Repair,
}

pub(crate) const OPERATIONS: [Operation; 11] = [
    Operation::Roll,
    Operation::Seal,
    Operation::Trim,
    Operation::Truncate,
    Operation::Release,
    Operation::Recycle,
    Operation::Snapshot,
    Operation::Compact,
    Operation::Checkpoint,
    Operation::Tier,
    Operation::Repair,
];

/// The interval in which an operation ran, in disk events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    pub operation: Operation,
    /// The event count before the request. For a background operation, at the last poll before it was seen.
    pub begun: u64,
    /// The event count when the operation returned or was first seen.
    pub responded: u64,
}

impl Span {
    /// Whether a cut before event `position` falls strictly within the interval.
    pub(crate) fn is_cut_at(&self, position: u64) -> bool {
        self.begun < position && position < self.responded
    }

    /// Whether any cut can fall within the interval.
    pub(crate) fn can_be_cut(&self) -> bool {
        self.begun + 1 < self.responded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cut_interrupts_an_operation_only_strictly_within_its_span() {
        let span = Span { operation: Operation::Trim, begun: 4, responded: 6 };
        assert!(span.can_be_cut() && span.is_cut_at(5));
        assert!(!span.is_cut_at(4) && !span.is_cut_at(6));
        assert!(!Span { responded: 5, ..span }.can_be_cut());
    }
}
