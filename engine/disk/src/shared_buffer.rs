//! Read-only arena buffers that any thread may hold indefinitely.
//!
//! They occupy arena space until dropped. Use [`crate::Pool::lent_bytes`] to limit how much is handed out.

use crate::memory::Memory;
use crate::returns::Piece;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

/// An immutable [`crate::Buffer`]. Dropping it on any thread frees it without locking. It may outlive its pool.
///
/// Do not read it in a forked child, where its memory is not mapped.
pub struct SharedBuffer {
    memory: Arc<Memory>,
    piece: Piece,
    length: usize,
}

impl SharedBuffer {
    /// Takes over a piece that a buffer owned.
    pub(crate) fn new(memory: Arc<Memory>, piece: Piece, length: usize) -> SharedBuffer {
        debug_assert!(length <= piece.bytes() && piece.start + piece.bytes() <= memory.length());
        SharedBuffer { memory, piece, length }
    }

    /// The arena capacity it occupies, which may exceed its length.
    #[must_use]
    pub fn lent_bytes(&self) -> usize {
        self.piece.bytes()
    }
}

impl Deref for SharedBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: invariant 3: the piece lies inside the mapping, which `self.memory` keeps alive even without the pool
        // and the ring. Its bytes are initialised and are not written until `drop` returns the piece, when no reference
        // remains. The kernel does not write them either: a shared buffer belongs to no operation (invariant 1) and
        // cannot be converted back into a `Buffer`.
        unsafe { std::slice::from_raw_parts(self.memory.start().add(self.piece.start).as_ptr(), self.length) }
    }
}

impl AsRef<[u8]> for SharedBuffer {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for SharedBuffer {
    fn drop(&mut self) {
        // This thread's reads happen before the next owner's writes: `push` releases, and `take_all` acquires.
        self.memory.returns().push(self.piece);
    }
}

impl fmt::Debug for SharedBuffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SharedBuffer({} of {} bytes at {})", self.length, self.piece.bytes(), self.piece.start)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buffer::{BLOCK, Buffer, Pool};
    use proptest::prelude::*;
    use std::sync::mpsc;

    fn filled(pool: &Pool, length: usize, byte: u8) -> Option<Buffer> {
        let mut buffer = pool.take(length)?;
        buffer.fill(byte);
        Some(buffer)
    }

    #[test]
    fn a_shared_buffer_may_go_to_any_thread() {
        fn on_any_thread<T: Send + Sync + 'static>() {}
        on_any_thread::<SharedBuffer>();
    }

    #[test]
    fn a_shared_buffer_occupies_the_pool_until_it_is_dropped() {
        let pool = Pool::new(16 * BLOCK).expect("a small map");
        let shared = filled(&pool, 3 * BLOCK - 1, 7).expect("free space").share();
        assert_eq!((shared.len(), shared.lent_bytes()), (3 * BLOCK - 1, 4 * BLOCK));
        assert!(shared.iter().all(|byte| *byte == 7));
        assert_eq!((pool.lent_bytes(), pool.free_bytes()), (4 * BLOCK, 12 * BLOCK));
        assert!(pool.take(16 * BLOCK).is_none());
        std::thread::spawn(move || drop(shared)).join().expect("no panic");
        assert_eq!(
            pool.take(16 * BLOCK).expect("all of it").len(),
            16 * BLOCK,
            "allocating reclaims the dropped buffer"
        );
        assert_eq!((pool.lent_bytes(), pool.free_bytes()), (0, 16 * BLOCK));
    }

    #[test]
    fn a_shared_buffer_outlives_its_pool() {
        let pool = Pool::new(16 * BLOCK).expect("a small map");
        let [one, two] = [1, 2].map(|byte| filled(&pool, BLOCK, byte).expect("free space").share());
        drop(one);
        drop(pool);
        std::thread::spawn(move || assert_eq!(two[..], [2; BLOCK])).join().expect("no panic");
    }

    #[derive(Clone, Debug)]
    enum Step {
        Take(usize),
        Share(usize),
        Drop(usize),
        DropShared(usize),
        Check,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            3 => (1usize..40_000).prop_map(Step::Take),
            2 => any::<usize>().prop_map(Step::Share),
            1 => any::<usize>().prop_map(Step::Drop),
            2 => any::<usize>().prop_map(Step::DropShared),
            1 => Just(Step::Check),
        ]
    }

    proptest! {
        #[test]
        fn no_byte_of_a_shared_buffer_changes_and_every_piece_comes_back(steps in prop::collection::vec(step(), 1..120)) {
            let pool = Pool::new(64 * BLOCK).expect("a small map");
            let mut owned: Vec<(u8, Buffer)> = Vec::new();
            let mut shared: Vec<(u8, SharedBuffer)> = Vec::new();
            for (fill_byte, step) in steps.into_iter().enumerate() {
                let fill_byte = fill_byte as u8;
                match step {
                    Step::Take(size) => owned.extend(filled(&pool, size, fill_byte).map(|buffer| (fill_byte, buffer))),
                    Step::Share(which) if !owned.is_empty() => {
                        let (fill_byte, buffer) = owned.swap_remove(which % owned.len());
                        shared.push((fill_byte, buffer.share()));
                    }
                    Step::Drop(which) if !owned.is_empty() => drop(owned.swap_remove(which % owned.len())),
                    Step::DropShared(which) if !shared.is_empty() => drop(shared.swap_remove(which % shared.len())),
                    Step::Check => {
                        let lent: usize = shared.iter().map(|(_, buffer)| buffer.lent_bytes()).sum();
                        let held: usize = owned.iter().map(|(_, buffer)| buffer.capacity()).sum();
                        prop_assert_eq!((pool.lent_bytes(), pool.free_bytes()), (lent, 64 * BLOCK - lent - held));
                    }
                    _ => {}
                }
            }
            prop_assert!(owned.iter().all(|(fill_byte, buffer)| buffer.iter().all(|byte| byte == fill_byte)));
            prop_assert!(shared.iter().all(|(fill_byte, buffer)| buffer.iter().all(|byte| byte == fill_byte)));
            owned.clear();
            shared.clear();
            prop_assert_eq!((pool.lent_bytes(), pool.free_bytes()), (0, 64 * BLOCK));
            prop_assert!(pool.take(64 * BLOCK).is_some(), "it is one piece again");
        }
    }

    /// Readers check each buffer twice, with a yield in between, to detect premature reuse.
    #[test]
    fn threads_drop_buffers_while_the_owner_takes_them() {
        const READERS: usize = 3;
        const ROUNDS: usize = 6_000;
        let pool = Pool::new(64 * BLOCK).expect("a small map");
        std::thread::scope(|scope| {
            let readers: Vec<mpsc::Sender<(u8, SharedBuffer)>> = (0..READERS)
                .map(|_| {
                    let (sender, receiver) = mpsc::channel::<(u8, SharedBuffer)>();
                    scope.spawn(move || {
                        for (fill_byte, buffer) in receiver {
                            assert!(buffer.iter().all(|byte| *byte == fill_byte));
                            std::thread::yield_now();
                            assert!(buffer.iter().all(|byte| *byte == fill_byte));
                        }
                    });
                    sender
                })
                .collect();
            let mut kept = Vec::new();
            for round in 0..ROUNDS {
                let (fill_byte, length) = (round as u8, 1 + round * 977 % (4 * BLOCK));
                let Some(buffer) = filled(&pool, length, fill_byte) else {
                    std::thread::yield_now();
                    continue;
                };
                match round % 5 {
                    0 if kept.len() < 8 => kept.push(buffer),
                    0 => kept.clear(),
                    _ => readers[round % READERS].send((fill_byte, buffer.share())).expect("it reads"),
                }
                assert!(pool.lent_bytes() + pool.free_bytes() <= 64 * BLOCK);
            }
        });
        assert_eq!((pool.lent_bytes(), pool.free_bytes()), (0, 64 * BLOCK));
        assert!(pool.take(64 * BLOCK).is_some(), "it is one piece again");
    }
}
