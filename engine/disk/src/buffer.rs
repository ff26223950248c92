//! Block-aligned I/O buffers, allocated from one arena in powers of two and returned on drop.
//!
//! Invariant 3, cited by the unsafe code: **one owner.** Each arena byte belongs to at most one live [`Buffer`].
//! Sharing turns it into a read-only [`SharedBuffer`], whose bytes are reused only after it is dropped. The mapping
//! outlives all buffers of both kinds.

use crate::memory::Memory;
use crate::returns::Piece;
use crate::shared_buffer::SharedBuffer;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::{Deref, DerefMut, Range};
use std::ptr::NonNull;
use std::rc::Rc;
use std::sync::Arc;

/// The direct I/O alignment in bytes. Direct I/O is not used on devices that need more.
pub const BLOCK: usize = 4096;

/// A buddy allocator over one arena. Clones share it.
#[derive(Clone)]
pub struct Pool(Rc<Inner>);

struct Inner {
    start: NonNull<u8>,
    length: usize,
    largest: usize,
    free: RefCell<Free>,
    /// Bytes held by shared buffers, including dropped ones that are not reclaimed yet.
    lent: Cell<usize>,
    memory: Arc<Memory>,
}

/// Free pieces by size class: `pieces[k]` holds the starts of free pieces of `BLOCK << k` bytes.
struct Free {
    pieces: Vec<BTreeSet<usize>>,
    bytes: usize,
    /// The start of the last allocation, if nothing was freed or allocated since.
    last_taken: Option<usize>,
    /// The last allocation, if it was freed right away. It stays out of `pieces`, since merging it and splitting again
    /// for the next request of its size would yield the same piece.
    unmerged: Option<Piece>,
}

impl Free {
    /// Brings `pieces` up to date before it is used.
    fn merge_deferred(&mut self) {
        self.last_taken = None;
        if let Some(piece) = self.unmerged.take() {
            self.merge(piece.start, piece.class);
        }
    }

    fn merge(&mut self, mut start: usize, mut class: usize) {
        while class + 1 < self.pieces.len() {
            let buddy = start ^ (BLOCK << class);
            if !self.pieces[class].remove(&buddy) {
                break;
            }
            start = start.min(buddy);
            class += 1;
        }
        self.pieces[class].insert(start);
    }
}

impl Pool {
    /// Maps an arena of `length` bytes, rounded down to a power-of-two number of blocks. It uses huge pages if
    /// available and is not inherited across `fork`.
    ///
    /// # Errors
    /// The error from `mmap`.
    pub fn new(length: usize) -> std::io::Result<Pool> {
        let blocks = (length / BLOCK).max(1);
        let class = blocks.ilog2() as usize;
        let length = BLOCK << class;
        let memory = Arc::new(Memory::map(length)?);
        let mut pieces = vec![BTreeSet::new(); class + 1];
        pieces[class].insert(0);
        let free = RefCell::new(Free { pieces, bytes: length, last_taken: None, unmerged: None });
        let (start, lent) = (memory.start(), Cell::new(0));
        Ok(Pool(Rc::new(Inner { start, length, largest: length, free, lent, memory })))
    }

    /// Advises whether memory that is used for the first time from now on should get huge pages.
    pub fn use_huge_pages(&self, is_wanted: bool) {
        self.0.memory.use_huge_pages(is_wanted);
    }

    /// Allocates `length` bytes without zeroing them, or returns `None` if the arena has no space.
    #[must_use]
    pub fn take(&self, length: usize) -> Option<Buffer> {
        self.reclaim_returned();
        let class = class_of(length);
        let mut free = self.0.free.borrow_mut();
        let (from, start) = if let Some(piece) = free.unmerged.take_if(|piece| piece.class == class) {
            (class, piece.start)
        } else {
            free.merge_deferred();
            let from = (class..free.pieces.len()).find(|&class| !free.pieces[class].is_empty())?;
            (from, free.pieces[from].pop_first()?)
        };
        free.last_taken = Some(start);
        Some(self.split_piece(&mut free, from, start, class, length))
    }

    /// Like [`Pool::take`], but from the upper half of the arena only. Use it for long-lived buffers, so that they
    /// cannot starve short-lived allocations of up to half the arena.
    #[must_use]
    pub fn take_upper(&self, length: usize) -> Option<Buffer> {
        self.reclaim_returned();
        let (class, half) = (class_of(length), self.0.length / 2);
        let mut free = self.0.free.borrow_mut();
        free.merge_deferred();
        let all = free.pieces.len() - 1;
        let highest = |from: usize| Some((from, *free.pieces[from].last()?));
        let upper = (class..all).filter_map(highest).find(|(_, start)| *start >= half);
        let (from, start) = match upper {
            Some((from, start)) => {
                free.pieces[from].remove(&start);
                (from, start)
            }
            None if class < all && free.pieces[all].remove(&0) => {
                free.pieces[all - 1].insert(0);
                (all - 1, half)
            }
            None => return None,
        };
        Some(self.split_piece(&mut free, from, start, class, length))
    }

    /// Wraps `range` of memory outside the arena, to write it without copying. Direct I/O needs it block-aligned.
    /// Changing or sharing the buffer panics.
    #[must_use]
    pub fn wrap(&self, memory: Arc<dyn AsRef<[u8]>>, Range { start, end }: Range<usize>) -> Buffer {
        assert!(start <= end && end <= (*memory).as_ref().len(), "the range is outside of the memory");
        let wrapped = Some(Box::new(memory));
        Buffer { pool: self.clone(), start, length: end - start, class: 0, shared: true, is_offloaded: false, wrapped }
    }

    /// Splits a free piece of size class `from`, allocates its first part of size class `class` and frees the rest.
    fn split_piece(&self, free: &mut Free, from: usize, start: usize, class: usize, length: usize) -> Buffer {
        for split in (class..from).rev() {
            free.pieces[split].insert(start + (BLOCK << split));
        }
        free.bytes -= BLOCK << class;
        Buffer {
            pool: self.clone(),
            start,
            length,
            class: class as u32,
            shared: false,
            is_offloaded: false,
            wrapped: None,
        }
    }

    /// The largest possible allocation.
    #[must_use]
    pub fn largest(&self) -> usize {
        self.0.largest
    }

    /// The number of unallocated bytes.
    #[must_use]
    pub fn free_bytes(&self) -> usize {
        self.reclaim_returned();
        self.0.free.borrow().bytes
    }

    /// The total capacity held by [`SharedBuffer`]s.
    #[must_use]
    pub fn lent_bytes(&self) -> usize {
        self.reclaim_returned();
        self.0.lent.get()
    }

    /// Reclaims the memory of dropped shared buffers. Costs one comparison if there are none.
    #[inline]
    fn reclaim_returned(&self) {
        if self.0.lent.get() > 0 {
            self.reclaim_all_returned();
        }
    }

    /// Out of line, to keep the append path fast when no buffer is shared.
    #[cold]
    fn reclaim_all_returned(&self) {
        self.0.memory.returns().take_all(|piece| {
            self.0.lent.set(self.0.lent.get() - piece.bytes());
            self.free_piece(piece.start, piece.class);
        });
    }

    /// Start and length of the arena, for registering it with a ring.
    #[must_use]
    pub fn arena(&self) -> (NonNull<u8>, usize) {
        (self.0.start, self.0.length)
    }

    fn free_piece(&self, start: usize, class: usize) {
        let mut free = self.0.free.borrow_mut();
        free.bytes += BLOCK << class;
        if free.last_taken.take() == Some(start) {
            free.unmerged = Some(Piece { start, class });
        } else {
            free.merge_deferred();
            free.merge(start, class);
        }
    }
}

/// The smallest class whose pieces hold `length` bytes.
fn class_of(length: usize) -> usize {
    length.div_ceil(BLOCK).max(1).next_power_of_two().ilog2() as usize
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pool({} of {} bytes free)", self.free_bytes(), self.0.length)
    }
}

/// A block-aligned buffer from a [`Pool`]. It initially holds stale data, so fill or zero it.
pub struct Buffer {
    pool: Pool,
    start: usize,
    length: usize,
    /// A `u32`, so that the flags fit without growing the struct, which every operation moves.
    class: u32,
    /// Dropping the buffer frees nothing: it wraps other memory, or a [`SharedBuffer`] took over its allocation.
    shared: bool,
    is_offloaded: bool,
    /// The memory that `start` refers to, if that is not the arena. Boxed to keep the buffer small.
    wrapped: Option<Box<Arc<dyn AsRef<[u8]>>>>,
}

impl Buffer {
    /// Converts to a read-only buffer usable on any thread, without copying or allocating. Set the length to the filled
    /// part first, or stale data is exposed.
    #[must_use]
    pub fn share(mut self) -> SharedBuffer {
        assert!(self.wrapped.is_none(), "only the arena can be shared");
        let inner = &self.pool.0;
        let piece = Piece { start: self.start, class: self.class as usize };
        // Allocate the return table on the pool's thread, so that readers never allocate.
        inner.memory.returns().prepare();
        inner.lent.set(inner.lent.get() + piece.bytes());
        let shared = SharedBuffer::new(inner.memory.clone(), piece, self.length);
        self.shared = true;
        shared
    }

    /// Sets the length.
    ///
    /// # Panics
    /// If `length` exceeds [`Buffer::capacity`].
    pub fn set_length(&mut self, length: usize) {
        assert!(length <= self.capacity(), "a buffer of {} bytes cannot hold {length}", self.capacity());
        self.length = length;
    }

    /// Has a kernel worker submit this buffer's I/O, so that page faults and the file system do not block the caller.
    pub fn offload(&mut self) {
        self.is_offloaded = true;
    }

    pub(crate) fn is_offloaded(&self) -> bool {
        self.is_offloaded
    }

    /// The size of the underlying allocation.
    #[must_use]
    pub fn capacity(&self) -> usize {
        BLOCK << self.class
    }

    #[inline]
    fn pointer(&self) -> NonNull<u8> {
        // SAFETY: `start` lies inside the arena, by invariant 3.
        unsafe { self.pool.0.start.add(self.start) }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        if let Some(memory) = &self.wrapped {
            return &(***memory).as_ref()[self.start..][..self.length];
        }
        // SAFETY: invariant 3: only this buffer owns these `length` bytes, and an anonymous mapping is initialised.
        // The kernel writes them only while an operation owns the buffer (invariant 1), when no reference can exist.
        unsafe { std::slice::from_raw_parts(self.pointer().as_ptr(), self.length) }
    }
}

impl DerefMut for Buffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        assert!(self.wrapped.is_none(), "wrapped memory is read-only");
        // SAFETY: as in `deref`; `&mut self` makes the reference the only one.
        unsafe { std::slice::from_raw_parts_mut(self.pointer().as_ptr(), self.length) }
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if !self.shared {
            self.pool.free_piece(self.start, self.class as usize);
        }
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Buffer({} bytes at {})", self.length, self.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn freed_buffers_merge_into_one_allocation() {
        let pool = Pool::new(64 * BLOCK).expect("a small map");
        let buffers: Vec<_> = (0..64).map(|_| pool.take(BLOCK).expect("free space")).collect();
        assert!(pool.take(1).is_none());
        drop(buffers);
        assert_eq!(pool.take(64 * BLOCK).expect("all of it").len(), 64 * BLOCK);
    }

    #[test]
    fn wrapped_memory_is_not_copied_and_takes_nothing_from_the_arena() {
        let pool = Pool::new(4 * BLOCK).expect("a small map");
        let memory = Arc::new(vec![1, 2, 3, 4]);
        let held = pool.take(BLOCK).expect("free space");
        let buffer = pool.wrap(memory.clone(), 1..3);
        assert_eq!(buffer.as_ptr_range(), memory[1..3].as_ptr_range());
        drop(buffer);
        assert_eq!((Arc::strong_count(&memory), pool.free_bytes()), (1, 4 * BLOCK - held.len()));
    }

    #[test]
    fn long_lived_buffers_never_use_the_lower_half() {
        let pool = Pool::new(64 * BLOCK).expect("a small map");
        assert!(pool.take_upper(64 * BLOCK).is_none() && pool.take_upper(33 * BLOCK).is_none());
        let held: Vec<_> = std::iter::from_fn(|| pool.take_upper(3 * BLOCK)).collect();
        assert_eq!(held.len(), 8);
        let lower = pool.take(32 * BLOCK).expect("half of the arena");
        assert!(pool.take_upper(1).is_none() && pool.take(1).is_none());
        drop((held, lower));
        assert_eq!(pool.take(64 * BLOCK).expect("all of it").len(), 64 * BLOCK);
    }

    proptest! {
        #[test]
        fn deferred_merging_changes_no_allocation(
            steps in proptest::collection::vec((0..5u8, 1..6usize, any::<u8>()), 1..200),
        ) {
            let [deferred, eager] = [false, true].map(|is_eager| {
                let (pool, mut held) = (Pool::new(32 * BLOCK).expect("a small map"), Vec::new());
                Vec::from_iter(steps.iter().map(|&(step, blocks, which)| {
                    match step {
                        0 => held.extend(pool.take_upper(blocks * BLOCK)),
                        1 | 2 => held.extend(pool.take(blocks * BLOCK)),
                        3 if !held.is_empty() => drop(held.remove(usize::from(which) % held.len())),
                        _ => drop(held.pop()),
                    }
                    if is_eager {
                        pool.0.free.borrow_mut().merge_deferred();
                    }
                    (held.last().map(|buffer| buffer.start), pool.free_bytes())
                }))
            });
            prop_assert_eq!(deferred, eager);
        }

        #[test]
        fn long_lived_buffers_never_fragment_the_lower_half(
            sizes in proptest::collection::vec((1usize..20_000, any::<u8>(), any::<bool>()), 1..80),
        ) {
            let pool = Pool::new(64 * BLOCK).expect("a small map");
            let (mut long, mut short): (Vec<Buffer>, Vec<Buffer>) = Default::default();
            for (size, which, is_long) in sizes {
                let (held, buffer) =
                    if is_long { (&mut long, pool.take_upper(size)) } else { (&mut short, pool.take(size)) };
                held.extend(buffer);
                if which % 3 == 0 && !held.is_empty() {
                    held.swap_remove(usize::from(which) % held.len());
                }
            }
            short.clear();
            prop_assert!(pool.take(32 * BLOCK).is_some());
            long.clear();
            prop_assert_eq!(pool.free_bytes(), 64 * BLOCK);
            prop_assert!(pool.take(64 * BLOCK).is_some());
        }

        #[test]
        fn no_two_buffers_share_a_byte(sizes in proptest::collection::vec((1usize..40_000, any::<bool>()), 1..60)) {
            let pool = Pool::new(64 * BLOCK).expect("a small map");
            let mut held: Vec<(u8, Buffer)> = Vec::new();
            for (fill_byte, (size, drop_one)) in sizes.into_iter().enumerate() {
                if drop_one && !held.is_empty() {
                    held.swap_remove(fill_byte % held.len());
                }
                if let Some(mut buffer) = pool.take(size) {
                    buffer.fill(fill_byte as u8);
                    held.push((fill_byte as u8, buffer));
                }
            }
            for (fill_byte, buffer) in &held {
                prop_assert!(buffer.iter().all(|byte| byte == fill_byte));
                prop_assert_eq!(buffer.as_ptr() as usize % BLOCK, 0);
            }
            held.clear();
            prop_assert_eq!(pool.free_bytes(), 64 * BLOCK);
        }
    }
}
