//! A common append interface to Strandline and its peers.
//!
//! Each engine is configured as its documentation advises for short retention. Old data is deleted, so that engines
//! that can recycle files do so.

mod fjall;
mod grouped;
mod groups;
mod naive;
mod okaywal;
mod ours;
mod partitions;
mod raft;
pub mod service;
mod walrus;

pub use raft::Indexed;

use crate::workload::{Layout, Mode};
use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;
use strandline_measure::{Interrupt, Until, Window, poisson_arrivals};

/// An engine that is open.
pub trait Engine: Send + Sync {
    /// Appends one record, and returns when it is durable. `producer` is the number of the calling thread, from 0.
    fn append(&self, producer: usize, value: &[u8]) -> Result<()>;

    /// Keeps `depth` appends in flight on one thread. Only engines with a non-blocking append implement this.
    fn outstanding(&self, depth: usize, _value: &[u8], _until: Until<'_>, _window: &mut Window) -> Result<()> {
        bail!("this engine cannot keep {depth} appends in flight on one thread")
    }

    /// Appends for `time`, counting latency from each arrival. Only the `service` workloads implement this.
    fn open_loop(&self, _: Arrivals, _time: Duration, _value: &[u8], _: &Interrupt, _: &mut Window) -> Result<()> {
        bail!("this workload has no open loop")
    }

    /// Deletes old data. Called periodically from a separate thread while others append.
    fn reclaim(&self) -> Result<()> {
        Ok(())
    }

    /// The engine's own count of durable commits, if it has one.
    fn commits(&self) -> Option<u64> {
        None
    }

    /// Closes the engine cleanly.
    fn close(self: Box<Self>) -> Result<()> {
        Ok(())
    }
}

/// Poisson arrivals. The seed determines their times and their logs.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Arrivals {
    pub records_per_second: f64,
    pub seed: u64,
    /// They come at twice the rate for this long, and then pause as long.
    pub burst: Option<Duration>,
}

impl Arrivals {
    pub fn steady(records_per_second: f64, seed: u64) -> Arrivals {
        Arrivals { records_per_second, seed, burst: None }
    }

    /// The time of each batch, from the start.
    fn schedule(self, batch_records: usize) -> impl Iterator<Item = Duration> {
        poisson_arrivals(self.records_per_second / batch_records as f64, self.seed).map(move |steady| {
            let Some(burst) = self.burst else { return steady };
            let busy = steady / 2;
            busy + burst * busy.div_duration_f64(burst) as u32
        })
    }
}

/// How an engine is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting {
    /// How many threads append.
    pub producers: usize,
    /// Which logs they append to.
    pub layout: Layout,
    pub mode: Mode,
    /// Whether to use small files, for functional checks.
    pub small: bool,
    /// Whether appends are durable. False only for the negative control of the durability check.
    pub synced: bool,
    pub route: Route,
}

/// Strandline's write route in the `service` workloads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Route {
    #[default]
    Auto,
    Journal,
    Direct,
}

/// All engines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, clap::ValueEnum)]
pub enum Kind {
    /// Strandline on io_uring.
    Strandline,
    /// Strandline on the POSIX backend, whose syncs strace can see.
    StrandlinePosix,
    /// A write-ahead log with group commit.
    Okaywal,
    /// TiKV's multi-group Raft log.
    RaftEngine,
    /// A write-ahead log with topics.
    Walrus,
    /// The journal of a key-value store.
    Fjall,
    /// One locked file, with write and fdatasync per record; in `written`, a buffered file per log.
    Naive,
    /// One pre-written file with group commit; no checksums or recovery.
    NaiveGrouped,
}

impl Kind {
    /// The engines measured by default.
    pub const MEASURED: [Kind; 7] =
        [Kind::Strandline, Kind::Okaywal, Kind::RaftEngine, Kind::Walrus, Kind::Fjall, Kind::Naive, Kind::NaiveGrouped];

    /// Its name in reports and options.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Strandline => "strandline",
            Kind::StrandlinePosix => "strandline-posix",
            Kind::Okaywal => "okaywal",
            Kind::RaftEngine => "raft-engine",
            Kind::Walrus => "walrus",
            Kind::Fjall => "fjall",
            Kind::Naive => "naive",
            Kind::NaiveGrouped => "naive-grouped",
        }
    }

    /// The package that provides the engine, or `None` if it is implemented here.
    pub fn package(self) -> Option<&'static str> {
        match self {
            Kind::Strandline | Kind::StrandlinePosix => Some("strandline"),
            Kind::Okaywal => Some("okaywal"),
            Kind::RaftEngine => Some("raft-engine"),
            Kind::Walrus => Some("walrus-rust"),
            Kind::Fjall => Some("fjall"),
            Kind::Naive | Kind::NaiveGrouped => None,
        }
    }

    /// Whether the engine is Strandline.
    pub fn is_ours(self) -> bool {
        matches!(self, Kind::Strandline | Kind::StrandlinePosix)
    }

    /// Whether one thread may have many appends in flight.
    pub fn has_outstanding(self) -> bool {
        self.is_ours()
    }

    /// Whether the engine supports thousands of logs, as a process with many Raft groups needs.
    pub fn has_groups(self) -> bool {
        self.is_ours() || self == Kind::RaftEngine
    }

    /// Whether syncing can be disabled.
    pub fn can_be_unsynced(self) -> bool {
        !matches!(self, Kind::Okaywal)
    }

    /// Whether the engine syncs through io_uring, which strace cannot see.
    pub fn has_ring(self) -> bool {
        self == Kind::Strandline
    }

    /// Opens the engine in an empty directory, and prepares spare files if it recycles them.
    pub fn open(self, directory: &Path, setting: Setting, interrupt: &Interrupt) -> Result<Box<dyn Engine>> {
        let backend = if self.has_ring() { strandline::Backend::Uring } else { strandline::Backend::Posix };
        if let (Layout::Partitions(case), Mode::Service(records) | Mode::Growing(records)) =
            (setting.layout, setting.mode)
        {
            return service::open(self, directory, case, records, setting, backend);
        }
        Ok(match self {
            Kind::Strandline | Kind::StrandlinePosix => match setting.layout {
                Layout::Native => Box::new(ours::Ours::open(directory, setting, backend)?),
                Layout::Groups => Box::new(groups::Groups::open(directory, setting.producers, backend)?),
                Layout::Partitions(case) => {
                    Box::new(partitions::Strandline::open(directory, (case, setting.mode), backend, interrupt)?)
                }
            },
            Kind::Okaywal => Box::new(okaywal::Okaywal::open(directory, setting)?),
            Kind::RaftEngine => match setting.layout {
                Layout::Partitions(case) => Box::new(partitions::RaftEngine::open(directory, case, interrupt)?),
                _ => Box::new(raft::Raft::open(directory, setting)?),
            },
            Kind::Walrus => Box::new(walrus::WalrusLog::open(setting)?),
            Kind::Fjall => Box::new(fjall::Journal::open(directory, setting)?),
            Kind::Naive => match setting.layout {
                Layout::Partitions(case) => Box::new(partitions::BufferedFiles::open(directory, case)?),
                _ => Box::new(naive::Naive::open(directory, setting)?),
            },
            Kind::NaiveGrouped => Box::new(grouped::Grouped::open(directory, setting)?),
        })
    }

    /// The environment variables that the engine's process needs.
    pub fn environment(self, directory: &Path) -> Vec<(&'static str, std::ffi::OsString)> {
        match self {
            // Without WALRUS_QUIET, walrus prints a line to stdout for every append.
            Kind::Walrus => {
                vec![("WALRUS_QUIET", "1".into()), ("WALRUS_DATA_DIR", directory.join("walrus").into_os_string())]
            }
            _ => Vec::new(),
        }
    }
}

impl Setting {
    /// One producer, small files, durable.
    #[cfg(test)]
    pub fn small() -> Setting {
        Setting {
            producers: 1,
            layout: Layout::Native,
            mode: Mode::Each,
            small: true,
            synced: true,
            route: Route::Auto,
        }
    }
}
