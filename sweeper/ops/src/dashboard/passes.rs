//! Status of the sweeper's workers.

use crate::service::AdminService;
use serde::Serialize;
use std::fmt::Display;
use strandline_sweeper::worker::{Pass, Worker};

/// Reports are truncated to this many lines.
const LINES_MAX: usize = 100;

/// A worker's health and latest report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct WorkerStatus {
    /// `retention`, `orphans`, `compaction`, `scrub` or `tiering`.
    pub worker: &'static str,
    /// Whether the worker is alive, is not stuck, and completed its last pass.
    pub is_well: bool,
    /// Number of passes so far.
    pub passes: u64,
    /// End of the last successful pass, in Unix milliseconds.
    pub last_done_at_ms: Option<u64>,
    /// Start of the running pass, if any, in Unix milliseconds.
    pub under_way_since_ms: Option<u64>,
    /// Why the last pass was skipped, if it was.
    pub skipped: Option<String>,
    /// Lines of the most recent report.
    pub report: Vec<String>,
}

/// Returns the status of every worker; empty without a sweeper.
#[must_use]
pub fn of(service: &AdminService) -> Vec<WorkerStatus> {
    let Some(sweeper) = &service.sweeper else { return Vec::new() };
    let retention = status(sweeper.retention());
    let others = [
        sweeper.orphans().map(status),
        sweeper.compaction().map(status),
        sweeper.scrub().map(status),
        sweeper.tiering().map(status),
    ];
    [Some(retention)].into_iter().chain(others).flatten().collect()
}

fn status<P: Pass<Report: Display>>(worker: &Worker<P>) -> WorkerStatus {
    let health = worker.health();
    WorkerStatus {
        worker: P::NAME,
        is_well: worker.is_well(),
        passes: health.passes,
        last_done_at_ms: health.last_done_at_ms,
        under_way_since_ms: health.under_way_since_ms,
        skipped: health.last_skip.as_ref().map(ToString::to_string),
        report: health.last_report.map(|report| lines(&report.to_string())).unwrap_or_default(),
    }
}

fn lines(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = text.lines().take(LINES_MAX).map(str::to_owned).collect();
    let more = text.lines().count() - lines.len();
    if more > 0 {
        lines.push(format!("... and {more} more lines"));
    }
    lines
}
