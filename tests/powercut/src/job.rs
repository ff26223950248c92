//! Jobs and their results. Workloads and checks run in child processes, so that a hang or crash does not end the run.

use crate::history::{LogState, Step};
use crate::operation::{Operation, Span};
use crate::shape::{Io, Shape, Sync};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use strandline_tests::tiers::promise::Broken;

/// A job, passed to the child in a file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Job<T = Task> {
    /// The store's directory.
    pub root: PathBuf,
    /// The disk's clock file.
    pub clock: PathBuf,
    /// The file in which the child saves its result.
    pub result_path: PathBuf,
    /// The store's configuration.
    pub shape: Shape,
    pub task: T,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Task {
    /// Runs a workload until it reaches either limit.
    Work {
        /// Bytes written to the disk.
        bytes_max: u64,
        time_ms: u64,
    },
    /// Opens a store after a cut and reports violations.
    Check {
        /// For each log, the states that the history up to the cut allows.
        allowed_states: Vec<Vec<LogState>>,
        /// The event before which the workload was cut.
        position: u64,
        /// Set if the power was cut a second time, during an earlier check.
        again: Option<SecondCut>,
    },
}

/// A second cut.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SecondCut {
    /// The cut precedes this event in the earlier check's trace.
    pub position: u64,
    /// The earlier check's progress on each log.
    pub seen: Vec<CheckProgress>,
}

/// A check's progress on one log. Times are event counts of the check's own disk.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CheckProgress {
    pub log: usize,
    /// The end offset after recovery.
    pub end: u64,
    /// When the log had been read up to `end`.
    pub read: u64,
    /// When the following append was acknowledged, if it was.
    pub appended: Option<u64>,
}

/// The result of a workload.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WorkResult {
    /// Every request that it made.
    pub steps: Vec<Step>,
    /// When operations other than appends ran.
    pub spans: Vec<Span>,
    /// How often each operation ran.
    pub done: Vec<(Operation, u64)>,
    /// Journal frames with several entries.
    pub barriers: u64,
    /// How often a journal wrapped.
    pub laps: u64,
    /// The effective I/O and sync modes, which may differ from the configured ones.
    pub in_force: (Io, Sync),
}

/// The result of a check.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct CheckResult {
    pub violations: Vec<Broken>,
    /// Whether the kernel refused to mount the disk.
    pub refused: bool,
    /// Batches that were read and compared.
    pub batches: u64,
    /// Bytes past durable ends that opening cleared.
    pub torn_bytes: u64,
    /// The check's progress on each log, for a second cut.
    pub seen: Vec<CheckProgress>,
}

/// Saves a value as JSON for another process.
pub(crate) fn save<T: Serialize>(path: &Path, value: &T) -> io::Result<()> {
    std::fs::write(path, serde_json::to_vec(value)?)
}

/// Loads a value that [`save`] wrote.
pub(crate) fn load<T: for<'a> Deserialize<'a>>(path: &Path) -> io::Result<T> {
    Ok(serde_json::from_slice(&std::fs::read(path)?)?)
}

/// Formats violations, one per line.
pub(crate) fn format_violations(violations: &[Broken]) -> String {
    violations.iter().map(Broken::to_string).collect::<Vec<_>>().join("\n  ")
}
