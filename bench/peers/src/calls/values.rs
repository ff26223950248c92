//! Random choices and numbered payloads, the same in every run.

use rand::{Rng, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;

const CACHE_LINE_BYTES: usize = 64;

/// Uniform choices in constant time. The weighted picker of `Skew` would cost as much as reading a row from memory.
pub struct Random(Xoshiro256PlusPlus);

impl Random {
    pub fn new(seed: usize) -> Random {
        Random(Xoshiro256PlusPlus::seed_from_u64(seed as u64))
    }

    pub fn below(&mut self, end: usize) -> usize {
        self.0.next_u64() as usize % end
    }
}

/// Events in JSON, which compress to about a third.
pub fn events(bytes: usize) -> Vec<u8> {
    let mut random = Random::new(0);
    let mut text = Vec::new();
    while text.len() < bytes {
        let action = ["view", "click", "order", "return"][random.below(4)];
        let user = random.below(1_000_000);
        let item = random.below(10_000);
        let cents = random.below(100_000);
        let event =
            format!(r#"{{"user":{user},"action":"{action}","item":"sku-{item}","cents":{cents},"shop":"north"}}"#);
        text.extend(event.as_bytes());
    }
    text.truncate(bytes);
    text
}

/// The number of a partition's record.
pub fn number_of(partition: usize, offset: usize) -> u64 {
    ((partition as u64) << 32) | offset as u64
}

/// The partition and the offset in a [`number_of`].
pub fn position_of(number: u64) -> (usize, usize) {
    ((number >> 32) as usize, number as u32 as usize)
}

/// Starts each value with its number, counting from `first`.
pub fn stamp(values: &mut [u8], value_bytes: usize, first: u64) {
    for (value, number) in values.chunks_mut(value_bytes).zip(first..) {
        value[..8].copy_from_slice(&number.to_le_bytes());
    }
}

/// Reads each cache line of a value, as a consumer would, and returns its number.
#[inline]
pub fn stamp_of(value: &[u8]) -> u64 {
    std::hint::black_box(value.iter().step_by(CACHE_LINE_BYTES).fold(0, |sum, byte| sum ^ byte));
    u64::from_le_bytes(*value.first_chunk().expect("a value starts with its number"))
}

/// Panics unless a value has this length and this number.
#[inline]
pub fn check(value: &[u8], value_bytes: usize, number: u64) {
    assert!(value.len() == value_bytes && stamp_of(value) == number, "value {number:#x} is wrong");
}
