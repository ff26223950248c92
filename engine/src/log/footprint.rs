//! With many logs, a woken tailing reader spends most of its time on cache misses. Each one therefore prefetches for a
//! reader that was woken after it, and that probably runs on the same thread.

use std::ptr::without_provenance;
use strandline_disk::prefetch::{prefetch_bytes, prefetch_for_write};

const TASK_BYTES: usize = 384;
const LOG_BYTES: usize = 256;

/// The addresses that a tailing reader's next read probably touches. They are never dereferenced, so they may be stale.
#[derive(Clone, Copy, Debug, Default)]
pub struct Footprint {
    pub task: usize,
    pub log: usize,
    pub page: usize,
    pub batch: usize,
}

impl Footprint {
    #[inline]
    pub fn prefetch(&self) {
        if self.log != 0 {
            prefetch_for_write(without_provenance::<u8>(self.task), TASK_BYTES);
            prefetch_for_write(without_provenance::<u8>(self.log), LOG_BYTES);
            self.prefetch_batch();
        }
    }

    #[inline]
    pub fn prefetch_batch(&self) {
        prefetch_for_write(without_provenance::<u8>(self.page), 64);
        prefetch_bytes(without_provenance(self.batch), 192);
    }
}
