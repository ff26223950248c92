//! Runs the same workloads on the reference broker and on NATS JetStream, in alternating rounds.

use crate::producer::Producer;
use crate::report::{self, Row};
use crate::server::{Kind, Programs, Server};
use crate::workload::{BATCHES, SINGLE, Workload};
use crate::{Run, syncs};
use anyhow::{Context as _, Result, bail, ensure};
use std::path::Path;
use std::time::{Duration, Instant};
use strandline_measure::strace::Syncs;
use strandline_measure::{Load, Stats};
use tokio::runtime::Runtime;

/// The servers to compare, each over one connection.
const COMPARED: [Kind; 2] = [Kind::Strandline, Kind::Jetstream];

/// Runs the comparison and prints the results.
pub fn run(run @ &Run { options, programs, scratch, .. }: &Run<'_>, runtime: &Runtime) -> Result<()> {
    let kinds = match (options.only, options.only.is_none().then(|| programs.nats_problem()).flatten()) {
        (Some(only), _) => vec![only],
        (None, None) => COMPARED.to_vec(),
        (None, Some(problem)) => {
            println!("JetStream is not compared: {problem}. Name a server with --nats.");
            vec![Kind::Strandline]
        }
    };
    let syncs = if options.only.is_none() { count_syncs(&kinds, programs, scratch)? } else { Vec::new() };
    let load = Load::watch();
    let rows = measure(run, &kinds, runtime)?;
    println!("{}", report::host(scratch, load));
    println!("Medians of {} rounds of {} s.", options.rounds, options.seconds);
    print!("{}", report::markdown(&rows, &syncs));
    Ok(())
}

/// Fails unless each server syncs before it acknowledges. As a negative control, a server with syncing disabled must
/// fail this check.
fn count_syncs(kinds: &[Kind], programs: &Programs, scratch: &Path) -> Result<Vec<(Kind, Syncs)>> {
    const RECORDS: u64 = 200;
    if kinds.contains(&Kind::Jetstream)
        && syncs::check(Kind::JetstreamUnsynced, programs, scratch, RECORDS)?.is_durable()
    {
        bail!("the durability check is unreliable: JetStream passed with syncing disabled");
    }
    let check = |kind: Kind| {
        let syncs = syncs::check(kind, programs, scratch, RECORDS)?;
        let (acked, durable) = (syncs.appends, syncs.durable);
        ensure!(syncs.is_durable(), "{} acknowledged {acked} records, but only {durable} were durable", kind.name());
        Ok((kind, syncs))
    };
    kinds.iter().map(|&kind| if kind.is_ours() { Kind::StrandlinePosix } else { kind }).map(check).collect()
}

/// In each round, every server runs one window of each workload. The order rotates between rounds.
fn measure(run: &Run<'_>, kinds: &[Kind], runtime: &Runtime) -> Result<Vec<Row>> {
    let workloads = [SINGLE, BATCHES];
    let start = |kind: &Kind| {
        let server = Server::start(*kind, run.programs, &run.scratch.join(kind.name()))?;
        let producer = Producer::connect(runtime, &server, &workloads).context(kind.name())?;
        Ok((producer, server))
    };
    let mut contestants = kinds.iter().map(start).collect::<Result<Vec<_>>>()?;
    let turns: Vec<(usize, Workload)> =
        workloads.iter().flat_map(|workload| (0..kinds.len()).map(|at| (at, *workload))).collect();
    let time = Duration::from_secs(run.options.seconds);
    let figures = run.runner.run(turns.len(), |turn| {
        let (at, workload) = turns[turn];
        let mut window = |time: Duration| {
            let begun = Instant::now();
            let is_over = || begun.elapsed() >= time || run.interrupt.is_set();
            contestants[at].0.produce(workload, is_over).context(kinds[at].name())
        };
        Ok(window(time / 5).and_then(|_| window(time))?.stats())
    })?;
    let row = |((at, workload), rounds): (&(usize, Workload), Vec<Stats>)| {
        Some(Row { kind: kinds[*at], workload: *workload, median: Stats::medians(&rounds)? })
    };
    Ok(turns.iter().zip(figures).filter_map(row).collect())
}
