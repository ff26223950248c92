//! The `naive` engine has one growing file and one lock, and calls `write` and `fdatasync` for each record.

use super::{Engine, Setting};
use anyhow::{Context as _, Result};
use std::fs::File;
use std::io::{Seek, Write};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

/// Writes wrap around at this size, to bound disk usage.
const FILE_BYTES: u64 = 2 << 30;

/// The file and its write position.
pub struct Naive {
    file: Mutex<(File, u64)>,
    synced: bool,
}

impl Naive {
    /// Creates the file.
    pub fn open(directory: &Path, setting: Setting) -> Result<Naive> {
        let file = File::create_new(directory.join("log")).context("cannot create the log file")?;
        file.sync_all().context("cannot sync the log file")?;
        Ok(Naive { file: Mutex::new((file, 0)), synced: setting.synced })
    }
}

impl Engine for Naive {
    fn append(&self, _producer: usize, value: &[u8]) -> Result<()> {
        let mut locked = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        let (file, written) = &mut *locked;
        if *written + value.len() as u64 > FILE_BYTES {
            file.rewind().context("cannot rewind the file")?;
            *written = 0;
        }
        file.write_all(value).context("cannot write")?;
        *written += value.len() as u64;
        if self.synced { file.sync_data().context("cannot sync") } else { Ok(()) }
    }
}
