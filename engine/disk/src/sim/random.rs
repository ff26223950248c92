//! The source of every random choice in the simulation. Pinned regression seeds depend on its exact output.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

/// A seeded stream of numbers.
#[derive(Clone, Debug)]
pub(super) struct Random(SplitMix64);

impl Random {
    pub(super) fn new(seed: u64) -> Random {
        Random(SplitMix64::seed_from_u64(seed))
    }

    pub(super) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number below `limit`, or 0 if `limit` is 0. The multiplication's bias is negligible.
    pub(super) fn below(&mut self, limit: usize) -> usize {
        ((u128::from(self.next()) * limit as u128) >> 64) as usize
    }

    /// Returns true with probability `hits / of`.
    pub(super) fn chance(&mut self, hits: usize, of: usize) -> bool {
        self.below(of) < hits
    }

    /// Derives a separate stream, which differs for each `number`.
    pub(super) fn fork(&mut self, number: u32) -> Random {
        Random::new(mix(self.next() ^ u64::from(number)))
    }
}

/// Hashes `bits` with the SplitMix64 finalizer. The subtraction cancels the generator's increment.
pub(super) fn mix(bits: u64) -> u64 {
    Random::new(bits.wrapping_sub(0x9e37_79b9_7f4a_7c15)).next()
}

#[test]
fn the_stream_of_a_seed_never_changes() {
    let mut random = Random::new(7);
    assert_eq!([random.next(), random.fork(3).next()], [0x63cb_e1e4_5932_0dd7, 0x13dd_e777_e256_4a65]);
}
