//! orphans: ten thousand directories that no log knows, of one to three files each, are emptied.
//!
//! Store: the sweeper's way for orphans with all that holds it back lifted: caps, hold and the pace of removal. Ceiling:
//! `std::fs::remove_dir_all` of each of as many directories; for the figure whose name begins with `rm`, one `rm -rf` of as many. None of
//! these syncs anything; the store does. Under load removal keeps its pace, and a producer appends; its ceiling is the producer alone, in the
//! same round.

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

pub const CASE: &str = "10000 directories";
pub const CASE_UNDER_LOAD: &str = "10000 directories under load";

/// What a directory may hold beside its data: another generation, and what recovery had set aside.
const FILES: [&str; 3] = ["data.0", "data.1", "torn.1"];

/// As fast as it goes, beside what others do.
pub fn emptied(context: &Context<'_>) -> Result<Outcome> {
    let count = directories(context.plan);
    let directory = context.new_directory()?;
    let root = directory.join("store");
    let mut config = context.config(config(&root));
    config.removal = Removal::Unpaced;
    let subject = Subject::open(config)?;
    // A store that lists no segment at all takes nothing for an orphan.
    subject.lane().append(&[7])?;
    let outcome = context.rounds(CASE, |rounds| {
        let mut of_trash = Duration::ZERO;
        let of_store = per_second(context, &root, count, || {
            of_trash = subject.empty_orphans(count)?;
            Ok(())
        })?;
        let lot = directory.join("baseline");
        std::fs::create_dir(&lot)?;
        let of_std = per_second(context, &lot, count, || remove_each(&lot))?;
        let of_rm = per_second(context, &lot, count, || rm(&lot))?;
        let figures = |each, of_trash, whole| {
            Figures::from([
                (Metric::DirectoriesPerSecond, each),
                (Metric::TrashDirectoriesPerSecond, of_trash),
                (Metric::RmDirectoriesPerSecond, whole),
            ])
        };
        // One emptying a round is no distribution: there are figures, and nothing to draw.
        rounds.store(&Window::new(), figures(of_store, count as f64 / of_trash.as_secs_f64(), of_store));
        rounds.ceiling(&Window::new(), figures(of_std, of_std, of_rm));
        Ok(())
    })?;
    subject.close().map(|()| outcome)
}

/// As a store does that sets nothing, beside a producer.
pub fn emptied_under_load(context: &Context<'_>) -> Result<Outcome> {
    let count = directories(context.plan);
    let directory = context.new_directory()?;
    let root = directory.join("store");
    let subject = Subject::open(context.config(config(&root)))?;
    let job = |subject: &Subject| {
        let started = Instant::now();
        subject.empty_orphans(count)?;
        Ok(Figures::from([(Metric::DirectoriesPerSecond, count as f64 / started.elapsed().as_secs_f64())]))
    };
    beside::compare(context, CASE_UNDER_LOAD, subject, |_| make_orphans(&root, count), job)
}

fn directories(plan: Plan) -> u64 {
    plan.directories.unwrap_or(if plan.scale == Scale::Smoke { 200 } else { 10_000 })
}

/// Makes the directories, has them emptied, and says how fast that went.
fn per_second(context: &Context<'_>, root: &Path, count: u64, empty: impl FnOnce() -> Result<()>) -> Result<f64> {
    make_orphans(root, count)?;
    context.settle()?;
    let started = Instant::now();
    empty()?;
    Ok(count as f64 / started.elapsed().as_secs_f64())
}

/// Makes directories as a store has them whose segments nobody knows any more. Their header blocks were never written.
pub fn make_orphans(root: &Path, count: u64) -> Result<()> {
    let block = [0; BLOCK];
    for number in 0..count {
        let directory = root.join(format!("orphan-r0-s{number}"));
        std::fs::create_dir(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
        for name in FILES.iter().take(1 + number as usize % FILES.len()) {
            std::fs::write(directory.join(name), block)
                .with_context(|| format!("cannot write below {}", directory.display()))?;
        }
    }
    // What is removed was on the disk.
    workdir::sync(root)
}

/// Removes each directory below this one.
fn remove_each(lot: &Path) -> Result<()> {
    let listed = std::fs::read_dir(lot).with_context(|| format!("cannot list {}", lot.display()))?;
    listed.flatten().try_for_each(|entry| {
        std::fs::remove_dir_all(entry.path()).with_context(|| format!("cannot remove {}", entry.path().display()))
    })
}

/// Removes this directory and all below it.
fn rm(lot: &Path) -> Result<()> {
    let status = Command::new("rm").arg("-rf").arg(lot).status().context("cannot start rm")?;
    ensure!(status.success(), "rm -rf failed: {status}");
    Ok(())
}
