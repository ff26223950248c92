//! Appends single-chunk entries to one okaywal log that all producers share. `commit` returns after an `fdatasync` that
//! one waiting thread issues for the group.

use super::{Engine, Setting};
use anyhow::{Context as _, Result};
use okaywal::{Configuration, LogVoid, WriteAheadLog};
use std::path::Path;
use strandline_measure::workdir;

const NAME: &str = "okaywal";

/// The segment and buffer sizes. With large records, the defaults (1 MiB segments, checkpointed at 768 KiB, and a
/// 16 KiB buffer) roll hundreds of times per second.
const SEGMENT_BYTES: u32 = 64 << 20;
const SMOKE_SEGMENT_BYTES: u32 = 4 << 20;
const BUFFER_BYTES: usize = 256 << 10;

/// Segments created during the warm-up.
const SEGMENTS_AHEAD: usize = 4;

/// The log. Checkpointed segments are recycled immediately.
pub struct Okaywal(WriteAheadLog);

impl Okaywal {
    /// Opens the log, then writes and checkpoints a few segments so that there are files to recycle.
    pub fn open(directory: &Path, setting: Setting) -> Result<Okaywal> {
        let segment_bytes = if setting.small { SMOKE_SEGMENT_BYTES } else { SEGMENT_BYTES };
        let configured = Configuration::default_for(directory.join(NAME))
            .preallocate_bytes(segment_bytes)
            .checkpoint_after_bytes(u64::from(segment_bytes) / 4 * 3)
            .buffer_bytes(BUFFER_BYTES);
        let log = Okaywal(configured.open(LogVoid).context("cannot open the store")?);
        for _ in 0..SEGMENTS_AHEAD {
            log.append(0, &[0; 64])?;
            log.0.checkpoint_active().context("cannot checkpoint")?;
        }
        workdir::sync(directory)?;
        Ok(log)
    }
}

impl Engine for Okaywal {
    fn append(&self, _producer: usize, value: &[u8]) -> Result<()> {
        let mut entry = self.0.begin_entry().context("cannot begin an entry")?;
        entry.write_chunk(value).context("cannot write")?;
        entry.commit().map(drop).context("cannot commit")
    }

    fn close(self: Box<Self>) -> Result<()> {
        self.0.shutdown().context("cannot close the store")
    }
}
