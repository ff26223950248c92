//! A lock-free stack through which other threads return arena allocations to the pool's thread.
//!
//! Its links are in a side table with one entry per block, so a push never allocates, blocks or touches the arena. With
//! a slot-based queue, a reader preempted between claiming and filling its slot would stall the pool's thread, which
//! serves the appends.
//!
//! For example, pushing blocks 3 and 8 gives `links[3]` = `NOTHING`, `links[8]` = 3 and `last` = 8. The consumer swaps
//! `NOTHING` into `last` and follows the links. It only ever takes the whole stack, so ABA on `last` is harmless.

use crate::buffer::BLOCK;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// A piece of an arena: `BLOCK << class` bytes from `start` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Piece {
    pub(crate) start: usize,
    pub(crate) class: usize,
}

impl Piece {
    pub(crate) fn bytes(self) -> usize {
        BLOCK << self.class
    }

    /// A class is the logarithm of a number of blocks, so it fits into 8 bits, and a block's number into the rest.
    fn to_bits(self) -> u64 {
        ((self.start / BLOCK) as u64) << 8 | self.class as u64
    }

    fn from_bits(bits: u64) -> Option<Piece> {
        (bits != NOTHING).then(|| Piece { start: (bits >> 8) as usize * BLOCK, class: (bits & 0xff) as usize })
    }
}

/// The end of the stack. No piece has so large a class.
const NOTHING: u64 = u64::MAX;

/// Allocations that were returned to an arena but not yet reclaimed.
#[derive(Debug)]
pub(crate) struct Returns {
    last: AtomicU64,
    blocks: usize,
    /// For each piece's first block, the piece pushed before it. Allocated when a buffer is first shared.
    links: OnceLock<Box<[AtomicU64]>>,
}

impl Returns {
    /// Creates an empty stack for an arena of `bytes` bytes.
    pub(crate) fn new(bytes: usize) -> Returns {
        Returns { last: AtomicU64::new(NOTHING), blocks: bytes / BLOCK, links: OnceLock::new() }
    }

    /// Allocates the link table now, so that a later push does not have to.
    pub(crate) fn prepare(&self) -> &[AtomicU64] {
        self.links.get_or_init(|| (0..self.blocks).map(|_| AtomicU64::new(NOTHING)).collect())
    }

    /// Pushes a piece that the caller owned and no longer reads.
    pub(crate) fn push(&self, piece: Piece) {
        let link = &self.prepare()[piece.start / BLOCK];
        let mut last = self.last.load(Ordering::Relaxed);
        loop {
            link.store(last, Ordering::Relaxed);
            // Release orders the caller's reads of the piece, and the link, before the consumer's swap. Pushes are
            // read-modify-writes and form a release sequence, so acquiring the last one acquires all of them.
            match self.last.compare_exchange_weak(last, piece.to_bits(), Ordering::Release, Ordering::Relaxed) {
                Ok(_) => return,
                Err(now) => last = now,
            }
        }
    }

    /// Pops all pieces. Only the pool's thread may call this.
    pub(crate) fn take_all(&self, mut take: impl FnMut(Piece)) {
        // The stack is usually empty, and a load is much cheaper than a swap.
        if self.last.load(Ordering::Relaxed) == NOTHING {
            return;
        }
        let links = self.prepare();
        let mut next = Piece::from_bits(self.last.swap(NOTHING, Ordering::Acquire));
        while let Some(piece) = next {
            // Read the link first, since `take` may let the piece be reallocated and pushed again.
            next = Piece::from_bits(links[piece.start / BLOCK].load(Ordering::Relaxed));
            take(piece);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::AtomicBool;
    use std::time::{Duration, Instant};

    fn taken(returns: &Returns) -> Vec<usize> {
        let mut taken = Vec::new();
        returns.take_all(|piece| taken.push(piece.start / BLOCK));
        taken
    }

    #[test]
    fn pieces_are_popped_once_in_lifo_order() {
        let returns = Returns::new(16 * BLOCK);
        assert_eq!(taken(&returns), []);
        for block in [3, 8, 0, 15] {
            returns.push(Piece { start: block * BLOCK, class: 0 });
        }
        assert_eq!(taken(&returns), [15, 0, 8, 3]);
        assert_eq!(taken(&returns), []);
    }

    #[test]
    fn a_piece_round_trips_through_its_bits() {
        for piece in
            [Piece { start: 0, class: 0 }, Piece { start: BLOCK, class: 22 }, Piece { start: 1 << 40, class: 7 }]
        {
            assert_eq!(Piece::from_bits(piece.to_bits()), Some(piece));
        }
        assert_eq!(Piece::from_bits(NOTHING), None);
    }

    #[test]
    fn a_piece_may_be_given_back_while_the_others_are_being_taken() {
        let returns = Returns::new(4 * BLOCK);
        for block in 0..3 {
            returns.push(Piece { start: block * BLOCK, class: 0 });
        }
        let mut seen = Vec::new();
        returns.take_all(|piece| {
            seen.push(piece.start / BLOCK);
            returns.push(piece);
        });
        assert_eq!((seen, taken(&returns)), (vec![2, 1, 0], vec![0, 1, 2]));
    }

    /// Stops the producers on drop, so that a panic in the consumer does not hang the test.
    struct End<'a>(&'a AtomicBool);

    impl Drop for End<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[test]
    fn concurrent_pushes_are_neither_lost_nor_duplicated() {
        const THREADS: usize = 4;
        const PIECES: usize = 8;
        const ROUNDS: usize = 2_000;
        let returns = Returns::new(THREADS * PIECES * BLOCK);
        // Whether the producer owns the piece. Like a real buffer handover, the flag orders earlier accesses.
        let held: Vec<AtomicBool> = (0..THREADS * PIECES).map(|_| AtomicBool::new(true)).collect();
        let over = AtomicBool::new(false);
        let push = &|thread: usize| {
            for block in (0..ROUNDS).flat_map(|_| thread * PIECES..(thread + 1) * PIECES) {
                while !held[block].swap(false, Ordering::Acquire) {
                    if over.load(Ordering::Relaxed) {
                        return;
                    }
                    std::thread::yield_now();
                }
                returns.push(Piece { start: block * BLOCK, class: 0 });
            }
        };
        let mut all = 0;
        std::thread::scope(|scope| {
            let _end = End(&over);
            (0..THREADS).for_each(|thread| drop(scope.spawn(move || push(thread))));
            let started = Instant::now();
            while all < THREADS * PIECES * ROUNDS && started.elapsed() < Duration::from_secs(60) {
                returns.take_all(|piece| {
                    all += 1;
                    assert!(!held[piece.start / BLOCK].swap(true, Ordering::Release), "taken twice");
                });
                std::thread::yield_now();
            }
        });
        assert_eq!((all, taken(&returns)), (THREADS * PIECES * ROUNDS, Vec::new()));
    }
}
