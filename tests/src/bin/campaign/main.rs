//! `strandline-campaign` runs the test tiers at any size, on every core. It resumes where the last run ended, appends
//! its result to a record, and prints a dated table. On a violation, it prints the case number and the command that
//! reproduces it, and exits with code 1.
#![forbid(unsafe_code)]

mod work;

use clap::{Args, Parser, Subcommand};
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;
use strandline_tests::record::{self, Host, Run};
use strandline_tests::tiers::controls::{self, By};
use strandline_tests::tiers::kills;
use work::{Ended, Tier};

/// Run long crash, fault-injection and corruption tests against the store.
#[derive(Debug, Parser)]
#[command(name = "strandline-campaign", version)]
struct Cli {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Random histories of 1,000 operations and 5 crashes, one per seed.
    T1(Size),
    /// Every sequence of up to 3 operations, with every crash point and every subset of unflushed writes.
    T1b(Size),
    /// Crashes during compaction of keyed logs, one history per seed.
    Tables(Size),
    /// kill -9 of a process writing real files in the temporary directory.
    T2(Size),
    /// Fail each I/O operation of two scripts with each error, once and permanently.
    T5(Size),
    /// Every bit flip and every truncation of every file of a small store.
    T6(Size),
    /// Sweeper passes over corrupt stores, on tmpfs or in the temporary directory.
    T6Sweep(Size),
    /// Negative controls: check that each injected defect is detected by the expected tier.
    Controls,
    /// Print a table of recorded runs.
    Table {
        /// A file written by --record.
        record: PathBuf,
    },
    /// Internal: the process that t2 kills.
    #[command(hide = true)]
    KillChild,
}

/// The size of a run.
#[derive(Clone, Debug, Args)]
struct Size {
    /// First case. Default: the next case for this tier in the --record file, or 0.
    #[arg(long)]
    from: Option<u64>,
    /// Number of cases. Default: all; tiers with unlimited cases need this or --minutes.
    #[arg(long, visible_aliases = ["cycles", "cases"])]
    seeds: Option<u64>,
    /// Stop after this many minutes.
    #[arg(long)]
    minutes: Option<f64>,
    /// Cases to run in parallel. Default: one per core.
    #[arg(long)]
    threads: Option<usize>,
    /// Append the result to this JSON Lines file and print a table of all its runs.
    #[arg(long)]
    record: Option<PathBuf>,
}

fn kill_child() -> Command {
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.arg("kill-child");
    command
}

fn main() -> ExitCode {
    match Cli::parse().what {
        What::T1(size) => run(Tier::T1, &size),
        What::T1b(size) => run(Tier::T1b, &size),
        What::Tables(size) => run(Tier::Tables, &size),
        What::T2(size) => run(Tier::T2, &size),
        What::T5(size) => run(Tier::T5, &size),
        What::T6(size) => run(Tier::T6, &size),
        What::T6Sweep(size) => run(Tier::T6Sweep, &size),
        What::Controls => run_controls(),
        What::Table { record } => {
            print!("{}", record::table(&record::read(&record)));
            ExitCode::SUCCESS
        }
        What::KillChild => {
            kills::child();
            ExitCode::SUCCESS
        }
    }
}

fn run(tier: Tier, size: &Size) -> ExitCode {
    let mut runs = size.record.as_deref().map(record::read).unwrap_or_default();
    let on = match tier {
        Tier::T2 => record::temp_file_system(),
        Tier::T6Sweep => "tmpfs".to_owned(),
        _ => record::SIMULATED.to_owned(),
    };
    let from = size.from.unwrap_or_else(|| record::next(&runs, tier.name(), &on));
    let cases = tier.cases().map(|cases| cases.saturating_sub(from));
    let Some(count) = size.seeds.into_iter().chain(cases).min().or(size.minutes.map(|_| u64::MAX - from)) else {
        eprintln!("{} has unlimited cases: pass --seeds or --minutes", tier.name());
        return ExitCode::from(2);
    };
    let threads = size.threads.or_else(|| std::thread::available_parallelism().ok().map(Into::into)).unwrap_or(1);
    let limit = size.minutes.map(|minutes| Duration::from_secs_f64(minutes * 60.0));
    eprintln!("{}: from {from}, {threads} threads", tier.name());
    let host = Host::probe(on); // Read the commit now, since HEAD may move during the run.
    let ended = work::run(tier, from..from + count, threads, limit);
    for (number, text) in &ended.violations {
        println!("{} {number}: {text}", tier.name());
        println!("repeat it with: strandline-campaign {} --from {number} --seeds 1", tier.name());
    }
    let failed = !ended.violations.is_empty();
    let done = run_of(tier, from, &ended, host);
    if let Some(path) = &size.record {
        record::add(path, &done);
    }
    runs.push(done);
    print!("{}", record::table(&runs));
    if failed { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

fn run_of(tier: Tier, from: u64, ended: &Ended, host: Host) -> Run {
    Run {
        runs: ended.runs,
        of: tier.cases(),
        tally: ended.tally,
        seconds: ended.seconds,
        violations: ended.violations.len() as u64,
        ..Run::ended(tier.name(), (from, ended.to), host)
    }
}

fn run_controls() -> ExitCode {
    let mut failed = controls::missing();
    failed.iter().for_each(|missing| println!("{missing}"));
    for control in controls::table() {
        let tier = control.tier().map_or("none".to_owned(), |tier| format!("{tier:?}"));
        let started = std::time::Instant::now();
        let (verdict, text) = match controls::run(&control, kill_child) {
            Ok(text) if control.is_run_elsewhere() => ("elsewhere", text),
            Ok(text) if matches!(control.by, By::Aid(_)) => ("no defect", text),
            Ok(text) => ("noticed", text),
            Err(text) => {
                failed.push(control.defect.to_string());
                ("MISSED", text)
            }
        };
        let text: String = text.chars().take(160).collect();
        println!("| {} | {tier} | {verdict} | {:.1} s | {text} |", control.defect, started.elapsed().as_secs_f64());
    }
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
