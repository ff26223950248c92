//! Chooses a test's seeds. Fixed seeds make runs comparable, and fresh ones make each run try something new.
//! `STRANDLINE_SEED` runs a single seed, and `STRANDLINE_SEEDS` sets how many there are of each kind.

use super::violation::{Checked, broken};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{SystemTime, UNIX_EPOCH};

/// The guarantee that the simulated disk itself enforces, by panicking.
pub const NO_OVERLAP: &str = "no block is written twice at once, also not beside what a dead process had in flight";

/// Returns `count` fixed seeds and a quarter as many fresh ones, unless the environment overrides that.
///
/// # Panics
/// If a variable is set but is not a number.
#[must_use]
pub fn seeds(count: u64) -> Vec<u64> {
    if let Some(seed) = number("STRANDLINE_SEED") {
        return vec![seed];
    }
    let configured = number("STRANDLINE_SEEDS");
    let (fixed, fresh) = (configured.unwrap_or(count), configured.unwrap_or(count / 4));
    let start = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_nanos() as u64);
    let start = start / 1_000 % 1_000_000_000_000;
    eprintln!("seeds 0..{fixed} and {start}..{}", start + fresh);
    (0..fixed).chain(start..start + fresh).collect()
}

fn number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} = {text} is no number")))
}

/// Runs a test for every seed, and stops at the first violation.
///
/// # Panics
/// With the seed and the violation.
pub fn for_each_seed(count: u64, mut run: impl FnMut(u64) -> Checked) {
    for seed in seeds(count) {
        if let Err(violation) = outcome(|| run(seed)) {
            panic!("STRANDLINE_SEED={seed}: {violation}");
        }
    }
}

/// Runs `run`, and converts a panic into a violation.
///
/// # Errors
/// The violation.
pub fn outcome<T>(run: impl FnOnce() -> Checked<T>) -> Checked<T> {
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(checked) => checked,
        Err(panic) => {
            let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
            let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
            let text = text.unwrap_or_else(|| "no message".to_owned());
            // The simulated disk panics on overlapping writes, since their result is undefined.
            let overlap = text.starts_with("two writes in flight touch the same block");
            broken(if overlap { NO_OVERLAP } else { "nothing panics" }, text)
        }
    }
}
