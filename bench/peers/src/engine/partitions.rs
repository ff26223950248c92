//! Both sides of the `partitions` workload: new stores, default settings, no retention, the same sequence of logs.

use super::Engine;
use super::ours::{NAME, start};
use super::raft::Raft;
use anyhow::{Context as _, Result};
use std::path::Path;
use std::sync::Mutex;
use std::time::Instant;
use strandline::{Backend, Config, Level, Log, RangeNumber, Store, Topic};
use strandline_measure::partitions::Case;
use strandline_measure::{Interrupt, Until, Window, noise};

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
}

impl Strandline {
    pub fn open(directory: &Path, case: Case, backend: Backend, interrupt: &Interrupt) -> Result<Strandline> {
        let store = Store::open(Config { backend, ..Config::new(directory.join(NAME)) })?;
        let (topic, value) = (Topic::new("partitions")?, noise(case.record_bytes));
        let open = |index| Ok(store.log(&topic, RangeNumber::new(index as u32).expect("a range number"))?);
        let logs = case.create_logs(directory, interrupt, open, |log| append(log, &value))?;
        Ok(Strandline { logs, store, pickers: Pickers::new(case) })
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
        let submit = || start(&self.logs[self.pickers.next(0)], value, Level::Durable);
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
