//! Decides when kernel workers submit a shard's writes.
//!
//! On ext4, a write updates its file's times. While the file system's journal commits that inode, this blocks the
//! submitting thread, even on io_uring. Durable writes to unwritten extents keep the journal committing.

use std::cell::Cell;
use strandline_disk::Buffer;
use strandline_disk::capabilities::Filesystem;

/// So many writes are offloaded after a conversion. A worker costs CPU time, so the others are not.
const WRITES_PER_CONVERSION: u32 = 32;

#[derive(Default)]
pub(crate) struct WriteOffload {
    writes_left: Cell<u32>,
}

impl WriteOffload {
    /// Notes a durable write to unwritten extents beside other writes.
    pub(crate) fn note_conversion(&self, filesystem: &Filesystem) {
        if filesystem.kind == "ext4" && !filesystem.is_ext4_without_journal() {
            self.writes_left.set(WRITES_PER_CONVERSION);
        }
    }

    pub(crate) fn is_active(&self) -> bool {
        self.writes_left.get() > 0
    }

    /// Marks the buffer of the next write.
    #[inline]
    pub(crate) fn apply(&self, buffer: &mut Buffer) {
        if let Some(left) = self.writes_left.get().checked_sub(1) {
            self.writes_left.set(left);
            buffer.offload();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_disk::capabilities::Journal;

    #[test]
    fn only_ext4_that_may_have_a_journal_offloads() {
        for (kind, journal, expected) in
            [("xfs", None, false), ("ext4", Some(Journal::Absent), false), ("ext4", None, true)]
        {
            let offload = WriteOffload::default();
            offload.note_conversion(&Filesystem { kind: kind.into(), journal, ..Filesystem::default() });
            assert_eq!(offload.is_active(), expected, "{kind}");
        }
    }
}
