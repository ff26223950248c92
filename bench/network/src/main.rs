//! Producers over loopback, acks=all: the reference broker and NATS JetStream in turn, in one run.
//!
//! Compiled only when asked for: no member of the workspace. See docs/BROKER.md.
#![forbid(unsafe_code)]

mod catch_up;
mod compare;
mod consumer;
mod end_to_end;
mod jetstream;
mod kafka;
mod outstanding;
mod paced;
mod producer;
mod report;
mod server;
mod syncs;
mod turn;
mod workload;

use anyhow::{Context as _, Result};
use clap::{Parser, Subcommand};
use server::{Kind, Programs};
use std::path::PathBuf;
use std::process::ExitCode;
use strandline_measure::{Interrupt, workdir};
use tokio::runtime::Runtime;

/// Has the reference broker and NATS JetStream take the same records over loopback, in turn, each durable before it is answered.
///
/// It first counts with strace whether they are.
#[derive(Debug, Parser)]
#[command(name = "strandline-network", version)]
struct Options {
    /// The reference broker, built for release
    #[arg(long, value_name = "FILE", default_value = "target/release/strandline-broker")]
    broker: PathBuf,
    /// nats-server 2.14 or newer
    #[arg(long, value_name = "FILE", default_value = "nats-server")]
    nats: PathBuf,
    /// Make the directory of the run inside this one
    #[arg(long, value_name = "DIR", default_value = "target")]
    dir: PathBuf,
    /// Seconds of a window
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Rounds: windows that each server has of each workload
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    rounds: u32,
    /// Run only this server, and count no syncs: to look at it alone
    #[arg(long, value_name = "NAME")]
    only: Option<Kind>,
    /// What is done in place of a run
    #[command(subcommand)]
    instead: Option<Instead>,
}

#[derive(Debug, Subcommand)]
enum Instead {
    /// From when a record was due to be sent until a consumer has it, with 1, 10 and 100 partitions of the reference broker
    EndToEnd {
        /// Records a second
        #[arg(long, value_name = "N", default_value_t = 2_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
        rate: u64,
    },
    /// What consumers that read old data do to a producer of the reference broker
    CatchUp {
        /// Records a second
        #[arg(long, value_name = "N", default_value_t = 2_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
        rate: u64,
        /// MiB of old data
        #[arg(long, value_name = "N", default_value_t = 2_048, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
        old_mib: u64,
    },
    /// What this program asks of itself under strace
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
    let Err(error) = done else { return ExitCode::SUCCESS };
    eprintln!("strandline-network: {}", strandline_measure::describe(&error));
    ExitCode::FAILURE
}

fn run(options: &Options, runtime: &Runtime, interrupt: &Interrupt) -> Result<()> {
    let programs = Programs { broker: options.broker.clone(), nats: options.nats.clone() };
    if let Some(Instead::Marked { kind, records, directory }) = &options.instead {
        return syncs::marked(runtime, *kind, &programs, directory, *records);
    }
    let place = workdir::create(Some(&options.dir), "strandline-network-", None)?;
    match &options.instead {
        None | Some(Instead::Marked { .. }) => compare::run(options, &programs, runtime, interrupt, place.path()),
        Some(Instead::EndToEnd { rate }) => end_to_end::run(options, *rate, &programs, interrupt, place.path()),
        Some(Instead::CatchUp { rate, old_mib }) => {
            catch_up::run(options, (*rate, *old_mib), &programs, interrupt, place.path())
        }
    }
}
