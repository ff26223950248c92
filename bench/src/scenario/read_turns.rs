//! In `read-turns`, one reader goes round-robin over 200 uncached logs, as a consumer of many partitions does.
//!
//! The baseline is the same reads of the same store, one log after another. The store is reopened before each
//! measurement.

use super::Context;
use crate::metrics::{Figures, Metric};
use crate::rounds::Outcome;
use crate::subject::{LogHandle, Subject, config};
use anyhow::Result;
use std::collections::VecDeque;
use std::path::Path;
use std::time::Instant;
use strandline_measure::{Window, noise, process, workdir};

pub const CASE: &str = "200 logs";

const RECORD_BYTES: u64 = 16 << 10;
const READ_BYTES: usize = 256 << 10;

pub fn run(context: &Context<'_>) -> Result<Outcome> {
    let directory = context.new_directory()?;
    let (logs, log_bytes): (usize, u64) = context.plan.scale.pick((8, 1 << 20), (200, 4 << 20), (200, 16 << 20));
    let (subject, value) = (open(context, &directory, logs)?, noise(RECORD_BYTES as usize));
    subject.logs().iter().try_for_each(|log| log.fill(&value, log_bytes / RECORD_BYTES, context.interrupt))?;
    subject.close()?;
    context.rounds(CASE, |rounds| {
        let (window, figures) = read_cold(context, &directory, logs, logs)?;
        rounds.store(&window, figures);
        let (window, figures) = read_cold(context, &directory, logs, 1)?;
        rounds.baseline(&window, figures);
        Ok(())
    })
}

fn open(context: &Context<'_>, directory: &Path, logs: usize) -> Result<Subject> {
    Subject::open_many(context.config(config(&directory.join("store"))), logs)
}

/// Reopens the store and reads all of it, taking turns over `at_once` logs.
fn read_cold(context: &Context<'_>, directory: &Path, logs: usize, at_once: usize) -> Result<(Window, Figures)> {
    workdir::drop_cached(directory)?;
    let subject = open(context, directory, logs)?;
    context.wait_for_quiet_disk()?;
    let (mut window, read_before) = (Window::new(), process::disk_read_bytes());
    window.timed(|window| subject.logs().chunks(at_once).try_for_each(|logs| read_in_turns(context, window, logs)))?;
    let read = process::disk_read_bytes() - read_before;
    subject.close()?;
    Ok((window, Figures::from([(Metric::DiskRead, read / 1024.0)])))
}

fn read_in_turns(context: &Context<'_>, window: &mut Window, logs: &[LogHandle]) -> Result<()> {
    let mut unread: VecDeque<_> = logs.iter().map(|log| (log, log.offsets())).collect();
    while let Some((log, offsets)) = unread.pop_front() {
        context.interrupt.check()?;
        let started = Instant::now();
        let read = log.read(offsets.start, READ_BYTES)?;
        window.completed(started, read.records, read.bytes);
        if read.next < offsets.end {
            unread.push_back((log, read.next..offsets.end));
        }
    }
    Ok(())
}
