//! Both sides of the `partitions` workload: new stores, default settings, no retention, the same sequence of logs.

use super::Engine;
use super::ours::{NAME, start};
use super::raft::Raft;
use crate::workload::Mode;
use anyhow::{Context as _, Result};
use std::collections::VecDeque;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Mutex;
use std::time::Instant;
use strandline::{Backend, Config, Level, Log, MultiAppend, Record, Store, Topic};
use strandline_measure::partitions::{Case, ensure_fits, wait_for_writes};
use strandline_measure::{Interrupt, Until, Window, noise};

/// The disk space of a new log.
const LOG_BYTES: u64 = 160 << 10;

type Picker = Box<dyn FnMut() -> usize + Send>;

/// Each thread's sequence of logs. The locks are never contended.
struct Pickers(Vec<Mutex<Picker>>);

impl Pickers {
    fn new(case: Case) -> Pickers {
        Pickers((0..case.threads()).map(|thread| Mutex::new(Box::new(case.picker(thread)) as Picker)).collect())
    }

    fn next(&self, thread: usize) -> usize {
        self.0[thread].lock().expect("a picker does not panic")()
    }
}

/// One log per partition.
pub struct Strandline {
    logs: Vec<Log>,
    store: Store,
    pickers: Pickers,
    mode: Mode,
}

impl Strandline {
    pub fn open(
        directory: &Path,
        (case, mode): (Case, Mode),
        backend: Backend,
        interrupt: &Interrupt,
    ) -> Result<Strandline> {
        let defaults = Config::new(directory.join(NAME));
        let store = Store::open(Config { backend, logs_max: defaults.logs_max.max(case.logs), ..defaults })?;
        let (topic, value) = (Topic::new("partitions")?, noise(case.record_bytes));
        ensure_fits(directory, case.logs as u64 * LOG_BYTES)?;
        let logs = store.create_topic(&topic, case.logs as u32)?;
        for part in logs.chunks(256) {
            interrupt.check()?;
            for append in part.iter().map(|log| start(log, &value, Level::Durable)).collect::<Result<Vec<_>>>()? {
                append.wait().context("cannot append")?;
            }
        }
        wait_for_writes(interrupt)?;
        Ok(Strandline { logs, store, pickers: Pickers::new(case), mode })
    }

    /// Keeps four calls in flight.
    fn multi_log_calls(&self, depth: usize, value: &[u8], until: Until<'_>, window: &mut Window) -> Result<()> {
        let (each, mut calls, started) = (depth / 4, VecDeque::new(), Instant::now());
        let load = until.appending(each * value.len());
        loop {
            while calls.len() < 4 && load.claim(started.elapsed()) {
                let (submitted, mut appends) = (Instant::now(), MultiAppend::with_capacity(each));
                for log in (0..each).map(|_| &self.logs[self.pickers.next(0)]) {
                    let mut batch = log.batch();
                    batch.push(&Record { value: Some(value), ..Record::default() })?;
                    appends.push(log, batch.build()?, Level::Durable);
                }
                calls.push_back((submitted, appends.submit()));
            }
            let Some((submitted, appends)) = calls.pop_front() else { return Ok(()) };
            for append in appends {
                append?.wait().context("cannot append")?;
                window.completed(submitted, 1, value.len() as u64);
            }
        }
    }
}

fn append(log: &Log, value: &[u8]) -> Result<()> {
    start(log, value, Level::Durable)?.wait().map(drop).context("cannot append")
}

impl Engine for Strandline {
    fn append(&self, producer: usize, value: &[u8]) -> Result<()> {
        append(&self.logs[self.pickers.next(producer)], value)
    }

    fn outstanding(&self, depth: usize, value: &[u8], until: Until<'_>, window: &mut Window) -> Result<()> {
        let level = match self.mode {
            Mode::Each | Mode::Service(_) | Mode::Growing(_) => Level::Durable,
            Mode::Written => Level::Written,
            Mode::Multi => return self.multi_log_calls(depth, value, until, window),
        };
        let submit = || start(&self.logs[self.pickers.next(0)], value, level);
        let load = until.appending(value.len());
        load.pipelined(depth, window, submit, |append| append.wait().map(drop).context("cannot append"))
    }

    fn close(self: Box<Self>) -> Result<()> {
        self.store.close().context("cannot close the store")
    }
}

/// One Raft group per partition.
pub struct RaftEngine {
    raft: Raft,
    pickers: Pickers,
}

impl RaftEngine {
    pub fn open(directory: &Path, case: Case, interrupt: &Interrupt) -> Result<RaftEngine> {
        let raft = Raft::with_config(directory, raft_engine::Config::default(), case.logs, true)?;
        let value = noise(case.record_bytes);
        case.create_logs(directory, interrupt, Ok, |group| raft.write(&[*group], &value))?;
        Ok(RaftEngine { raft, pickers: Pickers::new(case) })
    }
}

impl Engine for RaftEngine {
    fn append(&self, producer: usize, value: &[u8]) -> Result<()> {
        self.raft.write(&[self.pickers.next(producer)], value)
    }

    /// Writes `depth` entries in one synced batch, grouped by log. Each entry's latency is that of its batch.
    fn outstanding(&self, depth: usize, value: &[u8], until: Until<'_>, window: &mut Window) -> Result<()> {
        let (load, started) = (until.appending(depth * value.len()), Instant::now());
        while load.claim(started.elapsed()) {
            let submitted = Instant::now();
            let mut groups: Vec<usize> = (0..depth).map(|_| self.pickers.next(0)).collect();
            groups.sort_unstable();
            self.raft.write(&groups, value)?;
            for _ in groups {
                window.completed(submitted, 1, value.len() as u64);
            }
        }
        Ok(())
    }
}

/// Kafka's design: a buffered file per log, a checksum per record, and no sync.
pub struct BufferedFiles {
    files: Vec<File>,
    pickers: Pickers,
}

impl BufferedFiles {
    pub fn open(directory: &Path, case: Case) -> Result<BufferedFiles> {
        let files =
            (0..case.logs).map(|log| File::create_new(directory.join(log.to_string()))).collect::<Result<_, _>>()?;
        Ok(BufferedFiles { files, pickers: Pickers::new(case) })
    }
}

impl Engine for BufferedFiles {
    fn append(&self, producer: usize, value: &[u8]) -> Result<()> {
        let record = [&strandline::format::checksum::crc32c(value).to_le_bytes(), value].concat();
        (&self.files[self.pickers.next(producer)]).write_all(&record).context("cannot write")
    }

    /// Writes `depth` records at a time. Each one's latency is that of its group.
    fn outstanding(&self, depth: usize, value: &[u8], until: Until<'_>, window: &mut Window) -> Result<()> {
        let (load, started) = (until.appending(depth * value.len()), Instant::now());
        while load.claim(started.elapsed()) {
            let submitted = Instant::now();
            (0..depth).try_for_each(|_| self.append(0, value))?;
            (0..depth).for_each(|_| _ = window.completed(submitted, 1, value.len() as u64));
        }
        Ok(())
    }
}
