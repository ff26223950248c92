//! Rounds: each round has every engine do one window, one after the other, and begins with another one each time.

use crate::child::Contestant;
use crate::engine::{Kind, Setting};
use crate::part::{Part, Volume, Work};
use crate::workload::{Layout, Workload};
use anyhow::{Context as _, Result};
use serde::Serialize;
use std::path::Path;
use std::time::Duration;
use strandline_measure::partitions::{ROUND_BYTES_MAX, ensure_fits};
use strandline_measure::{Interrupt, Producers, Stats, workdir};

/// Between two windows: what one engine has left to the device is not to be paid for by the next.
const SETTLE: [Duration; 2] = [Duration::from_millis(300), Duration::from_millis(10)];

/// Payload limit of a window, since some engines never free space.
const BYTES_MAX: u64 = 6 << 30;

/// How much of everything.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// How long a window is.
    pub window: Duration,
    /// How many rounds.
    pub rounds: u32,
    /// Small files, where only the way is tried.
    pub small: bool,
    /// Minimum payload per round of `partitions`.
    pub payload_bytes_min: u64,
}

/// What one engine did with a workload.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Row {
    /// The workload.
    pub workload: &'static str,
    /// The engine.
    pub engine: &'static str,
    /// Whether it is ours.
    pub is_ours: bool,
    /// Who appended.
    pub producers: String,
    /// Whether that was one thread with many appends in flight.
    pub is_outstanding: bool,
    /// The median of the rounds, for each figure.
    pub median: Stats,
    /// All rounds.
    pub rounds: Vec<Stats>,
    /// How much was written; only for `partitions`.
    #[serde(flatten)]
    pub volume: Option<Volume>,
}

/// Runs one workload on all engines.
pub fn run(
    workload: &'static Workload,
    kinds: &[Kind],
    plan: Plan,
    place: &Path,
    interrupt: &Interrupt,
) -> Result<Vec<Row>> {
    let made = tempfile::Builder::new().prefix("workload-").tempdir_in(place).context("cannot create a directory")?;
    let contestants = kinds.iter().map(|kind| {
        interrupt.check()?;
        eprintln!("{}: opening {}", workload.name, kind.name());
        start(*kind, workload, plan, made.path())
    });
    let mut contestants: Vec<Contestant> = contestants.collect::<Result<_, _>>()?;
    let turns = turns(workload, kinds);
    let mut figures: Vec<Vec<Stats>> = vec![Vec::new(); turns.len()];
    for round in 0..plan.rounds as usize {
        eprintln!("{}: round {} of {}", workload.name, round + 1, plan.rounds);
        for place in rotated(turns.len(), round) {
            let (at, producers) = turns[place];
            workdir::sync(made.path())?;
            interrupt.sleep(SETTLE[usize::from(plan.small)])?;
            let window = contestants[at].window(producers);
            // A process that heard ctrl-C as well ends without an answer.
            interrupt.check()?;
            figures[place].push(window?);
        }
    }
    let volumes: Vec<Volume> = contestants.into_iter().map(Contestant::close).collect::<Result<_>>()?;
    made.close().context("cannot remove a directory")?;
    Ok(turns.iter().zip(figures).filter_map(|(turn, rounds)| row(workload, kinds, &volumes, *turn, rounds)).collect())
}

fn row(
    workload: &'static Workload,
    kinds: &[Kind],
    volumes: &[Volume],
    (at, producers): (usize, Producers),
    rounds: Vec<Stats>,
) -> Option<Row> {
    let kind = kinds[at];
    Some(Row {
        workload: &workload.name,
        engine: kind.name(),
        is_ours: kind.is_ours(),
        producers: producers.name(),
        is_outstanding: matches!(producers, Producers::Outstanding(_)),
        median: Stats::medians(&rounds)?,
        volume: matches!(workload.layout, Layout::Partitions(_)).then_some(volumes[at]),
        rounds,
    })
}

fn start(kind: Kind, workload: &Workload, plan: Plan, place: &Path) -> Result<Contestant> {
    let directory = place.join(kind.name());
    std::fs::create_dir(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
    let (layout, bytes_min, bytes_max) = match workload.layout {
        Layout::Partitions(case) => {
            (Layout::Partitions(if plan.small { case.small() } else { case }), plan.payload_bytes_min, ROUND_BYTES_MAX)
        }
        layout => (layout, 0, BYTES_MAX),
    };
    ensure_fits(place, bytes_min * u64::from(plan.rounds))?;
    let setting = Setting { producers: workload.threads, layout, mode: workload.mode, small: plan.small, synced: true };
    let work = Work::Windows { time: plan.window, bytes_min, bytes_max };
    Contestant::start(&Part { kind, directory, setting, record_bytes: workload.record_bytes, work })
}

/// Who does a window in each round, by its place among `kinds`: threads on every engine, and many in flight where there is a verb for it.
fn turns(workload: &Workload, kinds: &[Kind]) -> Vec<(usize, Producers)> {
    if let Layout::Partitions(case) = workload.layout {
        return (0..kinds.len()).map(|at| (at, case.producers)).collect();
    }
    let of_kind = |(at, kind): (usize, &Kind)| {
        let outstanding = workload.outstanding.filter(|_| kind.has_outstanding()).map(Producers::Outstanding);
        let all = [Some(Producers::Threads(workload.threads)), outstanding];
        all.into_iter().flatten().map(move |producers| (at, producers))
    };
    kinds.iter().enumerate().flat_map(of_kind).collect()
}

/// The order of a round: the same ring each time, entered one place further on.
fn rotated(length: usize, round: usize) -> impl Iterator<Item = usize> {
    (0..length).map(move |place| (place + round) % length)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::WORKLOADS;

    #[test]
    fn every_engine_has_its_turn_in_each_round_and_another_begins() {
        assert_eq!(rotated(3, 0).collect::<Vec<_>>(), [0, 1, 2]);
        assert_eq!(rotated(3, 1).collect::<Vec<_>>(), [1, 2, 0]);
        assert_eq!(rotated(3, 5).collect::<Vec<_>>(), [2, 0, 1]);
    }

    #[test]
    fn only_an_engine_with_a_verb_for_it_has_many_in_flight() {
        let turns = turns(&WORKLOADS[1], &[Kind::Strandline, Kind::Okaywal]);
        let (threads, outstanding) = (Producers::Threads(64), Producers::Outstanding(64));
        assert_eq!(turns, [(0, threads), (0, outstanding), (1, threads)]);
    }
}
