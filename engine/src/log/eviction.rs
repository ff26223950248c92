//! Up to which offset a log's local files were evicted in favour of the bucket's copy, and how far eviction may go.

use crate::id::Offset;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

#[derive(Debug)]
pub struct Eviction {
    evicted_end: AtomicU64,
    held_from: AtomicU64,
}

impl Default for Eviction {
    fn default() -> Eviction {
        Eviction { evicted_end: 0.into(), held_from: u64::MAX.into() }
    }
}

impl Eviction {
    /// Records from here on are local.
    pub fn evicted_end(&self) -> Offset {
        Offset(self.evicted_end.load(Relaxed))
    }

    /// Records from here on stay local, unless the disk is so full that appends are rejected.
    pub fn held_from(&self) -> Offset {
        Offset(self.held_from.load(Relaxed))
    }

    /// Protects records from `offset` on against eviction, or extends that hold backwards. It lasts until the store
    /// closes.
    pub fn hold_from(&self, offset: Offset) {
        self.held_from.fetch_min(offset.0, Relaxed);
    }

    /// Allows eviction below `offset` again, if there is a hold.
    pub fn release_below(&self, offset: Offset) {
        self.held_from.fetch_max(offset.0, Relaxed);
    }

    pub(crate) fn note_evicted(&self, end: Offset) {
        self.evicted_end.fetch_max(end.0, Relaxed);
    }

    pub(super) fn truncate(&self, end: Offset) {
        self.evicted_end.fetch_min(end.0, Relaxed);
    }
}
