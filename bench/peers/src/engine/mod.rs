//! Engines: ours and its peers behind the one verb that they share.
//!
//! Each is set up as its own documentation advises for a log that is kept short: what is old is given up, so that files are used again by
//! whoever can.

mod fjall;
mod grouped;
mod groups;
mod naive;
mod okaywal;
mod ours;
mod partitions;
mod raft;
mod service;
mod walrus;

use crate::workload::{Layout, Mode};
use anyhow::{Result, bail};
use serde::{Deserialize, Serialize};
use std::path::Path;
use strandline_measure::{Interrupt, Until, Window};

/// An engine that is open.
pub trait Engine: Send + Sync {
    /// Appends one record, and returns when it is durable. `producer` is the number of the calling thread, from 0.
    fn append(&self, producer: usize, value: &[u8]) -> Result<()>;

    /// One thread that keeps so many appends in flight. Only for engines with a verb that does not wait.
    fn outstanding(&self, depth: usize, _value: &[u8], _until: Until<'_>, _window: &mut Window) -> Result<()> {
        bail!("this engine cannot keep {depth} appends in flight on one thread")
    }

    /// Gives up what is old. Called now and then from a thread of its own while others append.
    fn tidy(&self) -> Result<()> {
        Ok(())
    }

    /// Commits that the engine itself counted as durable, where it has such a count.
    fn commits(&self) -> Option<u64> {
        None
    }

    /// Closes it in order.
    fn close(self: Box<Self>) -> Result<()> {
        Ok(())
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
    /// Small files, where only the way is tried.
    pub small: bool,
    /// Whether appends are durable. They are not only to see that the check finds that.
    pub synced: bool,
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
    /// All that are measured.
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

    /// The package that it comes from; `None` for what is written here.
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

    /// Whether it is ours.
    pub fn is_ours(self) -> bool {
        matches!(self, Kind::Strandline | Kind::StrandlinePosix)
    }

    /// Whether one thread may have many appends in flight.
    pub fn has_outstanding(self) -> bool {
        self.is_ours()
    }

    /// Whether it keeps thousands of logs, as many Raft groups in one process have them.
    pub fn has_groups(self) -> bool {
        self.is_ours() || self == Kind::RaftEngine
    }

    /// Whether it can be told not to sync.
    pub fn can_be_unsynced(self) -> bool {
        !matches!(self, Kind::Okaywal)
    }

    /// Whether what it does to be durable are ring operations, which strace does not see.
    pub fn has_ring(self) -> bool {
        self == Kind::Strandline
    }

    /// Opens it in an empty directory, with files ready to be used again where it uses files again.
    pub fn open(self, directory: &Path, setting: Setting, interrupt: &Interrupt) -> Result<Box<dyn Engine>> {
        let backend = if self.has_ring() { strandline::Backend::Uring } else { strandline::Backend::Posix };
        if let (Layout::Partitions(case), Mode::Service(records)) = (setting.layout, setting.mode) {
            return service::open(self, directory, case, records, backend);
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
            Kind::Walrus => Box::new(walrus::OfTopics::open(setting)?),
            Kind::Fjall => Box::new(fjall::Journal::open(directory, setting)?),
            Kind::Naive => match setting.layout {
                Layout::Partitions(case) => Box::new(partitions::BufferedFiles::open(directory, case)?),
                _ => Box::new(naive::Naive::open(directory, setting)?),
            },
            Kind::NaiveGrouped => Box::new(grouped::Grouped::open(directory, setting)?),
        })
    }

    /// What its process has to find in its environment.
    pub fn environment(self, directory: &Path) -> Vec<(&'static str, std::ffi::OsString)> {
        match self {
            // It prints a line for every append to standard output unless it is told to be quiet.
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
        Setting { producers: 1, layout: Layout::Native, mode: Mode::Each, small: true, synced: true }
    }
}
