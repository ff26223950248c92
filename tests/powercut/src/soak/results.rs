//! Soak results, as plain data that can be saved and evaluated again.

use super::protocol::Counted;
use super::sample::Sample;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use strandline_tests::tiers::promise::Broken;

/// The result of one part of a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PartResult {
    /// The file system under the store.
    pub on: String,
    pub took_s: f64,
    /// One sample for each second in which the store was open.
    pub samples: Vec<Sample>,
    /// When each process ended, in seconds.
    pub ends: Vec<f64>,
    /// How often each event occurred.
    pub faults: BTreeMap<String, u64>,
    /// The number of kills and power cuts.
    pub crashes: u64,
    /// The number of file system operations that faults affected.
    pub struck: u64,
    pub counted: Counted,
    /// The number of durably acknowledged batches that were checked.
    pub checked: u64,
    /// The number of calls that failed during a fault.
    pub refused: u64,
    /// The first few error messages.
    pub refusals: Vec<String>,
    /// The violations found.
    pub broken: Vec<Broken>,
}

/// A whole run, as saved by `--samples`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RunResult {
    pub seed: u64,
    pub kernel: String,
    pub commit: String,
    /// When the run ended, in UTC.
    pub date: String,
    /// The result of each part.
    pub courses: Vec<PartResult>,
}
