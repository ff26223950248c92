//! Gives each producer its own walrus topic, since a topic has one lock and would serialize their syncs. With
//! `SyncEach`, each append is one `pwrite` to a descriptor opened with `O_SYNC`, followed by an `fsync`.
//!
//! walrus frees data only once it is read, and removes files hours later, so it always writes to new blocks.

use super::{Engine, Setting};
use anyhow::{Context as _, Result};
use walrus_rust::{FsyncSchedule, ReadConsistency, Walrus};

/// The log, and the names of its topics.
pub struct WalrusLog {
    log: Walrus,
    topics: Vec<String>,
}

impl WalrusLog {
    /// Opens the log in `WALRUS_DATA_DIR`.
    pub fn open(setting: Setting) -> Result<WalrusLog> {
        let schedule = if setting.synced { FsyncSchedule::SyncEach } else { FsyncSchedule::NoFsync };
        let consistency = ReadConsistency::StrictlyAtOnce;
        let log = Walrus::with_consistency_and_schedule(consistency, schedule).context("cannot open the store")?;
        Ok(WalrusLog { log, topics: (0..setting.producers).map(|producer| format!("topic-{producer}")).collect() })
    }
}

impl Engine for WalrusLog {
    fn append(&self, producer: usize, value: &[u8]) -> Result<()> {
        self.log.append_for_topic(&self.topics[producer], value).context("cannot append")
    }
}
