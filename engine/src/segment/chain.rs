//! Decides which valid batches continue a segment: each starts at the offset where the previous one ended.
//!
//! Truncated batches neither continue it nor prove anything. After a cut at offset 120 in epoch 3, a batch of epoch 2
//! that starts at 120 or later is void.

use super::scan::Expected;
use crate::format::batch::BatchHeader;
use crate::format::segment::DATA_START;
use crate::id::{Cut, Epoch, Offset, StoreIncarnation};
use strandline_disk::Position;

#[derive(Clone, Copy, Debug)]
pub(super) struct Chain {
    /// No batch may end after it.
    limit: Option<Offset>,
    cut: Option<Cut>,
    /// Where the next batch starts, in the file and in the log.
    pub position: Position,
    pub next: Offset,
    store_incarnation: StoreIncarnation,
    epoch: Epoch,
    pub batches: u64,
    pub durable_to: Offset,
}

impl Chain {
    pub(crate) fn new(expected: &Expected) -> Chain {
        Chain {
            limit: expected.end,
            // A segment that began after the truncation has nothing that was truncated.
            cut: expected.cut.filter(|cut| expected.base <= cut.end),
            position: DATA_START,
            next: expected.base,
            store_incarnation: StoreIncarnation(0),
            epoch: Epoch(0),
            batches: 0,
            durable_to: Offset(0),
        }
    }

    /// Whether it has reached the segment's known end.
    pub(crate) fn is_complete(&self) -> bool {
        self.limit == Some(self.next)
    }

    /// A later offset up to which the segment is known to have been durable.
    pub(crate) fn known_end(&self) -> Option<Offset> {
        self.limit.or(self.cut.map(|cut| cut.end)).filter(|end| *end > self.next)
    }

    /// Whether truncated batches may be left in the file. They are cleared before the new epoch's first write.
    pub(crate) fn may_have_truncated(&self) -> bool {
        self.limit.is_none() && self.cut.is_some_and(|cut| self.epoch < cut.epoch)
    }

    /// Whether a batch may come next or after a corrupt range.
    #[inline]
    pub(crate) fn admits(&self, header: &BatchHeader) -> bool {
        header.first >= self.next
            && self.limit.is_none_or(|end| header.end <= end)
            && !self.cut.is_some_and(|cut| cut.drops(header.first, header.epoch))
            && header.store_incarnation >= self.store_incarnation
            && header.epoch >= self.epoch
    }

    #[inline]
    pub(crate) fn push(&mut self, position: Position, header: &BatchHeader) {
        (self.position, self.next) = (position.plus(header.total_length()), header.end);
        (self.store_incarnation, self.epoch) = (header.store_incarnation, header.epoch);
        self.durable_to = self.durable_to.max(header.durable_to);
        self.batches += u64::from(!header.is_mark());
    }
}
