//! The workloads. Each module has their settings, a trait for the engines, and the load that runs on it.

pub mod beside;
pub mod cluster;
pub mod compact;
pub mod logs;
pub mod pool;
pub mod queue;
pub mod table;

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};
use std::fmt::Debug;
use std::path::Path;
use std::time::{Duration, Instant};
use strandline_measure::workdir;

/// How long the last copy may take to catch up after a run.
const CATCH_UP: Duration = Duration::from_secs(10);

/// A workload with its settings.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Workload {
    Cluster(cluster::Settings),
    Drain(queue::Settings),
    Latency(queue::Settings),
    Pool(queue::Settings),
    Table(table::Settings),
    Logs(logs::Settings),
    Compact(compact::Settings),
    Beside(beside::Settings),
}

impl Workload {
    /// The workload that stores what this one reads. It runs first, in a process of its own.
    pub fn fill(self) -> Option<Workload> {
        match self {
            Workload::Table(settings) => settings.fill().map(Workload::Table),
            Workload::Logs(settings) => settings.fill().map(Workload::Logs),
            _ => None,
        }
    }

    /// Whether other runs may have used its data before. An engine may do work at its first opening that it then saves.
    pub fn can_reuse_fill(self) -> bool {
        !matches!(self, Workload::Table(table::Settings { operation: table::Operation::Open, .. }))
    }

    /// Reduces its data to the size of a smoke run.
    pub fn shrink(&mut self) {
        match self {
            Workload::Cluster(settings) => {
                settings.groups = settings.groups.min(3);
                settings.idle_partitions = settings.idle_partitions.min(10);
            }
            Workload::Drain(settings) | Workload::Latency(settings) | Workload::Pool(settings) => {
                settings.jobs = 1_024;
            }
            Workload::Table(settings) => settings.rows = 2_000,
            Workload::Logs(settings) => {
                settings.data.mib = if settings.data.batch == 1 { 1 } else { 4 };
                settings.prefill_mib = 0;
            }
            Workload::Compact(settings) => {
                settings.mib = 4;
                settings.keys = 1_000;
            }
            Workload::Beside(settings) => {
                settings.records_per_second = 2_000;
                settings.partition_mib = 1;
            }
        }
    }
}

impl From<cluster::Settings> for Workload {
    fn from(settings: cluster::Settings) -> Workload {
        Workload::Cluster(settings)
    }
}

impl From<table::Settings> for Workload {
    fn from(settings: table::Settings) -> Workload {
        Workload::Table(settings)
    }
}

impl From<logs::Settings> for Workload {
    fn from(settings: logs::Settings) -> Workload {
        Workload::Logs(settings)
    }
}

impl From<compact::Settings> for Workload {
    fn from(settings: compact::Settings) -> Workload {
        Workload::Compact(settings)
    }
}

impl From<beside::Settings> for Workload {
    fn from(settings: beside::Settings) -> Workload {
        Workload::Beside(settings)
    }
}

/// Removes the files below a directory from the page cache.
pub fn make_cold(directory: &Path) -> Result<()> {
    // Only clean pages can be evicted.
    workdir::sync(directory)?;
    // A store that is open may delete a file during the first pass.
    workdir::drop_cached(directory).or_else(|_| workdir::drop_cached(directory))
}

/// Waits until an engine reports that it has stored exactly what it has acknowledged.
async fn await_stored<T: Debug + PartialEq>(what: &str, expected: T, read: impl AsyncFn() -> Result<T>) -> Result<()> {
    let started = Instant::now();
    loop {
        let stored = read().await?;
        if stored == expected {
            return Ok(());
        }
        ensure!(started.elapsed() < CATCH_UP, "{what}: {stored:?} is stored, but {expected:?} was acknowledged");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
