//! Runs a job in a child process, and kills it if it hangs.

use crate::error::{RunError, system};
use crate::job::{load, save};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use strandline_measure::Interrupt;
use strandline_testkit::process::ChildGuard;

pub(crate) enum Outcome<T> {
    /// The job saved its result.
    Finished(T),
    /// The job left no result. Holds its exit status and standard error.
    Died(String),
}

/// How to run a job's process.
pub(crate) struct ChildSpec<'a> {
    /// The arguments that precede `--job`.
    pub arguments: &'a [&'a str],
    /// The file in which the job saves its result.
    pub result_path: &'a Path,
    /// The directory for the job file and standard error.
    pub temp_dir: &'a Path,
    /// A job that runs longer than this is considered hung.
    pub limit: Duration,
    /// Unblocks the child before it is killed.
    pub release: &'a dyn Fn(),
}

/// Unblocks a child that is still running, so that its guard can kill it.
struct ReleaseOnDrop<'a> {
    child: ChildGuard,
    release: &'a dyn Fn(),
}

impl Drop for ReleaseOnDrop<'_> {
    fn drop(&mut self) {
        if !matches!(self.child.try_wait(), Ok(Some(_))) {
            (self.release)();
        }
    }
}

/// The file that captures a job's standard error.
#[derive(Debug)]
pub(crate) struct StderrFile(PathBuf);

impl StderrFile {
    /// Describes a job's exit: `status`, followed by what it printed.
    pub(crate) fn describe_exit(&self, status: impl std::fmt::Display) -> String {
        let output = std::fs::read_to_string(&self.0).unwrap_or_default();
        format!("{status}: {}", output.trim())
    }
}

/// Saves `job` in `directory` and builds the command that runs this program on it.
///
/// # Errors
/// The files cannot be written, or this program's path is unknown.
pub(crate) fn job_command(
    job: &impl Serialize,
    arguments: &[&str],
    directory: &Path,
) -> Result<(Command, StderrFile), RunError> {
    let job_path = directory.join("job");
    save(&job_path, job).map_err(system("writing a job"))?;
    let stderr_path = directory.join("stderr");
    let stderr = File::create(&stderr_path).map_err(system("creating a job's stderr file"))?;
    let program = std::env::current_exe().map_err(system("the path of this program"))?;
    let mut command = Command::new(program);
    command.args(arguments).arg("--job").arg(&job_path).stderr(stderr);
    Ok((command, StderrFile(stderr_path)))
}

/// Runs a job and waits for its result. Fails if the job cannot be started or the run is interrupted.
pub(crate) fn run<T: for<'a> Deserialize<'a>>(
    job: &impl Serialize,
    spec: &ChildSpec<'_>,
    interrupt: &Interrupt,
) -> Result<Outcome<T>, RunError> {
    let (mut command, stderr) = job_command(job, spec.arguments, spec.temp_dir)?;
    command.stdin(Stdio::null()).stdout(Stdio::null());
    // An earlier job's result must not be mistaken for this one's.
    let _ = std::fs::remove_file(spec.result_path);
    let child = ChildGuard::spawn(&mut command).map_err(system("starting a job"))?;
    let mut running = ReleaseOnDrop { child, release: spec.release };
    let since = Instant::now();
    let cancelled = || interrupt.check().is_err() || since.elapsed() > spec.limit;
    let status = running.child.poll_exit(Duration::from_micros(500), cancelled).map_err(system("waiting for a job"))?;
    interrupt.check().or(Err(RunError::Interrupted))?;
    let ended = status.map_or_else(|| format!("no answer within {:?}", spec.limit), |status| status.to_string());
    match load(spec.result_path) {
        Ok(result) => Ok(Outcome::Finished(result)),
        Err(_) => Ok(Outcome::Died(stderr.describe_exit(ended))),
    }
}
