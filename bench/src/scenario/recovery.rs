//! The `recovery` scenario reopens a store that was killed with a large unsealed segment.
//!
//! A child process opens the store, reports the time, and is killed, so there is never a clean close. The baseline is a
//! bare ring that reads and checksums the same file, 1 MiB at a time with four in flight. Raw I/O is the same without
//! checksums.

use super::Context;
use super::part::{Part, report};
use crate::metrics::{Figures, Metric};
use crate::raw_baseline::ReadBaseline;
use crate::rounds::Outcome;
use crate::subject::{Subject, config};
use anyhow::{Context as _, Result};
use std::path::{Path, PathBuf};
use std::time::Instant;
use strandline_disk::bare::Shape;
use strandline_measure::{Interrupt, Window, mib, noise, process, workdir};

pub(crate) const CASE: &str = "unsealed";

const RECORD_BYTES: u64 = 16 << 10;
const READ: Shape = Shape { block: 1 << 20, depth: 4 };

pub(crate) fn run(context: &Context<'_>) -> Result<Outcome> {
    let root = context.new_directory()?.join("store");
    let bytes = context.plan.scale.pick(32 << 20, 1 << 30, 2 << 30);
    Part::RecoveryWriter(root.clone(), bytes).run_in_child()?;
    context.rounds(CASE, |rounds| {
        let (file, mut verified, mut raw) = (unsealed_file(&root, bytes)?, Window::new(), Window::new());
        let (mut ring, blocks) = (ReadBaseline::open(&file, READ, RECORD_BYTES)?, (0..bytes).step_by(READ.block));
        workdir::drop_cached(&root)?;
        context.wait_for_quiet_disk()?;
        ring.verify(&mut verified, blocks.clone())?;
        workdir::drop_cached(&root)?;
        ring.read_raw(&mut raw, blocks)?;
        remove_index_checkpoints(&root)?;
        workdir::drop_cached(&root)?;
        context.wait_for_quiet_disk()?;
        // One open per round gives no latency distribution, so the windows are empty.
        rounds.store(&Window::new(), Part::RecoveryOpener(root.clone(), bytes).run_in_child()?);
        rounds.baseline(&Window::new(), scan_figures(&verified));
        rounds.raw(&Window::new(), scan_figures(&raw));
        Ok(())
    })
}

/// Forces the worst case, in which recovery scans the whole segment.
fn remove_index_checkpoints(root: &Path) -> Result<()> {
    for entry in std::fs::read_dir(root.join("manifest"))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(strandline::layout::INDEX_CHECKPOINT_PREFIX) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

pub(crate) fn write(root: &Path, bytes: u64) -> Result<()> {
    let subject = open(root, bytes)?;
    subject.log().fill(&noise(RECORD_BYTES as usize), bytes / RECORD_BYTES, &Interrupt::default())?;
    report(&Figures::new())
}

/// Times the open, then checks that the last record is there.
pub(crate) fn reopen(root: &Path, bytes: u64) -> Result<()> {
    let started = Instant::now();
    let subject = open(root, bytes)?;
    let seconds = started.elapsed().as_secs_f64();
    subject.log().read(bytes / RECORD_BYTES - 1, RECORD_BYTES as usize)?;
    report(&Figures::from([
        (Metric::Open, seconds * 1e3),
        (Metric::MibPerSecond, mib(bytes) / seconds),
        (Metric::DiskRead, process::disk_read_bytes().max(0.0) / 1024.0),
        (Metric::Rss, mib(process::resident_bytes())),
        (Metric::Descriptors, process::descriptors() as f64),
    ]))
}

/// Sizes one segment to hold all the data. Headers add 1%, and the index and reserve add less.
fn open(root: &Path, bytes: u64) -> Result<Subject> {
    let mut config = config(root);
    config.segment_bytes = (bytes + bytes / 16).next_multiple_of(1 << 20) + (8 << 20);
    Subject::open(config)
}

/// The data file of the first segment that is large enough.
fn unsealed_file(root: &Path, bytes: u64) -> Result<PathBuf> {
    let mut found = Vec::new();
    let list = |path: &Path| std::fs::read_dir(path).with_context(|| format!("cannot list {}", path.display()));
    for directory in list(root)? {
        let directory = directory.context("cannot list the store")?.path();
        // This skips the files below spare/ and trash/, which are one level deeper.
        for file in if directory.is_dir() { list(&directory)?.flatten().collect() } else { Vec::new() } {
            let is_data = file.file_name().to_string_lossy().starts_with("data.");
            if is_data && file.metadata().is_ok_and(|metadata| metadata.len() >= bytes) {
                found.push(file.path());
            }
        }
    }
    found.sort();
    found.into_iter().next().context("cannot find the unsealed segment file")
}

fn scan_figures(scan: &Window) -> Figures {
    Figures::from([(Metric::Open, scan.seconds() * 1e3), (Metric::MibPerSecond, mib(scan.bytes) / scan.seconds())])
}
