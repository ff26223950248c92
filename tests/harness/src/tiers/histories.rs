//! Tier T1 checks random histories against the model. A seed determines the whole case.

use super::tally::Tally;
use crate::harness::step::Step;
use crate::harness::violation::Checked;
use crate::harness::workload::{self, Variation};
use strandline_testkit::Random;

/// How long a history is.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// The number of steps.
    pub operations: usize,
    /// The number of crashes, including one at the end.
    pub crashes: usize,
}

/// A history of 1,000 operations and 5 crashes.
pub const FULL: Size = Size { operations: 1_000, crashes: 5 };

/// The result of a history, comparable between runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct History {
    /// Its crash and loss counts.
    pub tally: Tally,
    /// A hash of every I/O submission and completion.
    pub trace: u64,
}

/// One seed in four has a changing shard count.
#[must_use]
pub fn variation_of(seed: u64) -> Variation {
    let mut random = Random::new(seed ^ 0x7413_57ed);
    let shards = random.chance(1, 4).then(|| 1 + random.below(4));
    Variation { shards, ..Variation::default() }
}

/// Runs the history of a seed.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64, size: Size, variation: &Variation) -> Checked<History> {
    let (mut machine, mut random) = workload::prepare(seed, variation)?;
    let (mut tally, mut merges) = (Tally::default(), workload::merges_of(seed));
    let inner_crashes = size.crashes.saturating_sub(1);
    let stride = size.operations / inner_crashes.max(1);
    let crashes: Vec<usize> = (0..inner_crashes).map(|crash| crash * stride + random.below(stride)).collect();
    for index in 0..size.operations {
        if variation.shards.is_some() && random.chance(1, 60) {
            workload::reopen_with_other_shards(&mut machine, &mut random, variation)?;
        }
        if let Some(merge) = workload::merge(&mut merges, machine.model.logs.len()) {
            machine.apply(merge)?;
        }
        let wanted = crashes.contains(&index);
        let logs = machine.model.logs.len();
        let step = std::iter::repeat_with(|| workload::choose(&mut random, logs)).find(|step| is_crash(step) == wanted);
        workload::apply(&mut machine, &mut random, variation, step.expect("the iterator is infinite"))?;
        tally.crashes += u64::from(wanted);
    }
    workload::finish(&mut machine)?;
    (tally.crashes, tally.dropped) = (tally.crashes + 1, machine.world.lost_changes());
    Ok(History { tally, trace: machine.world.trace_hash() })
}

fn is_crash(step: &Step) -> bool {
    matches!(step, Step::Kill { .. } | Step::PowerFailure { .. })
}

/// Runs a history twice.
///
/// # Errors
/// On a violation, or the two runs differ.
pub fn run_twice(seed: u64, size: Size, variation: &Variation) -> Checked<History> {
    let (one, two) = (run(seed, size, variation)?, run(seed, size, variation)?);
    crate::harness::violation::ensure(one == two, "the same seed twice gives the same trace", || {
        format!("{one:?} and {two:?}")
    })?;
    Ok(one)
}
