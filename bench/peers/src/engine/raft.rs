//! Gives each producer a Raft group in raft-engine, which keeps all groups in one log. `write` with `sync` returns
//! after an `fdatasync` that the leader of a write group issues for all its members.

use super::{Engine, Setting};
use anyhow::{Context as _, Result};
use protobuf::well_known_types::BytesValue;
use raft_engine::env::DefaultFileSystem;
use raft_engine::{Config, LogBatch, MessageExt, ReadableSize};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use strandline_measure::workdir;

const NAME: &str = "raft-engine";

/// The size of a log file (the default) and the purge threshold. The engine keeps half as many files again for
/// recycling, and prefills them all when it opens.
const FILE_MIB: u64 = 128;
const PURGE_MIB: u64 = 512;
const SMOKE_FILE_MIB: u64 = 4;
const SMOKE_PURGE_MIB: u64 = 16;

/// Entries that a group keeps.
const KEPT: u64 = 64;

/// An entry whose first bytes are its index.
#[derive(Clone)]
pub struct Indexed;

impl MessageExt for Indexed {
    type Entry = BytesValue;

    fn index(entry: &BytesValue) -> u64 {
        entry.value.first_chunk().copied().map_or(0, u64::from_le_bytes)
    }
}

/// The log, and the last index of each group.
pub struct Raft {
    pub(super) engine: raft_engine::Engine<DefaultFileSystem>,
    last: Vec<AtomicU64>,
    synced: bool,
}

impl Raft {
    /// Opens the engine with recycling and prefilling, and syncs the prefilled files.
    pub fn open(directory: &Path, setting: Setting) -> Result<Raft> {
        let (file, purge) = match setting.small {
            true => (SMOKE_FILE_MIB, SMOKE_PURGE_MIB),
            false => (FILE_MIB, PURGE_MIB),
        };
        let config = Config {
            target_file_size: ReadableSize::mb(file),
            purge_threshold: ReadableSize::mb(purge),
            enable_log_recycle: true,
            prefill_for_recycle: true,
            ..Config::default()
        };
        Raft::with_config(directory, config, setting.producers, setting.synced)
    }

    /// Opens it with `groups` empty logs. Compression is off, because the records are incompressible.
    pub fn with_config(directory: &Path, config: Config, groups: usize, synced: bool) -> Result<Raft> {
        let dir = directory.join(NAME).to_string_lossy().into_owned();
        let config = Config { dir, batch_compression_threshold: ReadableSize(0), ..config };
        let engine = raft_engine::Engine::open(config).context("cannot open the store")?;
        workdir::sync(directory)?;
        Ok(Raft { engine, last: (0..groups).map(|_| AtomicU64::new(0)).collect(), synced })
    }

    /// Appends one entry for each element of `groups`, in a single write. A group must have only one writer.
    pub fn write(&self, groups: &[usize], value: &[u8]) -> Result<()> {
        let mut batch = LogBatch::with_capacity(groups.len());
        for run in groups.chunk_by(usize::eq) {
            let entry = |number: &usize| {
                let index = self.last[*number].fetch_add(1, Ordering::Relaxed) + 1;
                let mut entry = BytesValue { value: value.to_vec(), ..BytesValue::default() };
                entry.value[..8].copy_from_slice(&index.to_le_bytes());
                entry
            };
            let entries: Vec<BytesValue> = run.iter().map(entry).collect();
            batch.add_entries::<Indexed>(group(run[0]), &entries).context("cannot build a batch")?;
        }
        self.engine.write(&mut batch, self.synced).map(drop).context("cannot write")
    }
}

impl Engine for Raft {
    fn append(&self, producer: usize, value: &[u8]) -> Result<()> {
        self.write(&[producer], value)
    }

    fn reclaim(&self) -> Result<()> {
        for (number, last) in self.last.iter().enumerate() {
            let last = last.load(Ordering::Relaxed);
            if last > 2 * KEPT {
                self.engine.compact_to(group(number), last - KEPT);
            }
        }
        self.engine.purge_expired_files().map(drop).context("cannot purge")
    }
}

pub(super) fn group(number: usize) -> u64 {
    number as u64 + 1
}
