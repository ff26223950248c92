//! A log's replication state, shared between its shard and callers. Appends and reads never take the lock.

use crate::id::Offset;
use crate::manifest::replica::ReplicaRecord;
use antidote::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

#[derive(Debug, Default)]
#[repr(C)]
pub struct Replica {
    /// The high watermark plus one; 0 without one. It is the first field, since reads prefetch it.
    watermark: AtomicU64,
    epoch: AtomicU64,
    record: Mutex<ReplicaRecord>,
    /// Whether the shard has yet to save the high watermark, and knows that.
    pub is_save_due: AtomicBool,
    /// How many replicas need compaction to keep the tombstones.
    pub tombstone_holds: AtomicU32,
    /// How often a segment was replaced by a rewritten one.
    pub rewrites: AtomicU32,
}

impl Replica {
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    pub fn high_watermark(&self) -> Option<Offset> {
        self.watermark.load(Ordering::Acquire).checked_sub(1).map(Offset)
    }

    pub fn with<T>(&self, access: impl FnOnce(&mut ReplicaRecord) -> T) -> T {
        let mut record = self.record.lock();
        let result = access(&mut record);
        self.epoch.store(record.latest_epoch(), Ordering::Release);
        self.watermark.store(record.high_watermark.map_or(0, |offset| offset.0.saturating_add(1)), Ordering::Release);
        result
    }
}
