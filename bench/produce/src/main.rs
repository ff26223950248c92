//! The `partitions` workload through the reference broker. See docs/benchmarks.md.
#![forbid(unsafe_code)]

use anyhow::{Context as _, Result};
use clap::Parser;
use kafka_protocol::messages::ProduceRequest;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;
use strandline_client::Client;
use strandline_count::count_within;
use strandline_measure::partitions::{ensure_fits, wait_for_writes_of};
use strandline_measure::table::{header, thousands};
use strandline_measure::{Host, Interrupt, Load, Skew, Stats, Until, Window, noise, runner, workdir};
use strandline_produce::kafka::{self, PRODUCE};

const TOPIC: &str = "bench";
const IN_FLIGHT: usize = 64;
const RECORD_BYTES: usize = 1 << 10;

/// Measures Produce with acks=all against a new strandline-broker over loopback.
///
/// One connection keeps 64 requests in flight, each with one 1 KiB record for a random partition.
#[derive(Debug, Parser)]
#[command(version)]
struct Options {
    /// Partition counts to measure
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1,100")]
    #[arg(value_parser = count_within::<u16, 1, 1_000>)]
    partitions: Vec<u16>,
    /// Payload per partition count; the default is three journal sizes
    #[arg(long, value_name = "N", default_value_t = 768, value_parser = clap::value_parser!(u64).range(1..=1 << 20))]
    payload_mib: u64,
    /// Path of strandline-broker [default: next to this program]
    #[arg(long, value_name = "FILE")]
    broker: Option<PathBuf>,
    /// Create the temporary directory in DIR [default: target]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

fn main() -> ExitCode {
    runner::exit("strandline-produce", run(&Options::parse()))
}

fn run(options: &Options) -> Result<()> {
    let (interrupt, load, bytes) = (Interrupt::listen()?, Load::watch(), options.payload_mib << 20);
    let program = options.broker.clone().unwrap_or(std::env::current_exe()?.with_file_name("strandline-broker"));
    let dir = workdir::create(options.dir.as_deref(), "strandline-produce-", None)?;
    ensure_fits(dir.path(), bytes)?;
    let (store, mut table) = (dir.path().join("store"), header(">Partitions | >Records/s | >p50 ms | >p99 ms"));
    for &partitions in &options.partitions {
        let measured = measure(&program, &store, partitions.into(), bytes, &interrupt);
        interrupt.check()?; // Ctrl-C stops the broker too, which causes other errors.
        let Stats { records_per_second, p50_us, p99_us, .. } = measured?;
        let rate = thousands(records_per_second);
        table += &format!("| {partitions} | {rate} | {:.2} | {:.2} |\n", p50_us / 1e3, p99_us / 1e3);
        std::fs::remove_dir_all(&store).context("cannot remove the store")?;
        workdir::sync(dir.path())?;
    }
    let host = Host { cores_of_others: load.cores_of_others(), ..Host::probe(dir.path()) };
    print!("{}\n\n{table}", host.summary());
    Ok(())
}

fn measure(program: &Path, store: &Path, partitions: usize, bytes: u64, interrupt: &Interrupt) -> Result<Stats> {
    let (mut broker, address) = strandline_produce::start_broker(&mut Command::new(program), store)?;
    let mut sender = Client::connect(address)?;
    let mut receiver = Client::over(sender.stream.try_clone()?);
    kafka::create_topic(&mut sender, TOPIC, partitions, None)?;
    let (topic, batch) = (kafka::name(TOPIC), kafka::batch([noise(RECORD_BYTES).into()])?);
    let requests: Vec<_> = (0..partitions).map(|partition| kafka::produce(&topic, partition, batch.clone())).collect();
    for request in &requests {
        kafka::check_response(&sender.ask(PRODUCE, request)?)?;
    }
    wait_for_writes_of(broker.process().id(), interrupt)?;

    let (mut pick, mut window) = (Skew::Uniform.picker(partitions, 0), Window::without_series());
    let submit = || sender.send(PRODUCE, &requests[pick()]).context("cannot send a request");
    let wait = |()| kafka::check_response(&receiver.receive::<ProduceRequest>(PRODUCE)?);
    let load = Until::new(Duration::MAX, bytes, interrupt).appending(RECORD_BYTES);
    window.timed(|window| load.pipelined(IN_FLIGHT, window, submit, wait))?;
    Ok(window.stats())
}
