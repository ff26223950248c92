//! Counts a shard's writes by where they went.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    Journal,
    Direct,
    WriteBack,
    Spill,
}

#[derive(Debug, Default)]
pub(crate) struct WriteCounters {
    requests: AtomicU64,
    bytes: [AtomicU64; 4],
}

impl WriteCounters {
    /// Counts a completed write. Only the shard's thread may call it.
    #[inline]
    pub(crate) fn note(&self, destination: Destination, bytes: usize) {
        for (counter, more) in [(&self.requests, 1), (&self.bytes[destination as usize], bytes as u64)] {
            counter.store(counter.load(Relaxed) + more, Relaxed);
        }
    }

    /// Counts the request that a durable write to unwritten extents adds. Only the shard's thread may call it.
    pub(crate) fn note_conversion(&self) {
        self.requests.store(self.requests.load(Relaxed) + 1, Relaxed);
    }

    pub(crate) fn bytes(&self, destination: Destination) -> u64 {
        self.bytes[destination as usize].load(Relaxed)
    }

    /// All requests, and their bytes.
    pub(crate) fn total(&self) -> (u64, u64) {
        (self.requests.load(Relaxed), self.bytes.iter().map(|bytes| bytes.load(Relaxed)).sum())
    }
}
