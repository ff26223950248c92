//! One 4 KiB file block of 8 sectors, with its durable contents, its unsynced writes and its page cache state.
//!
//! For example, sector 0 durably holds `A`. Write 7 stores `B` and write 9 stores `C`, without a sync. Then `durable`
//! is A, `current` is C and `versions` is [7: B, 9: C], and a power failure leaves A, B or C. A sync that started
//! between the two writes makes `durable` B and leaves [9: C].

use crate::buffer::BLOCK;
use std::rc::Rc;

/// The atomic write unit of the simulated device, in bytes.
pub const SECTOR: usize = 512;

/// Sectors of a block.
pub(super) const SECTORS: usize = BLOCK / SECTOR;

/// All sectors of a block, as a mask.
pub(super) const ALL: u8 = 0xff;

/// The bytes of one block. `None` reads as zeros.
pub(super) type Content = Option<Rc<[u8]>>;

/// A block's allocation state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Extent {
    /// A hole.
    #[default]
    Unallocated,
    /// Preallocated, reads as zeros.
    Unwritten,
    Written,
}

/// One unsynced change to a block.
#[derive(Clone, Debug)]
struct Version {
    sequence: u64,
    mask: u8,
    content: Content,
    cause: Cause,
}

/// The cause of a version, which decides what makes it durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// An ordinary write.
    Written,
    /// A direct overwrite of a block that was already synced (see `Block::anchored`). A barrier makes it durable.
    Overwritten,
    /// A truncation, which persists exactly when the new length does.
    Truncated,
}

impl Version {
    fn is_truncation(&self) -> bool {
        self.cause == Cause::Truncated
    }

    fn is_covered_by_barrier(&self, through: u64) -> bool {
        self.cause == Cause::Overwritten && self.sequence <= through
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Block {
    durable: Content,
    current: Content,
    /// The page cache's contents if they differ from the device's, which happens only after a failed sync.
    cached: Content,
    versions: Vec<Version>,
    extent: Extent,
    durable_extent: Extent,
    extent_sequence: u64,
    /// The block was written and then made durable by a sync or durable write of its own file, as a barrier requires.
    anchored: bool,
}

impl Block {
    pub(super) fn is_allocated(&self) -> bool {
        self.extent != Extent::Unallocated
    }

    pub(super) fn is_written(&self) -> bool {
        self.extent == Extent::Written
    }

    pub(super) fn is_anchored(&self) -> bool {
        self.anchored
    }

    pub(super) fn has_unsynced(&self) -> bool {
        !self.versions.is_empty() || self.extent != self.durable_extent
    }

    /// Whether an extent change or a truncation is not durable yet.
    pub(super) fn has_pending_extent(&self) -> bool {
        self.extent != self.durable_extent || self.versions.iter().any(Version::is_truncation)
    }

    /// Whether the page cache differs from the device.
    pub(super) fn has_cache(&self) -> bool {
        self.cached.is_some()
    }

    /// Reads from the page cache if `buffered`, otherwise from the device.
    pub(super) fn read(&self, buffered: bool) -> Option<&[u8]> {
        let content = if buffered && self.cached.is_some() { &self.cached } else { &self.current };
        content.as_deref()
    }

    pub(super) fn durable(&self) -> Option<&[u8]> {
        self.durable.as_deref()
    }

    /// Writes `bytes` at offset `within`, limited to the sectors in the mask `only`. The write is not durable yet.
    pub(super) fn write(&mut self, sequence: u64, within: usize, bytes: &[u8], buffered: bool, only: u8) {
        let touched = mask_of(within, bytes.len()) & only;
        if touched == 0 {
            return;
        }
        // Writeback is per page, so dirtying a page also rewrites the bytes that a failed sync dropped from it.
        let whole_page = buffered && self.cached.is_some();
        let content = if touched == ALL && bytes.len() == BLOCK {
            Rc::from(bytes)
        } else {
            let mut page = page_of(self.read(buffered));
            patch(&mut page, within, bytes, touched);
            page
        };
        self.cached = None;
        self.current = Some(content.clone());
        let cause = if self.anchored && !buffered { Cause::Overwritten } else { Cause::Written };
        self.push(sequence, if whole_page { ALL } else { touched }, Some(content), cause);
        if self.extent != Extent::Written {
            (self.extent, self.extent_sequence) = (Extent::Written, sequence);
        }
    }

    /// Turns a hole into an unwritten extent.
    pub(super) fn allocate(&mut self, sequence: u64) {
        if self.extent == Extent::Unallocated {
            (self.extent, self.extent_sequence) = (Extent::Unwritten, sequence);
        }
    }

    /// Truncates the block at offset `within`. At 0, the whole block becomes a hole.
    pub(super) fn truncate(&mut self, sequence: u64, within: usize) {
        if !self.is_allocated() {
            return;
        }
        self.cached = None;
        if within == 0 {
            self.current = None;
            (self.extent, self.extent_sequence) = (Extent::Unallocated, sequence);
            self.anchored = false;
            self.push(sequence, ALL, None, Cause::Truncated);
        } else if self.current.is_some() {
            let mut page = page_of(self.current.as_deref());
            writable(&mut page)[within..].fill(0);
            self.current = Some(page.clone());
            self.push(sequence, mask_of(within, BLOCK - within), Some(page), Cause::Truncated);
        }
    }

    fn push(&mut self, sequence: u64, mask: u8, content: Content, cause: Cause) {
        self.versions.push(Version { sequence, mask, content, cause });
    }

    /// Makes the changes up to and including sequence number `through` durable.
    pub(super) fn persist(&mut self, through: u64) {
        let persisted = self.versions.partition_point(|version| version.sequence <= through);
        let mut last = None;
        for version in self.versions.drain(..persisted) {
            last = Some(version.is_truncation());
            self.durable = overlay(&self.durable, version.mask, &version.content);
        }
        // If the extent changed again after `through`, the last synced version determines its durable state.
        self.durable_extent = match last {
            _ if self.extent_sequence <= through => self.extent,
            Some(false) => Extent::Written,
            Some(true) => Extent::Unallocated,
            None => self.durable_extent,
        };
        if self.durable_extent != Extent::Written {
            self.durable = None;
        }
        self.anchored |= self.durable_extent == Extent::Written && self.extent == Extent::Written;
    }

    /// Applies a barrier, which makes the direct overwrites up to and including `through` durable. Earlier writes to
    /// the same sectors are discarded, as a direct write invalidates them in the page cache.
    pub(super) fn persist_overwrites(&mut self, through: u64) {
        while let Some(overwritten) = self.versions.iter().position(|version| version.is_covered_by_barrier(through)) {
            let Version { sequence, mask, content, .. } = self.versions.remove(overwritten);
            self.durable = overlay(&self.durable, mask, &content);
            self.forget(mask, |version| version.sequence <= sequence);
        }
    }

    /// Completes a durable write by making the current bytes at `within` and the extent durable.
    pub(super) fn persist_write(&mut self, within: usize, length: usize) {
        let mask = mask_of(within, length);
        self.durable = overlay(&self.durable, mask, &self.current);
        self.forget(mask, |_| true);
        self.durable_extent = Extent::Written;
        self.anchored = true;
    }

    /// Models a failed sync, which loses the unsynced bytes. With `buffered`, they stay in the page cache as a clean
    /// page, so no later sync writes them.
    pub(super) fn drop_dirty(&mut self, buffered: bool) {
        let dirty = self
            .versions
            .iter()
            .filter(|version| !version.is_truncation())
            .fold(0, |mask, version| mask | version.mask);
        if dirty == 0 {
            return;
        }
        if buffered && self.cached.is_none() {
            self.cached = Some(page_of(self.current.as_deref()));
        }
        self.current = overlay(&self.current, dirty, &self.durable);
        self.versions.retain(Version::is_truncation);
    }

    /// Evicts the clean page: reads show the device again.
    pub(super) fn evict(&mut self) {
        self.cached = None;
    }

    /// Visits every unsynced sector of every version. Skips truncations, which persist with the file's length.
    pub(super) fn each_unsynced(&self, mut visit: impl FnMut(u64, usize)) {
        for version in self.versions.iter().filter(|version| !version.is_truncation()) {
            for sector in (0..SECTORS).filter(|sector| version.mask >> sector & 1 == 1) {
                visit(version.sequence, sector);
            }
        }
    }

    /// Discards the sectors in `mask` of the write `sequence`.
    pub(super) fn lose(&mut self, sequence: u64, mask: u8) {
        self.forget(mask, |version| version.sequence == sequence && !version.is_truncation());
    }

    /// Discards the truncation `sequence`.
    pub(super) fn lose_truncation(&mut self, sequence: u64) {
        self.forget(ALL, |version| version.sequence == sequence && version.is_truncation());
    }

    fn forget(&mut self, mask: u8, of: impl Fn(&Version) -> bool) {
        for version in self.versions.iter_mut().filter(|version| of(version)) {
            version.mask &= !mask;
        }
        self.versions.retain(|version| version.mask != 0);
    }

    /// Completes a power failure by making the surviving versions durable; the caller evicts the cache. The last one
    /// decides the extent, because the extent conversion and the data persist together or the block reads as zeros.
    pub(super) fn finish_power_failure(&mut self, keep_allocation: bool) {
        let allocated = keep_allocation && self.extent == Extent::Unwritten;
        // Skip truncations within the block, which do not change its extent.
        let extent =
            match self.versions.iter().rev().find(|version| !version.is_truncation() || version.content.is_none()) {
                Some(version) if !version.is_truncation() => Extent::Written,
                Some(version) if version.mask != ALL => self.durable_extent,
                Some(_) if allocated => Extent::Unwritten,
                Some(_) => Extent::Unallocated,
                None if allocated && self.durable_extent == Extent::Unallocated => Extent::Unwritten,
                None => self.durable_extent,
            };
        self.extent = extent;
        self.extent_sequence = 0;
        self.persist(u64::MAX);
        self.current = self.durable.clone();
    }

    /// Corrupts the durable contents and all later versions alike, as media damage does.
    pub(super) fn damage(&mut self, change: impl Fn(&mut [u8])) {
        let alter = |content: &mut Content| {
            let mut page = page_of(content.as_deref());
            change(writable(&mut page));
            *content = Some(page);
        };
        alter(&mut self.durable);
        alter(&mut self.current);
        self.versions.iter_mut().for_each(|version| alter(&mut version.content));
        self.cached = None;
        (self.extent, self.durable_extent) = (Extent::Written, Extent::Written);
    }
}

/// The sectors that `length` bytes at `within` touch.
pub(super) fn mask_of(within: usize, length: usize) -> u8 {
    if length == 0 {
        return 0;
    }
    let (first, last) = (within / SECTOR, (within + length - 1) / SECTOR);
    (ALL >> (SECTORS - 1 - last)) & (ALL << first)
}

/// A uniquely owned copy of the bytes.
fn page_of(bytes: Option<&[u8]>) -> Rc<[u8]> {
    match bytes {
        Some(bytes) => Rc::from(bytes),
        None => Rc::from([0; BLOCK].as_slice()),
    }
}

fn writable(page: &mut Rc<[u8]>) -> &mut [u8] {
    Rc::get_mut(page).expect("a new page has one owner")
}

/// Copies `bytes` to offset `within` of the page, limited to the sectors in `mask`.
fn patch(page: &mut Rc<[u8]>, within: usize, bytes: &[u8], mask: u8) {
    let page = writable(page);
    for sector in (0..SECTORS).filter(|sector| mask >> sector & 1 == 1) {
        let from = (sector * SECTOR).max(within);
        let to = ((sector + 1) * SECTOR).min(within + bytes.len());
        page[from..to].copy_from_slice(&bytes[from - within..to - within]);
    }
}

/// `base` with the sectors of `mask` taken from `over`.
fn overlay(base: &Content, mask: u8, over: &Content) -> Content {
    if mask == ALL {
        return over.clone();
    }
    let mut page = page_of(base.as_deref());
    match over.as_deref() {
        Some(over) => patch(&mut page, 0, over, mask),
        None => patch(&mut page, 0, &[0; BLOCK], mask),
    }
    Some(page)
}
