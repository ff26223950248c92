//! The `replay` scenario opens a store that was killed with a full journal.
//!
//! Write-back normally keeps a journal from filling. For the worst case, the writer gets a larger journal and buffer,
//! and stops after one default journal's worth of entries. The opener has the default buffer.

use super::part::{Part, report};
use super::{Context, Scale};
use crate::metrics::{Figures, Metric};
use crate::rounds::Outcome;
use crate::subject::{Config, Subject, config};
use anyhow::{Result, ensure};
use std::path::PathBuf;
use std::time::Instant;
use strandline::format::journal::ENTRY_BYTES;
use strandline_measure::{Window, mib, noise, process, workdir};

pub(crate) const CASE: &str = "1000 logs";

const RECORD_BYTES: usize = 1 << 10;
/// A record with its batch and record headers and its journal entry.
const JOURNALLED_BYTES: usize = RECORD_BYTES + 160 + ENTRY_BYTES;
/// How much larger the writer's journal and buffer are, so that write-back does not start.
const HEADROOM: usize = 3;

/// The arguments of both child processes.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct KilledStore {
    root: PathBuf,
    logs: usize,
    replayed_bytes: usize,
}

impl KilledStore {
    fn options(&self) -> Config {
        config(&self.root).journal_bytes((HEADROOM * self.replayed_bytes) as u64)
    }

    fn records_per_log(&self) -> u64 {
        (self.replayed_bytes / JOURNALLED_BYTES / self.logs) as u64
    }
}

pub(crate) fn run(context: &Context<'_>) -> Result<Outcome> {
    let (logs, bytes) = if context.plan.scale == Scale::Smoke { (20, 4 << 20) } else { (1_000, 256 << 20) };
    context.rounds(CASE, |rounds| {
        let directory = context.new_directory()?;
        let store = KilledStore { root: directory.join("store"), logs, replayed_bytes: bytes };
        Part::ReplayWriter(store.clone()).run_in_child()?;
        workdir::drop_cached(&directory)?;
        context.wait_for_quiet_disk()?;
        rounds.store(&Window::new(), Part::ReplayOpener(store).run_in_child()?);
        let (directory, content) = (context.new_directory()?, noise(bytes / logs));
        context.wait_for_quiet_disk()?;
        let open_ms = super::create_logs::plain_logs(&directory, logs, &content, true)?;
        rounds.baseline(&Window::new(), Figures::from([(Metric::Open, open_ms)]));
        Ok(())
    })
}

/// Appends to all logs in turn, then waits to be killed.
pub(crate) fn write(store: &KilledStore) -> Result<()> {
    let subject = Subject::open_many(store.options().write_back_bytes(HEADROOM * store.replayed_bytes), store.logs)?;
    let value = noise(RECORD_BYTES);
    for _ in 0..store.records_per_log() {
        let appends = subject.logs().iter().map(|log| log.start(&value)).collect::<Result<Vec<_>>>()?;
        appends.into_iter().try_for_each(|append| append.wait().map(drop))?;
    }
    report(&Figures::new())
}

/// Times the open, then checks that every log has its last record.
pub(crate) fn reopen(store: &KilledStore) -> Result<()> {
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
    for log in subject.logs() {
        ensure!(log.read(end - 1, RECORD_BYTES)?.next == end, "a replayed log does not end at offset {end}");
    }
    report(&figures)
}
