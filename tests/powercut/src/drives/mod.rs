//! A broker with three drives under live clients: each fault of one drive, and power cuts of all.

mod atomic;
mod clients;
mod cuts;
mod host;
mod outages;
mod replicated;
mod transfers;

use crate::error::RunError;
use crate::mounted::FileSystem;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Either a violation or a failure of the test itself.
type Error = Box<dyn std::error::Error + Send + Sync>;
type Outcome<T = ()> = Result<T, Error>;

/// The stored data contradicts what was acknowledged. The negative control has to end with this error.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Violation(String);

/// Puts `context` before an error's message. A [`Violation`] remains one.
fn with_context(error: Error, context: &str) -> Error {
    let message = format!("{context}: {error}");
    if error.is::<Violation>() { Violation(message).into() } else { message.into() }
}

/// Arguments of `drives`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// The directory with the `strandline` and `strandline-broker` programs.
    #[arg(long, default_value = "target/release")]
    programs: PathBuf,
    /// The file system of the drives.
    #[arg(long, value_enum, default_value = "xfs")]
    fs: FileSystem,
    /// Number of power cuts.
    #[arg(long, default_value_t = 300)]
    cuts: usize,
    /// Chooses the writes that a cut drops.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Skip the outages of single drives.
    #[arg(long)]
    only_cuts: bool,
    /// Cut the power under the facade's atomic writes instead of a broker.
    #[arg(long)]
    atomic: bool,
    /// With `--atomic`: use one drive, on which a small atomic write takes a single flush.
    #[arg(long, requires = "atomic")]
    one_drive: bool,
    /// Cut the power of a leader and its replica under atomic writes, and promote either.
    #[arg(long)]
    replicated: bool,
    /// Negative control: one drive loses flushed writes too. Succeeds only if that is noticed.
    #[arg(long)]
    lying_drive: bool,
}

pub(crate) fn run(options: &Options) -> Result<bool, RunError> {
    let result = match options {
        Options { replicated: true, .. } => replicated::run(options),
        Options { atomic: true, .. } => atomic::run(options),
        Options { only_cuts: false, lying_drive: false, .. } => outages::run(options).and_then(|()| cuts::run(options)),
        _ => cuts::run(options),
    };
    match &result {
        Ok(()) => println!("no violation"),
        Err(error) => println!("{error}"),
    }
    Ok(if options.lying_drive { result.is_err_and(|error| error.is::<Violation>()) } else { result.is_ok() })
}

/// Waits until `holds` returns true, and returns the elapsed time.
fn wait_for(what: &str, limit: Duration, mut holds: impl FnMut() -> bool) -> Outcome<Duration> {
    let started = Instant::now();
    while !holds() {
        if started.elapsed() > limit {
            return Err(format!("not within {limit:?}: {what}").into());
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(started.elapsed())
}
