//! The `orphans` scenario removes 10,000 directories that belong to no log, with one to three files each.
//!
//! The store runs the orphan sweep without its per-pass limits, quarantine period or removal pacing. The baseline calls
//! `std::fs::remove_dir_all` on as many directories, or runs one `rm -rf` for the metric that starts with `rm`. Only
//! the store syncs. Under load, removal is paced while a producer appends, and the baseline is the producer alone in
//! the same round.

use super::beside;
use super::{Context, Plan, Scale};
use crate::metrics::{Figures, Metric};
use crate::rounds::Outcome;
use crate::subject::{Removal, Subject, config};
use anyhow::{Context as _, Result, ensure};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use strandline_disk::BLOCK;
use strandline_measure::{Window, workdir};

pub(crate) const CASE: &str = "10000 directories";
pub(crate) const CASE_UNDER_LOAD: &str = "10000 directories under load";

/// The files of a directory: its data, a second generation, and a torn tail that recovery set aside.
const FILES: [&str; 3] = ["data.0", "data.1", "torn.1"];

/// Compares unpaced removal with `remove_dir_all` and `rm -rf`.
pub(crate) fn run(context: &Context<'_>) -> Result<Outcome> {
    let count = directories(context.plan);
    let directory = context.new_directory()?;
    let root = directory.join("store");
    let mut config = context.config(config(&root));
    config.removal = Removal::Unpaced;
    let subject = Subject::open(config)?;
    // A store without any segment treats no directory as an orphan.
    subject.log().append(&[7])?;
    let outcome = context.rounds(CASE, |rounds| {
        let mut trash = Duration::ZERO;
        let store_rate = per_second(context, &root, count, || {
            trash = subject.remove_orphans(count)?;
            Ok(())
        })?;
        let parent = directory.join("baseline");
        std::fs::create_dir(&parent)?;
        let std_rate = per_second(context, &parent, count, || remove_each(&parent))?;
        let rm_rate = per_second(context, &parent, count, || rm(&parent))?;
        let figures = |each, trash, whole| {
            Figures::from([
                (Metric::DirectoriesPerSecond, each),
                (Metric::TrashDirectoriesPerSecond, trash),
                (Metric::RmDirectoriesPerSecond, whole),
            ])
        };
        // One removal per round gives no latency distribution, so the windows are empty.
        rounds.store(&Window::new(), figures(store_rate, count as f64 / trash.as_secs_f64(), store_rate));
        rounds.baseline(&Window::new(), figures(std_rate, std_rate, rm_rate));
        Ok(())
    })?;
    subject.close().map(|()| outcome)
}

/// Measures removal with default settings while a producer appends.
pub(crate) fn run_under_load(context: &Context<'_>) -> Result<Outcome> {
    let count = directories(context.plan);
    let directory = context.new_directory()?;
    let root = directory.join("store");
    let subject = Subject::open(context.config(config(&root)))?;
    let job = |subject: &Subject| {
        let started = Instant::now();
        subject.remove_orphans(count)?;
        Ok(Figures::from([(Metric::DirectoriesPerSecond, count as f64 / started.elapsed().as_secs_f64())]))
    };
    beside::compare(context, CASE_UNDER_LOAD, subject, |_| create_orphans(&root, count), job)
}

fn directories(plan: Plan) -> u64 {
    plan.directories.unwrap_or(if plan.scale == Scale::Smoke { 200 } else { 10_000 })
}

/// Creates the directories, removes them with `empty`, and returns the directories removed per second.
fn per_second(context: &Context<'_>, root: &Path, count: u64, empty: impl FnOnce() -> Result<()>) -> Result<f64> {
    create_orphans(root, count)?;
    context.wait_for_quiet_disk()?;
    let started = Instant::now();
    empty()?;
    Ok(count as f64 / started.elapsed().as_secs_f64())
}

/// Creates segment directories that the manifest does not list. Their header blocks are blank.
pub(crate) fn create_orphans(root: &Path, count: u64) -> Result<()> {
    let block = [0; BLOCK];
    for number in 0..count {
        let directory = root.join(format!("orphan-r0-s{number}"));
        std::fs::create_dir(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
        for name in FILES.iter().take(1 + number as usize % FILES.len()) {
            std::fs::write(directory.join(name), block)
                .with_context(|| format!("cannot write below {}", directory.display()))?;
        }
    }
    // Sync, so that the removal has to free blocks on disk.
    workdir::sync(root)
}

/// Removes each directory below this one.
fn remove_each(parent: &Path) -> Result<()> {
    let listed = std::fs::read_dir(parent).with_context(|| format!("cannot list {}", parent.display()))?;
    listed.flatten().try_for_each(|entry| {
        std::fs::remove_dir_all(entry.path()).with_context(|| format!("cannot remove {}", entry.path().display()))
    })
}

/// Removes this directory and all below it.
fn rm(parent: &Path) -> Result<()> {
    let status = Command::new("rm").arg("-rf").arg(parent).status().context("cannot start rm")?;
    ensure!(status.success(), "rm -rf failed: {status}");
    Ok(())
}
