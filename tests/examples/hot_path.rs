//! Single-threaded appends on the simulated disk and clock. `.ci/instructions` counts this program's instructions.

use clap::Parser;
use std::collections::VecDeque;
use strandline::batch::{BatchBuilder, BatchLimits, Record};
use strandline::{Config, Level, SyncMode};

use strandline::simulation::AppendPosition;
use strandline_tests::harness::machine::small;
use strandline_tests::harness::{Machine, Step};

/// Appends records on the simulated disk.
#[derive(Parser)]
struct Options {
    /// Number of records, one per batch.
    #[arg(long, default_value_t = 1_000)]
    records: u64,
    /// Number of appends in flight.
    #[arg(long, default_value_t = 64)]
    outstanding: usize,
    /// Record size in bytes.
    #[arg(long, default_value_t = 1_024)]
    bytes: usize,
    /// Append to two logs in turn, through the journal, instead of directly to one.
    #[arg(long)]
    journal: bool,
    /// Append through `Log` (direct) or `strandline-embed` (facade) instead of the shard's queue.
    #[arg(long, value_parser = ["direct", "facade"])]
    api: Option<String>,
}

fn main() {
    let Options { records, outstanding, bytes, journal, api } = Options::parse();
    // Everything fits one segment and no successor is preallocated, so the count includes no roll.
    let config = Config {
        segment_bytes: 64 << 20,
        arena_bytes: 8 << 20,
        outstanding_max: 1_024,
        idle_close_after: None,
        sync: if journal { SyncMode::Auto } else { SyncMode::Dsync },
        ..small()
    };
    let config = Config { batch_bytes_max: 64 << 10, commit_bytes_max: 2 << 20, read_bytes_max: 2 << 20, ..config };
    let mut machine = Machine::new(1, config);
    machine.journal = (16 << 20, 1 << 20);
    machine
        .start(None)
        .and_then(|_| machine.run(&[Step::OpenLog(0), Step::OpenLog(1), Step::Respond]))
        .expect("a store");
    let config = machine.config.clone();
    let running = machine.running();
    let opened = running.opened[&0].1.clone();
    let log = strandline_embed::Log::from(strandline::Log::simulated(
        opened.shared.id.clone(),
        opened,
        &config,
        running.queues[0].clone(),
    ));
    let is_facade = api.map(|api| api == "facade");
    let (queue, numbers) =
        (running.queues[0].clone(), [0, usize::from(journal)].map(|log| running.opened[&log].1.number));
    let shard = running.shards[0].as_mut().expect("it is open");
    let (value, limits) = (vec![7; bytes], BatchLimits { bytes_max: 64 << 10, records_max: 1_024 });
    let before = queue.counters.commits.load(std::sync::atomic::Ordering::Relaxed);
    let (mut submitted, mut in_flight) = (0, VecDeque::with_capacity(outstanding));
    while submitted < records || !in_flight.is_empty() {
        while submitted < records && in_flight.len() < outstanding {
            if let Some(is_facade) = is_facade {
                in_flight.push_back(strandline_append(&log, is_facade, &value));
                submitted += 1;
                continue;
            }
            let mut batch = BatchBuilder::with_buffer(limits, queue.payload());
            batch.push(&Record { value: Some(&value), ..Record::default() }).expect("capacity");
            let batch = batch.build().expect("a record");
            let log = numbers[submitted as usize % 2];
            in_flight.push_back(InFlight::Engine(
                queue.append(log, batch, Level::Durable, AppendPosition::Next).expect("capacity"),
            ));
            submitted += 1;
        }
        // Drain all appends before refilling, like callers that are acknowledged together and resubmit together.
        while let Some(mut pending) = in_flight.pop_front() {
            match pending.try_take() {
                Some(result) => drop(result.expect("durable")),
                None => {
                    in_flight.push_front(pending);
                    shard.turn().expect("a turn");
                }
            }
        }
    }
    let commits = queue.counters.commits.load(std::sync::atomic::Ordering::Relaxed) - before;
    println!("{records} {commits}");
}

enum InFlight {
    Engine(strandline::Appending),
    Facade(strandline_embed::Appending),
}

impl InFlight {
    fn try_take(&mut self) -> Option<strandline_embed::Result<strandline::Receipt>> {
        match self {
            InFlight::Engine(appending) => Some(appending.try_take()?.map_err(Into::into)),
            InFlight::Facade(appending) => appending.try_take(),
        }
    }
}

/// Counted with the engine, since the facade is inlined here.
#[inline(never)]
fn strandline_append(log: &strandline_embed::Log, is_facade: bool, value: &[u8]) -> InFlight {
    let record = Record { value: Some(value), ..Record::default() };
    if is_facade {
        return InFlight::Facade(log.submit(&record).expect("admitted"));
    }
    let mut batch = log.engine().batch();
    batch.push(&record).expect("fits");
    InFlight::Engine(log.engine().append(batch.build().expect("a record")).expect("admitted"))
}
