//! replay: opening a store that was killed with a full journal.
//!
//! Write-back normally keeps a journal from filling. For the worst case, the writer gets a larger journal and buffer,
//! and stops after one default journal's worth of entries. The opener has the default buffer.

use super::child::{Child, tell_and_wait};
use super::{Context, Scale, Scenario};
use crate::metrics::{Figures, Metric};
use crate::rounds::{Outcome, Rounds};
use crate::subject::{Options, Subject, config};
use anyhow::{Result, ensure};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Instant;
use strandline::format::journal::ENTRY_BYTES;
use strandline_measure::{Window, mib, noise, process, workdir};

pub const CASE: &str = "1000 logs";

const RECORD_BYTES: usize = 1 << 10;
/// A record with its batch and record headers and its journal entry.
const JOURNALLED_BYTES: usize = RECORD_BYTES + 160 + ENTRY_BYTES;
/// How much larger the writer's journal and buffer are, so that write-back does not start.
const HEADROOM: usize = 3;

/// The arguments of both child processes.
#[derive(Clone, Debug, clap::Args)]
pub struct KilledStore {
    root: PathBuf,
    logs: usize,
    replayed_bytes: usize,
}

impl KilledStore {
    fn options(&self) -> Options {
        Options::new(config(&self.root)).journal_bytes((HEADROOM * self.replayed_bytes) as u64)
    }

    fn records_per_log(&self) -> u64 {
        (self.replayed_bytes / JOURNALLED_BYTES / self.logs) as u64
    }
}

pub fn run(context: &Context<'_>) -> Result<Vec<Outcome>> {
    let (logs, bytes) = if context.plan.scale == Scale::Smoke { (20, 4 << 20) } else { (1_000, 256 << 20) };
    let mut rounds = Rounds::default();
    for round in 0..context.plan.setup_rounds() {
        context.next_round(Scenario::Replay, CASE, round);
        let directory = context.subdirectory("replay".to_owned())?;
        let arguments: [OsString; 3] =
            [directory.join("store").into(), logs.to_string().into(), bytes.to_string().into()];
        Child::<()>::start("replay-writer", &arguments)?.kill()?;
        workdir::drop_cached(&directory)?;
        context.settle()?;
        let mut opener = Child::<Figures>::start("replay-opener", &arguments)?;
        opener.kill()?;
        rounds.store(&Window::new(), opener.said);
        context.clear(&directory)?;
    }
    context.progress.step();
    Ok(vec![rounds.outcome(Scenario::Replay.name(), CASE)])
}

/// Appends to all logs in turn, then waits to be killed.
pub fn write(store: &KilledStore) -> Result<()> {
    let subject = Subject::open_many(store.options().write_back_bytes(HEADROOM * store.replayed_bytes), store.logs)?;
    let value = noise(RECORD_BYTES);
    for _ in 0..store.records_per_log() {
        let appends = subject.lanes().iter().map(|log| log.start(&value)).collect::<Result<Vec<_>>>()?;
        appends.into_iter().try_for_each(|append| append.wait().map(drop))?;
    }
    tell_and_wait(&())
}

/// Times the open, then checks that every log has its last record.
pub fn reopen(store: &KilledStore) -> Result<()> {
    let started = Instant::now();
    let subject = Subject::open_many(store.options(), store.logs)?;
    let (open_ms, end) = (started.elapsed().as_secs_f64() * 1e3, store.records_per_log());
    let payload_bytes = end * (store.logs * RECORD_BYTES) as u64;
    let figures = Figures::from([
        (Metric::Open, open_ms),
        (Metric::Payload, mib(payload_bytes)),
        (Metric::DiskRead, process::disk_read_bytes().max(0.0) / 1024.0),
        (Metric::Rss, mib(process::resident_bytes())),
    ]);
    for log in subject.lanes() {
        ensure!(log.read(end - 1, RECORD_BYTES)?.next == end, "a replayed log does not end at offset {end}");
    }
    tell_and_wait(&figures)
}
