//! The jobs that child processes run, and their results.

use super::model::Model;
use super::plan::End;
use super::{inspect, load};
use crate::error::{RunError, system};
use crate::job::{load, save};
use crate::server::lock;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Mutex;
use strandline_tests::tiers::promise::{Broken, Promise};

/// A job, passed to the child in a file. Its clock counts how often the fault has fired.
pub(crate) type Job = crate::job::Job<Task>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Task {
    /// Creates a store with data in every log.
    Create,
    /// Runs the script with a fault armed.
    Load {
        /// The current contents of the logs.
        models: Vec<Model>,
        /// Whether the fault fires only once.
        once: bool,
        /// Whether the fault discards unsynced data.
        drops: bool,
        /// How the script ends.
        end: End,
    },
    /// Checks all logs and appends to them, with no fault armed.
    Check {
        /// The expected contents of the logs.
        models: Vec<Model>,
        /// Whether to close the store afterwards.
        closes: bool,
    },
}

/// The result of a job.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct JobResult {
    /// The expected contents of the logs after the job.
    pub models: Vec<Model>,
    pub violations: Vec<Broken>,
    /// The number of calls that returned.
    pub calls: u64,
    /// The number of calls that failed.
    pub refused: u64,
    /// The first few error messages.
    pub refusals: Vec<String>,
    /// The error, if an append to the idle log failed after the fault had ended.
    pub quiet: Option<String>,
    /// The number of durably acknowledged batches that were checked.
    pub checked: u64,
}

/// The panic messages of all threads.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Runs the job in `file` and saves its result.
pub(crate) fn run_job(file: &Path) -> Result<(), RunError> {
    std::panic::set_hook(Box::new(|panic| lock(&PANICS).push(panic.to_string())));
    let job: Job = load(file).map_err(system("reading a job"))?;
    let mut result = match &job.task {
        Task::Create => load::create(&job),
        Task::Load { models, once, drops, end } => load::load(&job, models, (*once, *drops), *end),
        Task::Check { models, closes } => inspect::check_all(&job, models, *closes),
    };
    result.violations.extend(lock(&PANICS).iter().map(|panic| Broken::new(Promise::Survives, panic.clone())));
    save(&job.result_path, &result).map_err(system("saving an answer"))
}
