//! Tier T1b runs every short sequence of operations, with every kind of crash at every point of the last one. Shorter
//! sequences cover the crash points of the earlier operations. A case is a sequence and a preallocation mode.

use super::tally::Tally;
use crate::harness::machine::{Machine, Observer, small};
use crate::harness::model::Model;
use crate::harness::step::{At, LogOp, Step};
use crate::harness::violation::{Checked, Violation};
use std::cell::Cell;
use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use strandline::Level;
use strandline::config::{CheckedConfig, Config, Preallocate, Sabotage};
use strandline_disk::sim::{Loss, SimWorld};

/// An operation of a sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Appends a batch, acknowledged when it is written.
    Append,
    /// Appends a batch, acknowledged when it is durable.
    Commit,
    /// Waits until everything acknowledged is durable.
    Sync,
    /// Seals the active segment.
    Roll,
    /// Deletes the oldest segment.
    Release,
    /// Trims the older half of the offsets.
    Trim,
    /// Closes the store and opens it again.
    Reopen,
    /// Merges the two oldest sealed segments.
    Compact,
}

const ALL: [Operation; 8] = [
    Operation::Append,
    Operation::Commit,
    Operation::Sync,
    Operation::Roll,
    Operation::Release,
    Operation::Trim,
    Operation::Reopen,
    Operation::Compact,
];

/// Without preallocation there is no journal, so this covers both write paths.
const KINDS: [Preallocate; 2] = [Preallocate::Off, Preallocate::Written];

/// The length of the longest sequences.
pub const LENGTH_MAX: u32 = 3;

/// How thoroughly crash points are explored.
#[derive(Clone, Copy, Debug)]
pub struct Coverage {
    /// With up to this many unflushed changes, every subset is tried.
    pub all_subsets_of: usize,
    /// With more, this many random subsets are tried, plus every prefix, single loss and single survivor.
    pub seeded_subsets: u64,
    /// One crash point in this many is tried.
    pub one_in: u64,
}

/// The coverage of a full campaign.
pub const FULL: Coverage = Coverage { all_subsets_of: 8, seeded_subsets: 256, one_in: 1 };

/// A case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Case {
    /// The operations. The last one is crashed at every point.
    pub sequence: Vec<Operation>,
    /// How files are preallocated.
    pub preallocate: Preallocate,
}

/// How many cases there are.
#[must_use]
pub fn cases() -> u64 {
    sequences() * KINDS.len() as u64
}

fn sequences() -> u64 {
    (1..=LENGTH_MAX).map(|length| (ALL.len() as u64).pow(length)).sum()
}

/// The case of a number.
#[must_use]
pub fn case(number: u64) -> Case {
    let (kind, mut rest) = ((number / sequences()) as usize % KINDS.len(), number % sequences());
    let mut length = 1;
    while rest >= (ALL.len() as u64).pow(length) {
        rest -= (ALL.len() as u64).pow(length);
        length += 1;
    }
    let index = |digit: u32| (rest / (ALL.len() as u64).pow(length - 1 - digit)) as usize % ALL.len();
    Case { sequence: (0..length).map(|digit| ALL[index(digit)]).collect(), preallocate: KINDS[kind] }
}

fn config(preallocate: Preallocate, sabotage: Option<Sabotage>) -> Config {
    Config { preallocate, sabotage, batch_bytes_max: 2 << 10, ..small() }
}

fn step_of(operation: Operation) -> Step {
    let append = |level| Step::AppendAt { log: 0, batches: 1, records: 2, bytes: 700, level };
    match operation {
        Operation::Append => append(Level::Written),
        Operation::Commit => append(Level::Durable),
        Operation::Sync => Step::UntilDurable { log: 0, now: true },
        Operation::Roll => Step::Operation { log: 0, op: LogOp::Seal },
        Operation::Release => Step::DeleteSegment { log: 0, place: 0 },
        Operation::Trim => Step::Operation { log: 0, op: LogOp::Trim(At::PerMille(500)) },
        Operation::Reopen => Step::Reopen,
        Operation::Compact => Step::Merge { log: 0, place: 0, count: 2 },
    }
}

/// A store whose log has two sealed segments, an active one, and batches that are written but not durable.
fn begin(config: Config) -> Checked<Machine> {
    let mut machine = Machine::new(1, config);
    machine.open()?;
    let (seal, commit) = (step_of(Operation::Roll), step_of(Operation::Commit));
    machine.run(&[
        Step::OpenLog(0),
        Step::Respond,
        commit,
        seal,
        Step::Respond,
        commit,
        commit,
        seal,
        Step::Respond,
    ])?;
    machine.run(&[commit, Step::Idle, commit, step_of(Operation::Append), Step::Respond])?;
    Ok(machine)
}

/// Runs a case.
///
/// # Errors
/// The first violation, with the crash that caused it.
pub fn run(number: u64, coverage: Coverage, sabotage: Option<Sabotage>) -> Checked<Tally> {
    let Case { sequence, preallocate } = case(number);
    let mut machine = begin(config(preallocate, sabotage))?;
    let (last, before) = sequence.split_last().expect("a sequence has an operation");
    for operation in before {
        machine.run(&[step_of(*operation), Step::Respond])?;
    }
    let tally = Rc::new(Cell::new(Tally::default()));
    machine.observer = Some(crash_in_every_way(machine.config.clone(), coverage, number, tally.clone()));
    machine.run(&[step_of(*last), Step::Respond, Step::Idle]).map_err(|violation| {
        let seen = format!("{} (in {sequence:?}, {preallocate:?})", violation.seen);
        Violation { seen, ..violation }
    })?;
    Ok(tally.get())
}

/// An observer that crashes copies of the world at every distinct crash point.
fn crash_in_every_way(config: CheckedConfig, coverage: Coverage, number: u64, tally: Rc<Cell<Tally>>) -> Observer {
    let mut seen = HashSet::new();
    let mut crash_points = 0;
    Box::new(move |world, model| {
        if !seen.insert(key_of(world, model)) {
            return Ok(());
        }
        crash_points += 1;
        if !(number + crash_points).is_multiple_of(coverage.one_in) {
            return Ok(());
        }
        let crash = |seed, loss: Option<Loss>| {
            let image = check(world, model, &config, seed, loss)?;
            let mut sum = tally.get();
            sum += image;
            tally.set(sum);
            Ok(())
        };
        (0..4).try_for_each(|seed| crash(seed, None))?;
        let unflushed = world.loose_changes();
        if unflushed <= coverage.all_subsets_of {
            return (0..1_u64 << unflushed).try_for_each(|subset| crash(subset, Some(Loss::Subset(subset))));
        }
        (0..=unflushed).try_for_each(|kept| crash(1, Some(Loss::First(kept))))?;
        (0..unflushed).try_for_each(|only| crash(2, Some(Loss::Only(only))))?;
        (0..unflushed).try_for_each(|lost| crash(3, Some(Loss::AllBut(lost))))?;
        (0..coverage.seeded_subsets).try_for_each(|seed| crash(seed, Some(Loss::Random)))
    })
}

/// Identifies a crash point by its completed and in-flight disk changes, and by the responses so far.
fn key_of(world: &SimWorld, model: &Model) -> u64 {
    let mut hasher = DefaultHasher::new();
    let changes = |line: &String| !["Read ", "Stat", "List", "Sleep"].iter().any(|kind| line.contains(kind));
    world.pending().into_iter().filter(changes).for_each(|line| line.hash(&mut hasher));
    (world.changes(), world.loose_changes()).hash(&mut hasher);
    model.progress().hash(&mut hasher);
    hasher.finish()
}

/// Crashes a copy, by a kill if `loss` is `None`. It must recover, accept an append, and then survive a power cut.
fn check(world: &SimWorld, model: &Model, config: &CheckedConfig, seed: u64, loss: Option<Loss>) -> Checked<Tally> {
    let (image, mut model) = (world.snapshot(), model.clone());
    image.reseed(seed);
    match loss {
        Some(loss) => {
            model.power_failed();
            image.power_failure(loss);
        }
        None => {
            model.process_died();
            image.kill();
        }
    }
    let append = Step::Append { log: 0, batches: 1, records: 1, bytes: 300 };
    let mut machine = Machine::on(image, config.clone(), model);
    let run = machine.open().and_then(|()| {
        machine.run(&[append, Step::Respond, Step::PowerFailure { loss: Loss::DropAll, again_after: None }])
    });
    run.map_err(|violation| {
        let how = loss.map_or("a kill".to_owned(), |loss| format!("{loss:?} of {}", world.loose_changes()));
        Violation { seen: format!("{} (after {how}, image seed {seed})", violation.seen), ..violation }
    })?;
    Ok(Tally { crashes: 2, dropped: machine.world.lost_changes() - world.lost_changes(), faults: 0 })
}
