//! Runs a workload in rounds. In each round every engine runs one window, and the order rotates between rounds.

use crate::engine::{Kind, Route, Setting};
use crate::part::{Part, Request, Response, Volume, Work};
use crate::workload::{Layout, Mode, Workload};
use anyhow::{Context as _, Result};
use serde::{Serialize, de::DeserializeOwned};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use strandline_measure::child::{Child, send};
use strandline_measure::partitions::{ROUND_BYTES_MAX, ensure_fits, wait_for_writes_of};
use strandline_measure::runner::Runner;
use strandline_measure::{Interrupt, Producers, Stats, workdir};

/// The pause between windows (normal, smoke), so that an engine does not pay for the previous one's pending I/O.
const PAUSES: [Duration; 2] = [Duration::from_millis(300), Duration::from_millis(10)];

/// Payload limit of a window, since some engines never free space.
const BYTES_MAX: u64 = 6 << 30;

/// The duration and size of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// How long a window is.
    pub window: Duration,
    /// How many rounds.
    pub rounds: u32,
    /// Whether to use small files, for functional checks.
    pub small: bool,
    /// How often a service writes its retained size before the first window.
    pub turnovers: u64,
    /// Minimum payload per round of `partitions`.
    pub payload_bytes_min: u64,
}

/// The result of one engine and workload.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Row {
    /// The workload.
    pub workload: &'static str,
    /// The engine.
    pub engine: &'static str,
    /// Whether the engine is Strandline.
    pub is_ours: bool,
    /// The concurrency, such as `64 threads`.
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
    scratch: &Path,
    interrupt: &Interrupt,
) -> Result<Vec<Row>> {
    let temp_dir =
        tempfile::Builder::new().prefix("workload-").tempdir_in(scratch).context("cannot create a directory")?;
    let contestants = kinds.iter().map(|kind| {
        interrupt.check()?;
        eprintln!("{}: opening {}", workload.name, kind.name());
        start(*kind, Route::Auto, workload, plan, temp_dir.path())
    });
    let mut contestants: Vec<Child> = contestants.collect::<Result<_, _>>()?;
    let turns = turns(workload, kinds);
    let figures = Runner::new(plan.rounds, PAUSES[usize::from(plan.small)], interrupt).run(turns.len(), |turn| {
        let (at, producers) = turns[turn];
        eprintln!("{}: measuring {}", workload.name, kinds[at].name());
        measure(&mut contestants[at], Request::ClosedLoop(producers), temp_dir.path(), interrupt)
    })?;
    let volumes = contestants.into_iter().map(|mut child| {
        child.process().stdin = None;
        receive(&mut child)
    });
    let volumes: Vec<Volume> = volumes.collect::<Result<_>>()?;
    temp_dir.close().context("cannot remove a directory")?;
    let row = |((at, producers), rounds): ((usize, Producers), Vec<Stats>)| {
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
    };
    Ok(turns.into_iter().zip(figures).filter_map(row).collect())
}

/// Runs one window, and then waits for the engine's deferred writes, which would otherwise slow the next engine.
pub fn measure<T: DeserializeOwned>(
    child: &mut Child,
    request: Request,
    scratch: &Path,
    interrupt: &Interrupt,
) -> Result<T> {
    send(child.process().stdin.as_mut().expect("a pipe"), &request)?;
    let response = receive(child)?;
    wait_for_writes_of(child.process().id(), interrupt)?;
    workdir::sync(scratch)?;
    Ok(response)
}

/// Waits for the child's next response.
pub fn receive<T: DeserializeOwned>(child: &mut Child) -> Result<T> {
    child.receive::<Response<T>>()?.map_err(anyhow::Error::msg)
}

/// Opens an engine in a child process.
pub fn start(kind: Kind, route: Route, workload: &Workload, plan: Plan, scratch: &Path) -> Result<Child> {
    let directory = scratch.join(format!("{}-{route:?}", kind.name()));
    std::fs::create_dir(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
    let (layout, bytes_min, bytes_max) = match workload.layout {
        Layout::Partitions(case) => {
            (Layout::Partitions(if plan.small { case.small() } else { case }), plan.payload_bytes_min, ROUND_BYTES_MAX)
        }
        layout => (layout, 0, BYTES_MAX),
    };
    ensure_fits(scratch, bytes_min * u64::from(plan.rounds))?;
    let setting =
        Setting { producers: workload.threads, layout, mode: workload.mode, small: plan.small, synced: true, route };
    let bytes_max = if matches!(workload.mode, Mode::Service(_)) { u64::MAX } else { bytes_max };
    let work = Work::Windows { time: plan.window, bytes_min, bytes_max, turnovers: plan.turnovers };
    let part = Part { kind, directory, setting, record_bytes: workload.record_bytes, work };
    let mut child = Child::spawn(kind.name(), &mut part.command(Command::new(std::env::current_exe()?))?)?;
    receive(&mut child).map(|()| child)
}

/// The windows of a round, each with an index into `kinds`. Every engine runs with threads, and those with a
/// non-blocking append also run pipelined.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::WORKLOADS;

    #[test]
    fn only_non_blocking_engines_run_pipelined() {
        let turns = turns(&WORKLOADS[1], &[Kind::Strandline, Kind::Okaywal]);
        let (threads, outstanding) = (Producers::Threads(64), Producers::Outstanding(64));
        assert_eq!(turns, [(0, threads), (0, outstanding), (1, threads)]);
    }
}
