//! Injected leaks, the negative controls for the growth test.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::path::Path;

/// The bytes of memory or disk leaked per round.
const BYTES: usize = 64 << 10;

/// A deliberate leak of the process under load, once a second. The engine itself has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub(crate) enum Leak {
    /// Leak 64 KiB of memory per second.
    Memory,
    /// Leak one file descriptor per second.
    Descriptor,
    /// Leave one 64 KiB file per second in the store's directory.
    Disk,
}

impl Leak {
    /// Leaks once. `round` must be unique within `root`.
    pub(crate) fn leak(self, root: &Path, round: u64) -> std::io::Result<()> {
        match self {
            // Without `black_box`, the optimizer would remove the allocation.
            Leak::Memory => std::mem::forget(std::hint::black_box(vec![round as u8 | 1; BYTES])),
            Leak::Descriptor => std::mem::forget(File::open("/dev/null")?),
            Leak::Disk => std::fs::write(root.join(format!("leaked-{round}")), vec![1; BYTES])?,
        }
        Ok(())
    }
}
