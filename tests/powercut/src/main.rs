//! Power-cut tests of a store on a real file system. The file system runs on a loop device backed by a FUSE file, which
//! records every write and flush. From that trace, the test builds the images that power cuts would have left, mounts
//! each, opens the store, and checks that everything acknowledged before the cut is present.
//!
//! `faults` serves the store's directory through FUSE and fails its operations. `soak` checks a long run for leaks.
//!
//! This crate is internal to Strandline's tests. Its interface can change in any release.
#![forbid(unsafe_code)]

mod archive;
mod check;
mod child;
mod clock;
mod compactor;
mod consumer;
mod content;
mod controls;
mod cut;
mod disk;
mod drives;
mod error;
mod faults;
mod features;
mod fuse;
mod history;
mod hostile;
mod image;
mod job;
mod mounted;
mod mover;
mod operation;
mod options;
mod report;
mod run;
mod server;
mod shape;
mod soak;
mod table;
mod watch;
mod work;

use clap::Parser;
use controls::{expected_violations, judge};
use error::{RunError, system};
use options::{Options, TestCommand};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use strandline_measure::Interrupt;
use strandline_tests::record;
use strandline_tests::tiers::controls::Tier;

/// Set once this process has its own mount namespace.
const INSIDE: &str = "STRANDLINE_POWERCUT_INSIDE";

fn main() -> ExitCode {
    let options = Options::parse();
    let job = match &options.other {
        Some(TestCommand::Faults(faults)) => &faults.job,
        Some(TestCommand::Soak(soak)) => &soak.job,
        Some(TestCommand::Controls(_) | TestCommand::Drives(_) | TestCommand::Hostile(_)) => &None,
        None => &options.job,
    };
    let ended = match (job, &options.other) {
        (Some(job), other) => run_job(job, other.as_ref()).map(|()| true),
        (None, _) if std::env::var_os(INSIDE).is_none() => Err(enter_namespace()),
        (None, Some(TestCommand::Faults(options))) => faults::run(options),
        (None, Some(TestCommand::Soak(options))) => soak::run(options),
        (None, Some(TestCommand::Controls(options))) => controls::run(options),
        (None, Some(TestCommand::Hostile(options))) => hostile::run(options),
        (None, Some(TestCommand::Drives(options))) => drives::run(options),
        (None, None) => run(&options),
    };
    match ended {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("strandline-powercut: {error}");
            ExitCode::from(2)
        }
    }
}

/// Re-executes this program in a private mount namespace, so that its mounts disappear however it exits. Returns only
/// on failure.
fn enter_namespace() -> RunError {
    let program = match std::env::current_exe() {
        Ok(program) => program,
        Err(source) => return RunError::System { doing: "the path of this program", source },
    };
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation", "private", "--"]).arg(program).args(std::env::args_os().skip(1));
    RunError::Program { program: "unshare", source: command.env(INSIDE, "1").exec() }
}

/// Runs the power cuts, and returns whether the test passed.
fn run(options: &Options) -> Result<bool, RunError> {
    let seed = options.seed.unwrap_or_else(|| next_seed(options.record.as_deref(), report::TIER, options.fs.name()));
    let options = &Options { seed: Some(seed), ..options.clone() };
    let report =
        run::Run::new(options, Interrupt::listen_without_exit().map_err(system("installing signal handlers"))?)?
            .run()?;
    print!("{report}");
    println!("{}", serde_json::to_string(&report).map_err(|error| system("the report")(error.into()))?);
    keep_record(options.record.as_deref(), &report.run());
    let verdict = match options.expect_violation {
        true => expected_violations(options.sabotage, Tier::T3)
            .and_then(|expected_violations| judge(expected_violations, &report.broken)),
        false => report.verdict(options.mode != Some(cut::Mode::Prefix)),
    };
    Ok(report_verdict(verdict))
}

/// Prints the reason for a failure, and returns whether the test passed.
fn report_verdict(verdict: Result<(), String>) -> bool {
    if let Err(why) = &verdict {
        eprintln!("strandline-powercut: {why}");
    }
    verdict.is_ok()
}

/// The seed after those recorded for this tier and file system, or 1.
fn next_seed(record: Option<&Path>, tier: &str, file_system: &str) -> u64 {
    let runs = record.map(record::read).unwrap_or_default();
    let of_tier = runs.iter().filter(|run| run.tier == tier && run.file_system == file_system);
    of_tier.map(|run| run.to).max().unwrap_or(1)
}

/// Appends a run to the `--record` file, and prints a table of all its runs.
fn keep_record(path: Option<&Path>, run: &record::Run) {
    if let Some(path) = path {
        record::add(path, run);
        print!("{}", record::table(&record::read(path)));
    }
}

/// Call it while the process has one thread.
fn drop_root() -> rustix::io::Result<()> {
    use rustix::process::{DumpableBehavior, Gid, Signal, Uid};
    use strandline_testkit::child::NOBODY;
    rustix::thread::set_thread_groups(&[])?;
    rustix::thread::set_thread_gid(Gid::from_raw(NOBODY))?;
    rustix::thread::set_thread_uid(Uid::from_raw(NOBODY))?;
    // A change of user resets both.
    rustix::process::set_dumpable_behavior(DumpableBehavior::Dumpable)?;
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))
}

/// The entry point of a child process.
fn run_job(file: &Path, other: Option<&TestCommand>) -> Result<(), RunError> {
    // The parent serves this process's disk, so the child must not outlive it.
    let _ = rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL));
    match other {
        Some(TestCommand::Faults(_)) => return faults::run_job(file),
        Some(TestCommand::Soak(_)) => return soak::run_job(file),
        Some(TestCommand::Controls(_) | TestCommand::Drives(_) | TestCommand::Hostile(_)) | None => {}
    }
    let job: job::Job = job::load(file).map_err(system("reading a job"))?;
    drop_root().map_err(|errno| system("becoming an ordinary user")(errno.into()))?;
    let saved = match job.task {
        job::Task::Work { .. } => job::save(&job.result_path, &work::work(&job)),
        job::Task::Check { .. } => job::save(&job.result_path, &check::check(&job)),
    };
    saved.map_err(system("saving an answer"))
}
