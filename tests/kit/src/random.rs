//! Seeded random choices. Regression tests pin seeds, so the values drawn for a seed must never change.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

/// A deterministic random number generator (SplitMix64).
#[derive(Clone, Debug)]
pub struct Random(SplitMix64);

impl Random {
    /// Creates the generator for `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Random {
        Random(SplitMix64::seed_from_u64(seed))
    }

    /// Creates one of many independent generators for `seed`, selected by `salt`.
    #[must_use]
    pub fn salted(seed: u64, salt: u64) -> Random {
        let mut random = Random::new(seed ^ salt.wrapping_mul(0xd134_2543_de82_ef95));
        random.bits();
        random
    }

    /// Returns the next 64 bits.
    #[inline]
    pub fn bits(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number below `limit`. A limit of 0 returns 0 without advancing the generator.
    pub fn below(&mut self, limit: usize) -> usize {
        self.below_u64(limit as u64) as usize
    }

    /// Like [`below`](Self::below), for `u64`.
    pub fn below_u64(&mut self, limit: u64) -> u64 {
        if limit == 0 { 0 } else { self.bits() % limit }
    }

    /// Returns true with probability `hits / of`.
    pub fn chance(&mut self, hits: usize, of: usize) -> bool {
        self.below(of) < hits
    }

    /// Returns true with probability `1 / times`.
    pub fn one_in(&mut self, times: u64) -> bool {
        self.below_u64(times) == 0
    }

    /// Returns one of `items`, which must not be empty.
    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    /// Returns `length` random bytes.
    pub fn bytes(&mut self, length: usize) -> Vec<u8> {
        // Whole words only: `fill_bytes` uses a different mixing function for a short remainder.
        let mut bytes = vec![0; length.next_multiple_of(8)];
        self.0.fill_bytes(&mut bytes);
        bytes.truncate(length);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::Random;

    /// The first outputs of the reference SplitMix64 for seed 0.
    const WORDS: [u64; 3] = [0xe220_a839_7b1d_cdaf, 0x6e78_9e6a_a1b9_65f4, 0x06c4_5d18_8009_454f];

    #[test]
    fn streams_are_stable() {
        let mut random = Random::new(0);
        assert_eq!(random.bits(), WORDS[0]);
        assert_eq!(random.below(0), 0);
        assert_eq!(random.below(1000) as u64, WORDS[1] % 1000);
        assert_eq!(Random::salted(0, 0).bits(), WORDS[1]);
        assert_eq!(Random::new(0).bytes(19), WORDS.map(u64::to_le_bytes).concat()[..19]);
    }
}
