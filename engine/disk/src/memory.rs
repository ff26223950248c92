//! The mapping behind a pool's arena. It outlives the pool while other threads hold shared buffers.

use crate::returns::Returns;
use memmap2::{Advice, MmapMut, MmapOptions};
use std::ptr::NonNull;

/// An anonymous mapping, and the allocations that other threads have returned to it.
pub(crate) struct Memory {
    start: NonNull<u8>,
    length: usize,
    returns: Returns,
    /// Kept so that the memory outlives every buffer; its bytes are never touched through this field.
    map: MmapMut,
}

// SAFETY: the bytes are accessed only through a `Buffer`, which stays on its pool's thread, or a `SharedBuffer`, which
// only reads. Invariant 3 keeps the two disjoint. The other fields are `Send`.
unsafe impl Send for Memory {}

// SAFETY: as for `Send`: no method of it reads or writes the mapping, and `Returns` is `Sync`.
unsafe impl Sync for Memory {}

impl Memory {
    /// Maps `length` zeroed bytes, with huge pages if available. Forked children do not inherit the mapping.
    pub(crate) fn map(length: usize) -> std::io::Result<Memory> {
        let mut map = MmapOptions::new().len(length).map_anon()?;
        // Advice only: an arena on small pages, or copied into a child that never touches it, works as well.
        let _ = map.advise(Advice::HugePage);
        let _ = map.advise(Advice::DontFork);
        let start = NonNull::new(map.as_mut_ptr()).expect("a mapping is never at address 0");
        Ok(Memory { start, length, returns: Returns::new(length), map })
    }

    pub(crate) fn use_huge_pages(&self, is_wanted: bool) {
        let _ = self.map.advise(if is_wanted { Advice::HugePage } else { Advice::NoHugePage });
    }

    pub(crate) fn start(&self) -> NonNull<u8> {
        self.start
    }

    pub(crate) fn length(&self) -> usize {
        self.length
    }

    pub(crate) fn returns(&self) -> &Returns {
        &self.returns
    }
}
