//! Which log this is among all of its name, and which of its histories.

use crate::id::{Epoch, Life, StoreId};
use std::num::NonZeroU64;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[derive(Clone, Copy, Debug)]
pub struct Origin {
    pub store: StoreId,
    pub life: Life,
    pub incarnation: Option<NonZeroU64>,
}

#[derive(Debug, Default)]
pub struct Lineage {
    origin: OnceLock<Origin>,
    epoch: AtomicU64,
    /// Whether it has copied from a leader since it last began an epoch, or since the store was opened.
    pub is_replica: AtomicBool,
}

impl Lineage {
    /// Call it once, before the log is handed out.
    pub fn begin(&self, origin: Origin, epoch: Epoch) {
        self.origin.get_or_init(|| origin);
        self.set_epoch(epoch);
    }

    pub fn origin(&self) -> Option<Origin> {
        self.origin.get().copied()
    }

    pub fn incarnation(&self) -> Option<NonZeroU64> {
        self.origin()?.incarnation
    }

    pub fn epoch(&self) -> Epoch {
        Epoch(self.epoch.load(Ordering::Acquire))
    }

    pub fn set_epoch(&self, epoch: Epoch) {
        self.epoch.store(epoch.0, Ordering::Release);
    }
}
