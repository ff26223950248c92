//! Distinguishes a log from earlier logs of the same name, and from its own history before a truncation.

use crate::id::{Epoch, StoreId, StoreIncarnation};
use std::num::NonZeroU64;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub store: StoreId,
    pub store_incarnation: StoreIncarnation,
    pub incarnation: Option<NonZeroU64>,
    /// The store's count of created and deleted logs, once this one was created or recovered.
    pub log_changes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Lineage {
    origin: OnceLock<Origin>,
    /// The store's current incarnation. It exceeds that of `origin` once the store is reopened in place.
    store_incarnation: AtomicU64,
    epoch: AtomicU64,
    /// Whether it has copied from a leader since it last began an epoch, or since the store was opened.
    pub is_replica: AtomicBool,
}

impl Lineage {
    /// Call it before the log is handed out, and after each recovery.
    pub(crate) fn begin(&self, origin: Origin, epoch: Epoch) {
        self.origin.get_or_init(|| origin);
        self.store_incarnation.store(origin.store_incarnation.0, Ordering::Release);
        self.set_epoch(epoch);
    }

    /// The store incarnations during which callers have held this handle.
    pub(crate) fn store_incarnations(&self) -> std::ops::RangeInclusive<u64> {
        self.origin().map_or(0, |origin| origin.store_incarnation.0)..=self.store_incarnation.load(Ordering::Acquire)
    }

    pub(crate) fn origin(&self) -> Option<Origin> {
        self.origin.get().copied()
    }

    pub(crate) fn incarnation(&self) -> Option<NonZeroU64> {
        self.origin()?.incarnation
    }

    pub(crate) fn epoch(&self) -> Epoch {
        Epoch(self.epoch.load(Ordering::Acquire))
    }

    pub(crate) fn set_epoch(&self, epoch: Epoch) {
        self.epoch.store(epoch.0, Ordering::Release);
    }
}
