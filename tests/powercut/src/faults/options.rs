//! Command-line options of `faults`.

use crate::shape::Defect;
use clap::Args;
use std::path::PathBuf;

/// Options of `faults`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Number of cases.
    #[arg(long, default_value_t = 200)]
    pub cases: u64,
    /// Seed for cases and configurations; thread scheduling is not seeded. Default: the next seed in the --record file,
    /// or 1.
    #[arg(long)]
    pub seed: Option<u64>,
    /// Run only this case.
    #[arg(long)]
    pub case: Option<u64>,
    /// Fail the K-th operation of the case's kind, counting from 1. Operation counts vary slightly between runs.
    #[arg(long, requires = "case")]
    pub k: Option<u64>,
    /// Stop after this many seconds, even if cases remain.
    #[arg(long)]
    pub seconds: Option<u64>,
    /// Inject this defect into the store.
    #[arg(long, value_enum)]
    pub sabotage: Option<Defect>,
    /// Stop at the first violation, and succeed only if it is of a kind expected for the injected defect.
    #[arg(long, requires = "sabotage")]
    pub expect_violation: bool,
    /// Append the result to this JSON Lines file (shared with `strandline-campaign`) and print a table of all its runs.
    #[arg(long, conflicts_with = "sabotage")]
    pub record: Option<PathBuf>,
    /// Internal: run the job in this file as a child process.
    #[arg(long, hide = true)]
    pub job: Option<PathBuf>,
}
