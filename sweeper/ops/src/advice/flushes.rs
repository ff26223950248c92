//! Measures the latency of durable writes and checks that it is plausible.

use crate::error::{Exit, OpsError};
use serde::Serialize;
use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

const BLOCK: usize = 4096;
const BLOCKS: u64 = 256;
/// The measurement ends at whichever of these two limits it reaches first.
const WRITES_MAX: usize = 400;
const TIME_MAX: Duration = Duration::from_secs(3);

/// No drive flushes faster than this. A lower latency means that writes only reach a volatile cache.
const IMPLAUSIBLE_US: u64 = 15;
/// A higher latency suggests a rotating disk, or contention with another process.
const SLOW_US: u64 = 10_000;

/// The latency of a 4 KiB write followed by `fdatasync`.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Flushes {
    pub(crate) writes: usize,
    pub(crate) p50_us: u64,
    pub(crate) p99_us: u64,
}

impl Flushes {
    /// Repeatedly overwrites the blocks of one file, syncing after each write.
    pub(crate) fn measure(directory: &Path) -> Result<Flushes, OpsError> {
        let failed = |error: io::Error| OpsError::new(Exit::Failed, "disk", format!("a durable write failed: {error}"));
        let times = write(&directory.join("flushes")).map_err(failed)?;
        let at = |share: usize| times.get(times.len() * share / 100).copied().unwrap_or_default();
        Ok(Flushes { writes: times.len(), p50_us: at(50), p99_us: at(99) })
    }

    pub(crate) fn is_implausibly_fast(&self) -> bool {
        self.p50_us < IMPLAUSIBLE_US
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.p50_us > SLOW_US
    }
}

/// Returns the write latencies in microseconds, in ascending order.
fn write(path: &Path) -> io::Result<Vec<u64>> {
    let (file, block) = (File::create_new(path)?, [7; BLOCK]);
    // Write the whole file first, so that the measurement excludes block allocation.
    (0..BLOCKS).try_for_each(|index| file.write_all_at(&block, index * BLOCK as u64))?;
    file.sync_all()?;
    let (began, mut times) = (Instant::now(), Vec::new());
    while times.len() < WRITES_MAX && began.elapsed() < TIME_MAX {
        let started = Instant::now();
        file.write_all_at(&block, times.len() as u64 % BLOCKS * BLOCK as u64)?;
        file.sync_data()?;
        times.push(started.elapsed().as_micros().try_into().unwrap_or(u64::MAX));
    }
    times.sort_unstable();
    Ok(times)
}

impl fmt::Display for Flushes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p50 {} us, p99 {} us ({} writes of 4 KiB)", self.p50_us, self.p99_us, self.writes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn implausibly_fast_and_slow_flushes_are_detected() {
        let flushes = |p50_us| Flushes { writes: 1, p50_us, p99_us: p50_us };
        assert!(flushes(14).is_implausibly_fast() && !flushes(15).is_implausibly_fast());
        assert!(flushes(10_001).is_slow() && !flushes(10_000).is_slow());
    }
}
