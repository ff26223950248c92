//! Compares the reference broker and NATS JetStream over loopback with acks=all. See docs/benchmarks.md.
#![forbid(unsafe_code)]

mod catch_up;
mod compare;
mod consumer;
mod end_to_end;
mod jetstream;
mod outstanding;
mod paced;
mod producer;
mod report;
mod server;
mod syncs;

mod workload;

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};
use server::{Kind, Programs};
use std::path::PathBuf;
use std::process::ExitCode;
use strandline_count::count_within;
use strandline_measure::{Interrupt, runner, workdir};
use strandline_produce::kafka;
use tokio::runtime::Runtime;

/// Compares durable produce requests to the reference broker and NATS JetStream, in alternating rounds over loopback.
///
/// First checks with strace that both servers sync before they acknowledge.
#[derive(Debug, Parser)]
#[command(name = "strandline-network", version)]
struct Options {
    /// Path of a release build of strandline-broker
    #[arg(long, value_name = "FILE", default_value = "target/release/strandline-broker")]
    broker: PathBuf,
    /// Path of nats-server, version 2.14 or newer; without one, the broker is measured alone
    #[arg(long, value_name = "FILE", default_value = "nats-server")]
    nats: PathBuf,
    /// Create the temporary directory in DIR
    #[arg(long, value_name = "DIR", default_value = "target")]
    dir: PathBuf,
    /// Seconds per server, workload and round
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Number of rounds
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = count_within::<u32, 1, 1_000>)]
    rounds: u32,
    /// Measure only this server and skip the durability check
    #[arg(long, value_name = "NAME")]
    only: Option<Kind>,
    /// Runs in place of the comparison
    #[command(subcommand)]
    action: Option<Action>,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Measure the reference broker's producer-to-consumer latency with 1, 10 and 100 partitions
    EndToEnd {
        /// Records per second
        #[arg(long, value_name = "N", default_value_t = 2_000, value_parser = count_within::<u64, 1, 1_000_000>)]
        rate: u64,
    },
    /// Measure the reference broker's produce latency while consumers read a backlog from disk
    CatchUp {
        /// Records per second
        #[arg(long, value_name = "N", default_value_t = 2_000, value_parser = count_within::<u64, 1, 1_000_000>)]
        rate: u64,
        /// Size of the backlog in MiB
        #[arg(long, value_name = "N", default_value_t = 2_048, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
        old_mib: u64,
    },
    /// Internal: run one server and a producer under strace
    #[command(hide = true)]
    Marked {
        /// The server
        kind: Kind,
        /// How many records
        records: u64,
        /// Its directory
        directory: PathBuf,
    },
}

fn main() -> ExitCode {
    let options = Options::parse();
    let done = Interrupt::listen().context("cannot install signal handlers").and_then(|interrupt| {
        // Ctrl-C stops the servers too: report the interruption, not the errors that follow from it.
        run(&options, &Runtime::new()?, &interrupt).or_else(|error| interrupt.check().and(Err(error)))
    });
    runner::exit("strandline-network", done)
}

/// The context of a benchmark run.
struct Run<'a> {
    options: &'a Options,
    programs: &'a Programs,
    interrupt: &'a Interrupt,
    runner: runner::Runner<'a>,
    scratch: &'a std::path::Path,
}

fn run(options: &Options, runtime: &Runtime, interrupt: &Interrupt) -> Result<()> {
    let programs = Programs { broker: options.broker.clone(), nats: options.nats.clone() };
    if let Some(Action::Marked { kind, records, directory }) = &options.action {
        return syncs::marked(runtime, *kind, &programs, directory, *records);
    }
    let scratch = workdir::create(Some(&options.dir), "strandline-network-", None)?;
    let runner = runner::Runner::new(options.rounds, std::time::Duration::from_millis(300), interrupt);
    let run = Run { options, programs: &programs, interrupt, runner, scratch: scratch.path() };
    match options.action {
        None | Some(Action::Marked { .. }) => compare::run(&run, runtime),
        Some(Action::EndToEnd { rate }) => end_to_end::run(&run, rate),
        Some(Action::CatchUp { rate, old_mib }) => catch_up::run(&run, rate, old_mib),
    }
}
