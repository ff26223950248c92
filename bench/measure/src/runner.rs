//! Rounds, summaries and exit handling shared by all benchmark programs.

use crate::table::figure;
use crate::{Interrupt, describe, median};
use anyhow::Result;
use std::process::ExitCode;
use std::time::Duration;

/// Runs measurements in rounds.
#[derive(Clone, Copy)]
pub struct Runner<'a> {
    rounds: u32,
    pause: Duration,
    interrupt: &'a Interrupt,
}

impl<'a> Runner<'a> {
    /// `pause` precedes each measurement, so that none pays for the I/O of the one before it.
    pub fn new(rounds: u32, pause: Duration, interrupt: &'a Interrupt) -> Runner<'a> {
        Runner { rounds, pause, interrupt }
    }

    /// Measures each side once per round, starting with the next side each time. Returns the results by side.
    pub fn run<T>(self, sides: usize, mut measure: impl FnMut(usize) -> Result<T>) -> Result<Vec<Vec<T>>> {
        let mut results = Vec::from_iter((0..sides).map(|_| Vec::new()));
        for side in (0..self.rounds as usize).flat_map(|round| (round..round + sides).map(|turn| turn % sides)) {
            self.interrupt.sleep(self.pause)?;
            let result = measure(side);
            self.interrupt.check()?; // Ctrl-C stops child processes too, which causes other errors.
            results[side].push(result?);
        }
        Ok(results)
    }
}

/// Formats the median and the range.
pub fn summary(values: impl Iterator<Item = f64> + Clone) -> String {
    let figures = [median(values.clone()), values.clone().reduce(f64::min), values.reduce(f64::max)];
    let [median, low, high] = figures.map(|value| figure(value.unwrap_or(f64::NAN)));
    format!("{median} ({low} to {high})")
}

/// Prints the error, if any.
pub fn exit(program: &str, result: Result<()>) -> ExitCode {
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("{program}: {}", describe(&error));
    ExitCode::FAILURE
}

#[test]
fn each_round_starts_with_another_side() {
    let mut turns = 0..;
    let results = Runner::new(2, Duration::ZERO, &Interrupt::default()).run(3, |_| Ok(turns.next().unwrap_or(0)));
    assert_eq!(results.expect("results"), [[0, 5], [1, 3], [2, 4]]);
    assert_eq!(summary([3.0, 1.0, 8.0].into_iter()), "3.00 (1.00 to 8.00)");
}
