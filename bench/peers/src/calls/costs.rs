//! The kernel's counters of what a run has cost.

use anyhow::{Context as _, Result};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use rustix::fs::{major, minor};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// The position of the completed flushes in a block device's `stat` file.
const FLUSHES_FIELD: usize = 15;

/// The counters at one moment.
pub struct Costs {
    pub time: Instant,
    /// Of this process and its servers.
    pub cpu: Duration,
    /// Of the whole drive. `None` if the file system is not on one block device.
    pub flushes: Option<u64>,
}

impl Costs {
    pub fn read(directory: &Path, servers: &[u32]) -> Result<Costs> {
        let time = Instant::now();
        let mut cpu = cpu_time(std::process::id())?;
        for server in servers {
            cpu += cpu_time(*server)?;
        }
        Ok(Costs { time, cpu, flushes: flushes(directory) })
    }

    /// The flushes per operation since an earlier moment, if known.
    pub fn flushes_per_operation(&self, before: &Costs, operations: f64) -> Option<f64> {
        Some((self.flushes? - before.flushes?) as f64 / operations)
    }
}

/// Includes the threads that have ended, and is finer than the ticks in `/proc`.
fn cpu_time(process: u32) -> Result<Duration> {
    let time = clock_getcpuclockid(Pid::from_raw(process.try_into()?)).and_then(|clock| clock.now());
    Ok(time.with_context(|| format!("cannot read the CPU time of process {process}"))?.into())
}

fn flushes(directory: &Path) -> Option<u64> {
    let device = directory.metadata().ok()?.dev();
    let counters = std::fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device))).ok()?;
    counters.split_whitespace().nth(FLUSHES_FIELD)?.parse().ok()
}
