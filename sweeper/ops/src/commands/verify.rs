//! `verify`: checks segments, journals and the manifest for corruption.

use super::verify_segments::{ScanReport, verify_segments};
use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::print::print;
use crate::text::{bytes, count, duration};
use clap::Args;
use serde::Serialize;
use std::fmt;
use std::time::Instant;

/// The minimum duration for which the time and rate are printed.
const RATE_SHOWN_AFTER_MS: u64 = 1_000;

/// Arguments of `verify`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Verify {
    /// Topics to check (default: all).
    topics: Vec<String>,
    /// Segments to read in parallel, 1 to 64 (default: 4 per core).
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
    /// Also download and check the catalog and the segments in the bucket.
    #[arg(long)]
    remote: bool,
}

/// The result of a verification and its duration.
#[derive(Clone, Debug, Serialize)]
struct Verified {
    #[serde(flatten)]
    found: ScanReport,
    took_ms: u64,
}

impl Verify {
    pub(super) fn run(&self, globals: &Globals) -> Result<Exit, OpsError> {
        let began = Instant::now();
        let bucket = self.remote.then(|| super::restore::bucket_of(&globals.settings()?, "--remote")).transpose()?;
        let found = verify_segments(globals, globals.root()?, &self.topics, self.jobs, bucket.as_ref())?;
        let exit = if found.is_intact() { Exit::Well } else { Exit::Found };
        print(globals, &Verified { found, took_ms: began.elapsed().as_millis().try_into().unwrap_or(u64::MAX) })?;
        Ok(exit)
    }
}

impl fmt::Display for Verified {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Verified { found, took_ms } = self;
        found.damage.iter().try_for_each(|damage| writeln!(f, "{damage}"))?;
        found
            .manifest
            .iter()
            .chain(&found.journal)
            .chain(&found.keys)
            .chain(&found.bucket)
            .try_for_each(|damage| writeln!(f, "{damage}"))?;
        let (segments, batches) = (count(found.segments, "segment"), count(found.batches, "batch"));
        write!(f, "{segments}, {batches}, {}", bytes(found.bytes))?;
        // The rate of a short run is not representative of the drive.
        if *took_ms >= RATE_SHOWN_AFTER_MS {
            let rate = u128::from(found.bytes) * 1_000 / u128::from(*took_ms);
            write!(f, " in {} ({} a second)", duration(took_ms - took_ms % 100), bytes(rate as u64))?;
        }
        if found.gone > 0 {
            write!(f, "; {} deleted or rewritten during the scan", count(found.gone, "segment"))?;
        }
        writeln!(f, ": {}", if found.is_intact() { "all is well" } else { "damaged" })?;
        if found.remote_skipped > 0 {
            writeln!(f, "not read: {} in the bucket only; use --remote", count(found.remote_skipped, "segment"))?;
        }
        Ok(())
    }
}
