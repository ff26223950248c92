//! What the manifest records of a log, apart from its segments.

use crate::id::{Cleaned, Cut, Epoch, Offset};

/// Each setter is called once the matching manifest edit is durable.
#[derive(Default)]
pub(crate) struct Meta {
    start: Offset,
    epoch: Epoch,
    fence: Option<Offset>,
    cleaned: Option<Box<Cleaned>>,
    truncated_since_cleaned: Option<Offset>,
    deleted: bool,
    /// Set while its deletion is being committed. Its backlog is not written back meanwhile.
    pub is_being_deleted: bool,
    /// The high watermark as last sent to the manifest.
    pub saved_watermark: Option<Offset>,
    /// The highest leader epoch among the pending operations. Stale once they have finished.
    pub claimed_epoch: u64,
}

impl Meta {
    pub(crate) fn new(start: Offset, epoch: Epoch, fence: Option<Offset>, cleaned: Option<Cleaned>) -> Meta {
        Meta { start, epoch, fence, cleaned: cleaned.map(Box::new), ..Meta::default() }
    }

    /// The first readable offset.
    pub(crate) fn start(&self) -> Offset {
        self.start
    }

    /// Incremented by each truncation.
    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// If set, the log accepts only replicated batches, up to this offset.
    pub(crate) fn fence(&self) -> Option<Offset> {
        self.fence
    }

    /// Compaction progress.
    pub(crate) fn cleaned(&self) -> Option<Cleaned> {
        self.cleaned.as_deref().copied()
    }

    /// The lowest truncation point since compaction progress was last recorded.
    pub(crate) fn truncated_since_cleaned(&self) -> Option<Offset> {
        self.truncated_since_cleaned
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.deleted
    }

    pub(super) fn set_fence(&mut self, until: Option<Offset>) {
        self.fence = until;
    }

    pub(crate) fn set_cleaned(&mut self, cleaned: Cleaned) {
        self.cleaned = Some(Box::new(cleaned));
        self.truncated_since_cleaned = None;
    }

    /// Notes that the log may now have offset gaps.
    pub(crate) fn allow_gaps(&mut self) {
        self.cleaned.get_or_insert_default();
    }

    pub(super) fn trim(&mut self, start: Offset) {
        self.start = self.start.max(start);
    }

    pub(super) fn truncate(&mut self, Cut { end, epoch }: Cut) {
        self.epoch = epoch;
        self.saved_watermark = None;
        if let Some(cleaned) = &mut self.cleaned {
            **cleaned = cleaned.below(end);
        }
        self.truncated_since_cleaned = Some(self.truncated_since_cleaned.map_or(end, |cut| cut.min(end)));
    }

    pub(crate) fn reset_start(&mut self, start: Offset) {
        self.start = start;
    }

    pub(super) fn delete(&mut self) {
        self.deleted = true;
    }
}
