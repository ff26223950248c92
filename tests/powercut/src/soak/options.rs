//! Command-line options of `soak`.

use super::leak::Leak;
use clap::{Args, ValueEnum};
use std::path::PathBuf;

/// Storage under the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum On {
    /// The temporary directory.
    Disk,
    /// An in-memory FUSE file system.
    Fuse,
    /// Each for half of the time.
    Both,
}

/// Options of `soak`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Total duration in minutes. Each kind of storage needs at least 10 for a verdict on memory.
    #[arg(long, default_value_t = 30.0)]
    pub minutes: f64,
    /// Seed for the configuration and faults; thread scheduling is not seeded. Default: the next seed in the --record
    /// file, or 1.
    #[arg(long)]
    pub seed: Option<u64>,
    /// Storage to run on.
    #[arg(long, value_enum, default_value = "both")]
    pub on: On,
    /// Inject no faults or restarts: one process opens the store once.
    #[arg(long)]
    pub calm: bool,
    /// Inject this leak, as a negative control.
    #[arg(long, value_enum)]
    pub sabotage: Option<Leak>,
    /// Succeed only if the injected leak is detected and correctly identified.
    #[arg(long, requires = "sabotage")]
    pub expect_violation: bool,
    /// Append the result to this JSON Lines file (shared with `strandline-campaign`) and print a table of all its runs.
    #[arg(long, conflicts_with = "sabotage")]
    pub record: Option<PathBuf>,
    /// Write an SVG plot of memory, descriptor and disk use to this file.
    #[arg(long)]
    pub plot: Option<PathBuf>,
    /// Write the samples to this file as JSON.
    #[arg(long)]
    pub samples: Option<PathBuf>,
    /// Evaluate and plot a file written by --samples instead of running. With --record, also record that run.
    #[arg(long, conflicts_with_all = ["samples", "sabotage"])]
    pub again: Option<PathBuf>,
    /// Internal: run the job in this file as a child process.
    #[arg(long, hide = true)]
    pub job: Option<PathBuf>,
}
