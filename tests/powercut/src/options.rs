//! Command-line options.

use crate::controls::ControlOptions;
use crate::cut::Mode;
use crate::mounted::FileSystem;
use crate::shape::{Defect, Io, Sync};
use clap::{Parser, Subcommand};
use std::path::PathBuf;

/// Simulate power cuts under a store on a real file system and verify recovery. Needs root, /dev/fuse and loop devices.
#[derive(Clone, Debug, Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
pub(crate) struct Options {
    /// A test to run instead of power cuts.
    #[command(subcommand)]
    pub other: Option<TestCommand>,
    /// File system to test.
    #[arg(long, value_enum, default_value = "ext4")]
    pub fs: FileSystem,
    /// Total number of power cuts.
    #[arg(long, default_value_t = 400)]
    pub cuts: u64,
    /// Power cuts per workload.
    #[arg(long, default_value_t = 40)]
    pub cuts_each: u64,
    /// Seed for workloads, configurations and cuts; thread scheduling is not seeded. Default: the next seed for this
    /// file system in the --record file, or 1.
    #[arg(long)]
    pub seed: Option<u64>,
    /// Which unflushed writes a cut loses. Default: each mode in turn.
    #[arg(long, value_enum)]
    pub mode: Option<Mode>,
    /// Direct or buffered I/O. Default: each in turn.
    #[arg(long, value_enum)]
    pub io: Option<Io>,
    /// How appends are made durable. Default: each method in turn.
    #[arg(long, value_enum)]
    pub sync: Option<Sync>,
    /// Stop after this many seconds, even if cuts remain.
    #[arg(long)]
    pub seconds: Option<u64>,
    /// End each workload after it has written this many MiB to the disk.
    #[arg(long, default_value_t = 24)]
    pub write_mb: u64,
    /// Inject this defect into the store.
    #[arg(long, value_enum)]
    pub sabotage: Option<Defect>,
    /// Stop at the first violation, and succeed only if it is of a kind expected for the injected defect.
    #[arg(long, requires = "sabotage")]
    pub expect_violation: bool,
    /// Append the result to this JSON Lines file (shared with `strandline-campaign`) and print a table of all its runs.
    #[arg(long, conflicts_with = "sabotage")]
    pub record: Option<PathBuf>,
    /// Save the disk image and workload history of each violation in this directory.
    #[arg(long)]
    pub keep: Option<PathBuf>,
    /// Internal: run the job in this file as a child process.
    #[arg(long, hide = true)]
    pub job: Option<PathBuf>,
}

/// Subcommands.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum TestCommand {
    /// Inject file system errors under a store, one case at a time, and verify its data. Needs root and /dev/fuse.
    Faults(crate::faults::Options),
    /// Fail each drive of a broker under live clients, and cut the power of all. Needs root, /dev/fuse and loop devices.
    Drives(crate::drives::Options),
    /// Run a mixed load with faults and check for memory, descriptor and disk leaks. Needs root and /dev/fuse.
    Soak(crate::soak::Options),
    /// Check that power cuts and faults detect each injected defect. Needs root, /dev/fuse and loop devices.
    Controls(ControlOptions),
    /// Run a command with an in-memory directory in which it can trigger I/O errors. Needs root and /dev/fuse.
    Hostile(crate::hostile::Options),
}
