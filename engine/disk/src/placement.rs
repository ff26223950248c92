//! Notices when another program moves a file's blocks, so that the next sync makes the move durable too.
//!
//! A defragmenter moves blocks at any time, and a write to a cloned file moves the blocks that it changes. Until the
//! file system commits such a move, a power cut returns the file to its old blocks, which lack all later writes. A
//! [barrier](crate::Operation::Barrier) on another file never commits it. On ext4, neither does the file's own
//! `fdatasync`.
//!
//! So a handle keeps the addresses that its file had when a sync started. Once that sync has succeeded, a write to the
//! same addresses is a *plain overwrite*, which only needs a flush of the drive. Any other write makes the handle forget
//! the addresses, and the next sync maps them again.

use crate::disk::Disk;
use crate::error::DiskError;
use crate::handle::File;
use smallvec::SmallVec;
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;

/// Which metadata a file's own `fdatasync` may leave uncommitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SyncGap {
    /// None that its data needs.
    #[default]
    None,
    /// Blocks that were moved, as on journalled ext4. `fsync` commits them.
    Moves,
    /// Any, as with ext4's `fast_commit`. Only a sync of a directory forces a full commit.
    Extents,
}

#[derive(Clone, Debug)]
struct Extent {
    range: Range<u64>,
    /// The address on the drive minus the position in the file.
    shift: u64,
}

/// The written extents in a range of a file that it shares with no other file, in order.
#[derive(Clone, Debug, Default)]
pub struct Extents {
    list: SmallVec<Extent, 2>,
    /// Whether they cover all of the range that lies within the file.
    pub is_whole: bool,
}

impl Extents {
    /// Adds the next extent, whose first byte is at `address` on the drive.
    pub(crate) fn push(&mut self, range: Range<u64>, address: u64) {
        let shift = address.wrapping_sub(range.start);
        match self.list.last_mut() {
            // File systems split and merge extents without moving them.
            Some(last) if last.range.end == range.start && last.shift == shift => last.range.end = range.end,
            _ => self.list.push(Extent { range, shift }),
        }
    }

    /// Where the first gap from `start` on begins.
    pub(crate) fn covered_from(&self, start: u64) -> u64 {
        self.list.iter().fold(start, |end, extent| if extent.range.start == end { extent.range.end } else { end })
    }

    fn contains(&self, part: &Extent) -> bool {
        let index = self.list.partition_point(|extent| extent.range.end < part.range.end);
        self.list.get(index).is_some_and(|extent| extent.range.start <= part.range.start && extent.shift == part.shift)
    }
}

#[derive(Debug)]
struct Known {
    extents: Extents,
    /// Whether a sync that started after they were mapped has succeeded.
    is_durable: Cell<bool>,
}

/// What the clones of a handle know about their file's blocks.
#[derive(Debug, Default)]
pub(crate) struct Placement {
    known: RefCell<Option<Rc<Known>>>,
    pub(crate) uses_barriers: Cell<bool>,
}

impl Placement {
    /// Whether all completed writes are plain overwrites, or are durable already.
    pub(crate) fn is_durable(&self) -> bool {
        self.known.borrow().as_ref().is_some_and(|known| known.is_durable.get())
    }

    /// Call it before changing the file's length or allocation.
    pub(crate) fn forget(&self) {
        self.known.take();
        self.uses_barriers.set(false);
    }
}

/// What the next sync of `file` has to commit beyond an `fdatasync`.
pub(crate) fn gap<D: Disk>(disk: &D, file: &File) -> SyncGap {
    if file.placement().is_durable() { SyncGap::None } else { disk.sync_gap() }
}

/// Forgets the addresses unless `range` is still at them.
///
/// A write checks before it starts and after it completes. The first check catches a block that was moved away, and that
/// the write itself would move back to the known address.
pub(crate) fn check<D: Disk>(disk: &D, file: &File, range: Range<u64>) {
    let mut slot = file.placement().known.borrow_mut();
    let Some(known) = slot.as_ref().filter(|_| !file.ignores_moves()) else { return };
    let found = disk.written_extents(file, range);
    if !found.is_whole || !found.list.iter().all(|part| known.extents.contains(part)) {
        *slot = None;
    }
}

/// Maps the file, unless its addresses are known or do not matter.
pub(crate) fn map<D: Disk>(disk: &D, file: &File) {
    let placement = file.placement();
    // A buffered write gets its address only later, so it is never known to be a plain overwrite.
    let matters = file.is_direct() && (placement.uses_barriers.get() || disk.sync_gap() != SyncGap::None);
    if matters && placement.known.borrow().is_none() {
        let extents = disk.written_extents(file, 0..u64::MAX);
        // Otherwise many writes would need a sync of their own after the shared one, as every write to a clone does.
        placement.uses_barriers.set(placement.uses_barriers.get() && extents.is_whole);
        placement.known.replace(Some(Rc::new(Known { extents, is_durable: Cell::new(false) })));
    }
}

/// Runs `sync`, which makes all of the file's metadata durable, and remembers the addresses that it has covered.
///
/// # Errors
/// Those of `sync`.
pub async fn synced_by<D: Disk>(
    disk: &D,
    file: &File,
    sync: impl Future<Output = Result<(), DiskError>>,
) -> Result<(), DiskError> {
    let confirmation = Confirmation::begin(disk, file);
    sync.await?;
    confirmation.finish();
    Ok(())
}

/// The addresses that a sync makes durable if it succeeds. Begin it before the sync starts.
pub(crate) struct Confirmation(Option<Rc<Known>>);

impl Confirmation {
    pub(crate) fn begin<D: Disk>(disk: &D, file: &File) -> Confirmation {
        map(disk, file);
        Confirmation(file.placement().known.borrow().clone())
    }

    pub(crate) fn finish(self) {
        if let Some(known) = self.0 {
            known.is_durable.set(true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_is_known_only_at_the_same_address() {
        let mut known = Extents::default();
        for (range, address) in [(0..10, 100), (10..20, 110), (20..30, 500), (40..50, 520)] {
            known.push(range, address);
        }
        let is_known = |range: Range<u64>, address: u64| {
            known.contains(&Extent { shift: address.wrapping_sub(range.start), range })
        };
        assert!(is_known(5..15, 105), "across a split that moved nothing");
        assert!(is_known(20..30, 500) && is_known(49..50, 529));
        assert!(!is_known(5..15, 205), "moved");
        assert!(!is_known(15..25, 115), "its end was elsewhere");
        assert!(!is_known(25..45, 505), "its middle was not written");
        assert!(!is_known(50..60, 530), "past the end");
        assert_eq!([0, 40].map(|start| known.covered_from(start)), [30, 50]);
    }
}
