//! The `partitions` workload: durable single-record appends to many logs of a new store with default settings.
//! `strandline-bench` and `strandline-peers` share its cases, its choice of logs and its setup.

use crate::Producers::{self, Outstanding, Threads};
use crate::Skew::{self, Uniform, Zipf};
use crate::{Interrupt, mib};
use anyhow::{Result, ensure};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

/// Nothing is deleted, so a round ends after this much payload unless the user sets a higher minimum.
pub const ROUND_BYTES_MAX: u64 = 1 << 30;

/// Logs that are created to estimate the disk space of the rest.
const SAMPLE_LOGS: usize = 16;

/// The parameters of one case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Case {
    /// Number of logs.
    pub logs: usize,
    /// Concurrency.
    pub producers: Producers,
    /// Payload of each append.
    pub record_bytes: usize,
    /// How each append chooses its log.
    pub skew: Skew,
}

const fn case(logs: usize, producers: Producers, kib: usize, skew: Skew) -> Case {
    Case { logs, producers, record_bytes: kib << 10, skew }
}

/// All cases with their names, in run order.
pub const CASES: [(&str, Case); 14] = [
    ("1 log, 64 x 1 KiB", case(1, Outstanding(64), 1, Uniform)),
    ("16 logs, 64 x 1 KiB, uniform", case(16, Outstanding(64), 1, Uniform)),
    ("16 logs, 64 x 1 KiB, zipf", case(16, Outstanding(64), 1, Zipf)),
    ("100 logs, 64 x 1 KiB, uniform", case(100, Outstanding(64), 1, Uniform)),
    ("100 logs, 64 x 1 KiB, zipf", case(100, Outstanding(64), 1, Zipf)),
    ("1000 logs, 64 x 1 KiB, uniform", case(1_000, Outstanding(64), 1, Uniform)),
    ("1000 logs, 64 x 1 KiB, zipf", case(1_000, Outstanding(64), 1, Zipf)),
    ("1000 logs, 64 threads x 1 KiB, uniform", case(1_000, Threads(64), 1, Uniform)),
    ("1000 logs, 64 threads x 1 KiB, zipf", case(1_000, Threads(64), 1, Zipf)),
    ("100 logs, 64 x 16 KiB, uniform", case(100, Outstanding(64), 16, Uniform)),
    ("100 logs, 64 x 16 KiB, zipf", case(100, Outstanding(64), 16, Zipf)),
    ("1 log, 16 x 256 KiB", case(1, Outstanding(16), 256, Uniform)),
    ("10000 logs, 64 x 1 KiB, uniform", case(10_000, Outstanding(64), 1, Uniform)),
    ("10000 logs, 64 x 1 KiB, zipf", case(10_000, Outstanding(64), 1, Zipf)),
];

/// A case that an engine refused or that did not fit on the disk.
#[derive(Clone, Debug, PartialEq, serde::Serialize)]
pub struct Skipped {
    /// The scenario and case.
    pub name: String,
    /// Why it has no result.
    pub reason: String,
}

impl Skipped {
    /// Records the error that ended a case.
    pub fn new(name: String, error: &anyhow::Error) -> Skipped {
        Skipped { name, reason: crate::describe(error) }
    }
}

impl std::fmt::Display for Skipped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: not measured: {}", self.name, self.reason)
    }
}

impl Case {
    /// The case with few logs and threads, for smoke runs.
    pub fn small(self) -> Case {
        let producers = if self.threads() > 2 { Threads(2) } else { self.producers };
        Case { logs: self.logs.min(4), producers, ..self }
    }

    /// The number of producer threads.
    pub fn threads(self) -> usize {
        if let Threads(threads) = self.producers { threads } else { 1 }
    }

    /// For the largest stores, the case of the same engine that their rate is compared with.
    pub fn scaling_baseline(self) -> Option<Case> {
        (self.logs > 1_000).then_some(Case { logs: 100, ..self })
    }

    /// Chooses the logs of one thread, in the same order for every engine. Threads own disjoint sets of logs, because
    /// raft-engine allows only one writer per log at a time; the skew applies within each set.
    pub fn picker(self, thread: usize) -> impl FnMut() -> usize {
        let threads = self.threads();
        let mut pick = self.skew.picker((self.logs - thread).div_ceil(threads), thread as u64);
        move || thread + pick() * threads
    }

    /// Opens the logs of a new store in `directory`, appends once to each and waits for background writes to end, so
    /// that one-time initialisation is not measured. Fails early if the logs would not fit on the disk.
    pub fn create_logs<L>(
        self,
        directory: &Path,
        interrupt: &Interrupt,
        open: impl Fn(usize) -> Result<L>,
        append: impl Fn(&L) -> Result<()>,
    ) -> Result<Vec<L>> {
        let mut logs = Vec::new();
        let mut grow_to = |count: usize| -> Result<()> {
            let added = logs.len()..count.min(self.logs);
            for index in added.clone() {
                interrupt.check()?;
                logs.push(open(index)?);
            }
            logs[added].iter().try_for_each(|log| interrupt.check().and_then(|()| append(log)))
        };
        if self.logs > SAMPLE_LOGS {
            // The first append also pays for the files that all logs share.
            grow_to(1)?;
            wait_for_writes(interrupt)?;
            let before = allocated_bytes(directory);
            grow_to(1 + SAMPLE_LOGS)?;
            let per_log = allocated_bytes(directory).saturating_sub(before) / SAMPLE_LOGS as u64;
            ensure_fits(directory, per_log * self.logs as u64)?;
        }
        grow_to(self.logs)?;
        wait_for_writes(interrupt)?;
        Ok(logs)
    }
}

/// The error of [`ensure_fits`].
#[derive(Debug)]
pub struct DoesNotFit(String);

impl std::fmt::Display for DoesNotFit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for DoesNotFit {}

/// Fails if `bytes` is more than half of the free space of `directory`.
pub fn ensure_fits(directory: &Path, bytes: u64) -> Result<()> {
    let (needed, free) = (mib(bytes) / 1024.0, mib(crate::workdir::free_bytes(directory)?) / 1024.0);
    let reason = format!(
        "needs about {needed:.1} GiB, more than half of the free space that is left ({free:.1} GiB); use --dir"
    );
    ensure!(needed <= free / 2.0, DoesNotFit(reason));
    Ok(())
}

/// Waits, for 30 s at most, until this process has written nothing for 100 ms.
pub fn wait_for_writes(interrupt: &Interrupt) -> Result<()> {
    wait_for_writes_of(std::process::id(), interrupt)
}

/// The same for a child process.
pub fn wait_for_writes_of(pid: u32, interrupt: &Interrupt) -> Result<()> {
    let written = || crate::host::proc_number(format!("/proc/{pid}/io"), "write_bytes");
    for _ in 0..300 {
        let before = written();
        interrupt.sleep(Duration::from_millis(100))?;
        if before == written() {
            break;
        }
    }
    Ok(())
}

/// The disk space of a file, or of a directory with its contents.
pub fn allocated_bytes(path: &Path) -> u64 {
    allocated_bytes_with(path, &mut || {})
}

/// Like [`allocated_bytes`], calling `on_entry` before each file and directory.
pub fn allocated_bytes_with(path: &Path, on_entry: &mut impl FnMut()) -> u64 {
    on_entry();
    let Ok(metadata) = path.metadata() else { return 0 };
    let own = metadata.blocks() * 512;
    if !metadata.is_dir() {
        return own;
    }
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let below = entries.map(|entry| allocated_bytes_with(&entry.path(), on_entry));
    own + below.sum::<u64>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_log_belongs_to_exactly_one_thread() {
        let case = case(1_000, Threads(64), 1, Zipf);
        let chosen = |thread| std::iter::repeat_with(case.picker(thread)).take(1_000).collect::<BTreeSet<_>>();
        let mut logs: Vec<usize> = (0..64).flat_map(chosen).collect();
        logs.sort_unstable();
        assert_eq!(logs, Vec::from_iter(0..1_000));
    }

    #[test]
    fn logs_that_would_not_fit_are_refused_after_a_sample() {
        let directory = tempfile::tempdir().expect("a directory");
        let create = |logs| {
            let open = |index: usize| {
                assert!(index < 20, "log {index} was opened");
                Ok(index)
            };
            let append =
                |index: &usize| Ok(std::fs::write(directory.path().join(index.to_string()), crate::noise(8_192))?);
            case(logs, Outstanding(1), 1, Uniform).create_logs(directory.path(), &Interrupt::default(), open, append)
        };
        assert!(create(1 << 40).expect_err("too large").to_string().contains("free space"));
        assert_eq!(create(20).expect("logs"), Vec::from_iter(0..20));
        assert_eq!(std::fs::read_dir(directory.path()).expect("a listing").count(), 20);
    }
}
