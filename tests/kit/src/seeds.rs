//! Selects the seeds of a test, and the sample of an exhaustive one.

use std::sync::LazyLock;

/// The first `count` seeds, unless `STRANDLINE_SEEDS` gives another count or `STRANDLINE_SEED` a single seed. A test that
/// panics while it iterates prints its seed.
pub fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let seeds = match number("STRANDLINE_SEED") {
        Some(seed) => vec![seed],
        None => Vec::from_iter(0..number("STRANDLINE_SEEDS").unwrap_or(count)),
    };
    let mut current = Current(0);
    seeds.into_iter().inspect(move |seed| current.set(*seed))
}

/// Another seed in each run, unless `STRANDLINE_SEED` gives one. A failed test's output shows it.
pub fn fresh_seed() -> u64 {
    static CLOCK: LazyLock<u64> =
        LazyLock::new(|| std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64);
    let seed = number("STRANDLINE_SEED").unwrap_or(*CLOCK);
    eprintln!("STRANDLINE_SEED={seed}");
    seed
}

/// Whether `STRANDLINE_WHOLE=1` asks for all cases of the tests that otherwise take a sample.
pub fn is_whole() -> bool {
    number("STRANDLINE_WHOLE").is_some_and(|value| value != 0)
}

/// Evenly spaced cases of an exhaustive test. Each run takes other ones, by its [seed](fresh_seed).
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    stride: u64,
    phase: u64,
}

impl Sample {
    /// All cases.
    pub const ALL: Sample = Sample { stride: 1, phase: 0 };

    /// One case in `stride`, unless the run [is whole](is_whole). A prime keeps it out of step with the test's loops.
    pub fn one_in(stride: u64) -> Sample {
        if is_whole() { Sample::ALL } else { Sample { stride, phase: fresh_seed() % stride } }
    }

    /// Whether to run this case.
    pub fn has(self, case: u64) -> bool {
        case % self.stride == self.phase
    }

    /// The cases to run, of these.
    pub fn of(self, cases: std::ops::Range<u64>) -> impl Iterator<Item = u64> {
        cases.filter(move |case| self.has(*case))
    }
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")))
}

struct Current(u64);

impl Current {
    fn set(&mut self, seed: u64) {
        self.0 = seed;
    }
}

impl Drop for Current {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("STRANDLINE_SEED={}", self.0);
        }
    }
}
