//! Segments whose local file and bucket copy the next tiering pass should check against each other.

use crate::id::SegmentId;
use antidote::{Mutex, MutexGuard};
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub struct Suspects(Mutex<BTreeSet<SegmentId>>);

impl Suspects {
    pub fn add(&self, segment: &SegmentId) {
        self.lock().insert(segment.clone());
    }

    pub fn pop(&self) -> Option<SegmentId> {
        self.lock().pop_first()
    }

    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<SegmentId>> {
        self.0.lock()
    }
}
