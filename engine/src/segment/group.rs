//! Adjacent sealed segments that compaction merges into one. The result is discarded if any of them changes meanwhile.

use super::scrub::Target;
use crate::id::{Epoch, Offset, SegmentId};

/// The most segments in a group, so that the swap fits one manifest frame.
pub(crate) const INPUTS_MAX: usize = 64;

/// The part of a log on which compaction bases its decisions. They stay valid while that part cannot be truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Basis {
    pub epoch: Epoch,
    /// Its end. A pin below it may precede a truncation, which would drop the records that superseded older ones.
    pub to: Offset,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Oldest first; at least one.
    pub inputs: Vec<Target>,
    /// Their logical bytes.
    pub bytes: u64,
    pub basis: Basis,
    /// When the first input was opened.
    pub opened_at_ms: u64,
    /// When the last input was sealed.
    pub sealed_at_ms: u64,
    /// The store's count of failed flushes. If it has risen since, the output may be incomplete.
    pub failures: u64,
}

impl Group {
    /// The segment that remains.
    #[must_use]
    pub fn first(&self) -> Option<&SegmentId> {
        self.inputs.first().map(|input| &input.segment)
    }
}
