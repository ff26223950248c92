//! Times everything that users call, against the fastest peer with the same durability.
//!
//! A [row](rows) is one comparison. Each of its sides runs a [workload](workloads) on one engine, in a [child
//! process](part). Each workload checks what it reads, and afterwards what was stored. Servers listen on loopback.

mod costs;
mod measure;
mod ours;
pub mod part;
mod peers;
mod process;
mod programs;
mod ratios;
mod report;
mod rows;
mod session;
mod values;
mod wire;
mod workloads;

use anyhow::{Context as _, Result, ensure};
use measure::Timing;
use rows::Row;
use session::Session;
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline_measure::{Host, Interrupt, Load, workdir};
use strandline_settings::text::count_within;

const SMOKE_TIMING: Timing = Timing { warm_up: Duration::from_millis(50), length: Duration::from_millis(300) };

/// The arguments of `calls`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Run only the rows whose name starts with NAME, such as queue or read.scan [default: all]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Rounds per row [default: 3; --smoke: 1]
    #[arg(long, value_name = "N", value_parser = count_within::<u32, 1, 1_000>)]
    rounds: Option<u32>,
    /// Seconds per side and round, unless the work ends sooner or is one call [default: 1 to 3, by row]
    #[arg(long, value_name = "S", value_parser = parse_seconds)]
    seconds: Option<Duration>,
    /// The directory with Kafka's jars, for the rows named compact; bench/peers/kafka/pom.xml fetches them
    #[arg(long, value_name = "DIR")]
    kafka_jars: Option<PathBuf>,
    /// Print the rows and their sides, and run nothing
    #[arg(long)]
    list: bool,
    /// Run each installed side once at a tiny size, as a functional check
    #[arg(long)]
    smoke: bool,
}

impl Options {
    fn rounds(&self) -> u32 {
        self.rounds.unwrap_or(if self.smoke { 1 } else { 3 })
    }

    /// The selected rows, at the requested size and length.
    fn rows(&self) -> Result<Vec<Row>> {
        let mut rows = rows::select(&self.names)?;
        for row in &mut rows {
            if self.smoke {
                row.shrink();
                row.timing = SMOKE_TIMING;
            }
            if let Some(length) = self.seconds {
                row.timing.length = length;
            }
        }
        Ok(rows)
    }
}

fn parse_seconds(text: &str) -> Result<Duration, String> {
    match text.parse() {
        Ok(seconds @ 0.1..=3_600.0) => Ok(Duration::from_secs_f64(seconds)),
        _ => Err("expected a number from 0.1 to 3600".to_owned()),
    }
}

/// Runs the rows in a temporary directory in `parent`. A side that fails is reported, and the others go on.
pub fn run(options: &Options, parent: Option<&Path>, interrupt: &Interrupt) -> Result<()> {
    let rows = options.rows()?;
    if options.list {
        print!("{}", report::list(&rows));
        return Ok(());
    }
    let scratch = workdir::create(parent, "strandline-peers-", None)?;
    let mut host = Host::probe(scratch.path());
    let load = Load::watch();
    let mut session = Session::new(options, scratch.path(), interrupt);
    let mut results = Vec::new();
    // An interrupted run still prints the rows that it has finished.
    let finished = rows.iter().try_for_each(|row| session.measure(row).map(|result| results.push(result)));
    host.cores_of_others = load.cores_of_others();
    print!("{}\n\n{}", host.summary(), report::tables(&results));
    let removed = workdir::remove(scratch.path()).context("cannot remove the working directory");
    finished.and(removed)?;
    let failed = results.iter().filter(|result| result.has_failed()).count();
    ensure!(failed == 0, "a side has failed in {failed} of {} rows", results.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_may_be_a_fraction() {
        assert_eq!(parse_seconds("0.5"), Ok(Duration::from_millis(500)));
        for text in ["0", "-1", "NaN", "inf", "3601", "soon"] {
            assert!(parse_seconds(text).is_err(), "{text}");
        }
    }
}
