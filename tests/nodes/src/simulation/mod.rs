//! The command line. A `campaign` runs each history in a process of its own.
//!
//! A `plan` lists a history's steps. They act on a `cluster`, whose nodes each run the `application` with its `clients`
//! and `network`, and suffer `faults` and `disasters`. The `oracle` judges what the clients and the `checks` see.
//! Before that, a history runs `drills` on nodes of their own. `coverage` counts what could have failed.
//!
//! The histories of `members` run `strandline-cluster` in place of that application.

#[macro_use]
mod trace;

mod application;
mod campaign;
mod checks;
mod clients;
mod cluster;
mod consumers;
mod coverage;
mod disasters;
mod drills;
mod faults;
mod flood;
mod history;
mod members;
mod metadata;
mod network;
mod oracle;
mod plan;
mod scenarios;

use clap::Parser;
use std::os::unix::process::CommandExt;
use std::process::ExitCode;
use strandline_sweeper::node::Defect;

/// Simulates whole nodes. Exits with 1 after a violation.
#[derive(Parser)]
enum Command {
    /// Run many histories, and print how often each feature met each fault.
    Run {
        /// The number of histories.
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
        histories: u32,
        /// The first seed.
        #[arg(long, default_value_t = 0)]
        first: u32,
        /// List every seed that fails, instead of shrinking the first.
        #[arg(long)]
        keep_going: bool,
        /// Run only this drill of each seed.
        #[arg(long, value_parser = drills::parse_name)]
        drill: Option<&'static str>,
        /// Run histories of strandline-cluster instead.
        #[arg(long, conflicts_with = "drill")]
        cluster: bool,
    },
    /// Inject each defect, and run ordinary histories until one shows it.
    Controls {
        /// The most histories for one defect.
        #[arg(long, default_value_t = 3_000)]
        histories: u32,
    },
    /// Run one history, and print its steps, calls and warnings.
    Replay {
        #[command(flatten)]
        case: Case,
        /// Print only the outcome.
        #[arg(long)]
        quiet: bool,
    },
    /// Leave out the steps that a failing history does not need, and replay the rest.
    Shrink(Case),
    /// Run a fixed history of a full queue or disk, or of a cluster.
    Scenario {
        /// Without one, the names are listed.
        name: Option<String>,
        /// It determines the timing.
        #[arg(long, default_value_t = 0)]
        seed: u64,
    },
}

/// One history.
#[derive(Clone, Default, clap::Args)]
struct Case {
    /// It determines the configuration, the steps and all timing.
    seed: u64,
    /// Run only the steps with these numbers.
    #[arg(long, value_delimiter = ',', num_args = 0.., value_parser = clap::value_parser!(u16).range(..plan::STEPS as i64))]
    steps: Option<Vec<u16>>,
    /// Inject this defect.
    #[arg(long, value_parser = campaign::parse_defect)]
    defect: Option<Defect>,
    /// Make the drives that are XFS break this guarantee.
    #[arg(long, value_enum)]
    lie: Option<crate::kernel::xfs::Lie>,
    /// Run only this drill.
    #[arg(long, value_parser = drills::parse_name)]
    drill: Option<&'static str>,
    /// It is a history of strandline-cluster.
    #[arg(long, conflicts_with_all = ["drill", "lie"])]
    cluster: bool,
}

/// Starts the program again with the same addresses as in every other run, since a node hashes and compares some.
/// The arguments occupy the heap, so `--quiet` moves to a variable of constant length.
fn replay(case: Case, is_quiet: bool) -> std::io::Result<()> {
    const QUIET: &str = "SIMULATION_QUIET";
    if let Some(quiet) = std::env::var_os(QUIET) {
        return history::run(case, quiet == "1");
    }
    crate::kernel::disable_aslr();
    Err(case.command()?.arg0("strandline-nodes").env(QUIET, if is_quiet { "1" } else { "0" }).exec())
}

pub(crate) fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Run { histories, first, keep_going, drill, cluster } => {
            let seeds = u64::from(first)..u64::from(first) + u64::from(histories);
            campaign::run(seeds, keep_going, &Case { drill, cluster, ..Case::default() })
        }
        Command::Controls { histories } => campaign::run_controls(histories as usize),
        Command::Replay { case, quiet } => replay(case, quiet).map(|()| true),
        Command::Scenario { name, seed } => scenarios::run(name, seed).map(|()| true),
        Command::Shrink(case) => campaign::shrink(case),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(if error.kind() == std::io::ErrorKind::Unsupported { crate::UNSUPPORTED } else { 2 })
        }
    }
}
