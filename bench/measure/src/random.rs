//! Reproducible random payloads and choices.

use rand::distr::weighted::WeightedIndex;
use rand::distr::{Distribution, Open01};
use rand::{Rng, SeedableRng};
use rand_xoshiro::Xoshiro256PlusPlus;
use std::time::Duration;

/// Incompressible bytes, always the same for a given length.
pub fn noise(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    Xoshiro256PlusPlus::seed_from_u64(length as u64).fill_bytes(&mut bytes);
    bytes
}

/// The times of independent arrivals, counted from the start. The mean rate `per_second` must be positive.
pub fn poisson_arrivals(per_second: f64, seed: u64) -> impl Iterator<Item = Duration> {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut seconds = 0.0;
    std::iter::repeat_with(move || {
        let uniform: f64 = Open01.sample(&mut random);
        seconds -= uniform.ln() / per_second;
        Duration::from_secs_f64(seconds)
    })
}

/// How choices are distributed over items.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Skew {
    /// All items are equally likely.
    Uniform,
    /// The n-th item has weight 1/n.
    Zipf,
}

impl Skew {
    /// Returns a generator of indices below `items`, which must not be zero.
    pub fn picker(self, items: usize, seed: u64) -> impl FnMut() -> usize {
        let weight = |rank| if self == Skew::Zipf { 1.0 / rank as f64 } else { 1.0 };
        let weights = WeightedIndex::<f64>::new((1..=items).map(weight)).expect("at least one item");
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        move || weights.sample(&mut random)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arrivals_have_their_mean_rate_and_exponential_gaps() {
        let times = Vec::from_iter(poisson_arrivals(1_000.0, 1).take(10_000));
        assert!((times[9_999].as_secs_f64() - 10.0).abs() < 0.4, "{:?}", times[9_999]);
        // A share of 1/e of the gaps exceeds the mean.
        let long_gaps = times.windows(2).filter(|pair| pair[1] - pair[0] > Duration::from_millis(1)).count();
        assert!(long_gaps.abs_diff(3_679) < 200, "{long_gaps}");
    }

    #[test]
    fn choices_follow_their_distribution() {
        for (skew, expected) in [(Skew::Uniform, [2_500; 4]), (Skew::Zipf, [4_800, 2_400, 1_600, 1_200])] {
            let (mut pick, mut counts) = (skew.picker(4, 1), [0_u32; 4]);
            (0..10_000).for_each(|_| counts[pick()] += 1);
            assert!(counts.iter().zip(expected).all(|(count, mean)| count.abs_diff(mean) < 200), "{counts:?}");
        }
    }
}
