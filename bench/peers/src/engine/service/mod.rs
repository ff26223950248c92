//! The `service` workload. Tokio tasks append durable batches, a task tails each log, and size retention runs.

mod tasks;

use super::raft::{Indexed, Raft, group};
use super::{Arrivals, Engine, Kind, Route, Setting};
use crate::workload::Mode;
use anyhow::{Context as _, Result, bail};
use protobuf::well_known_types::BytesValue;
use raft_engine::{Command, Config, LogBatch, ReadableSize};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use strandline::{Backend, WriteRoute};
use strandline_embed::{Log, Policy, Record, Strandline};
use strandline_measure::{Interrupt, Until, Window, partitions::Case};
use tokio::sync::{oneshot, watch};

pub const RETAINED_BYTES: usize = 1_000 << 20;
const INDEX_BYTES: usize = 8;
const FETCH_BYTES_MAX: usize = 1 << 20;

/// The log number, an entry with space for its index, and the channel that receives the index.
type Request = (usize, BytesValue, oneshot::Sender<u64>);

enum Logs {
    Strandline { logs: Vec<Log>, _store: Strandline },
    Raft { raft: Arc<Raft>, requests: mpsc::Sender<Request>, last: Vec<watch::Sender<u64>> },
}

#[derive(Clone)]
struct Service {
    logs: Arc<Logs>,
    case: Case,
    records: usize,
}

pub fn open(
    kind: Kind,
    directory: &Path,
    case: Case,
    records: usize,
    setting: Setting,
    backend: Backend,
) -> Result<Box<dyn Engine>> {
    let retains = matches!(setting.mode, Mode::Service(_));
    let limit = if retains { (RETAINED_BYTES / case.logs) as u64 } else { 1 << 40 };
    let logs = if kind.is_ours() {
        let builder = Strandline::builder(directory.join("store")).retention_bytes(limit);
        let route = match setting.route {
            Route::Auto => WriteRoute::Auto,
            Route::Journal => WriteRoute::Journal,
            Route::Direct => WriteRoute::Direct,
        };
        let store = builder
            .options(move |options| options.write_route(route))
            .configure(move |config| config.backend = backend)
            .open()?;
        Logs::Strandline { logs: store.create_topic("events", case.logs as u32, &Policy::default())?, _store: store }
    } else {
        // raft-engine purges and recycles files only above this size. Prefilling starts it in that steady state.
        let purge_threshold = ReadableSize::gb(if retains { 3 } else { 1_024 });
        let config = Config { purge_threshold, prefill_for_recycle: retains && !setting.small, ..Config::default() };
        let raft = Arc::new(Raft::with_config(directory, config, case.logs, true)?);
        let (requests, queue) = mpsc::channel();
        let [writer, purger] = [raft.clone(), raft.clone()];
        let kept = limit / (records * case.record_bytes) as u64;
        std::thread::spawn(move || group_commit(&writer, &queue, case.logs).expect("cannot write"));
        if retains {
            std::thread::spawn(move || retain(&purger, kept).expect("cannot purge"));
        }
        Logs::Raft { raft, requests, last: (0..case.logs).map(|_| watch::Sender::new(0)).collect() }
    };
    Ok(Box::new(Service { logs: Arc::new(logs), case, records }))
}

/// The workload on the logs of an open store.
pub fn on_logs(store: Strandline, logs: Vec<Log>, case: Case, records: usize) -> impl Engine {
    Service { logs: Arc::new(Logs::Strandline { logs, _store: store }), case, records }
}

/// raft-engine blocks, so a thread writes everything that is queued with one sync.
fn group_commit(raft: &Raft, queue: &mpsc::Receiver<Request>, logs: usize) -> Result<()> {
    let mut indexes = vec![0_u64; logs];
    let mut batch = LogBatch::default();
    for first in queue {
        // Later requests wait for the next commit, so that the tasks and this thread overlap.
        let requests = Vec::from_iter([first].into_iter().chain(queue.try_iter()));
        let added = requests.into_iter().map(|(log, mut entry, waiter)| {
            indexes[log] += 1;
            entry.value[..INDEX_BYTES].copy_from_slice(&indexes[log].to_le_bytes());
            batch.add_entries::<Indexed>(group(log), &[entry]).map(|()| (waiter, indexes[log]))
        });
        let waiters = added.collect::<Result<Vec<_>, _>>()?;
        raft.engine.write(&mut batch, true)?;
        waiters.into_iter().for_each(|(waiter, index)| _ = waiter.send(index));
    }
    Ok(())
}

fn retain(Raft { engine, .. }: &Raft, kept: u64) -> Result<()> {
    let mut batch = LogBatch::default();
    loop {
        for group in engine.raft_groups() {
            let index = engine.last_index(group).unwrap_or(0).saturating_sub(kept);
            batch.add_command(group, Command::Compact { index });
        }
        engine.write(&mut batch, false).and_then(|_| engine.purge_expired_files())?;
        std::thread::sleep(Duration::from_secs(2));
    }
}

impl Logs {
    async fn append(&self, log: usize, value: &[u8], records: usize) -> Result<()> {
        match self {
            Logs::Strandline { logs, .. } => {
                let mut batch = logs[log].batch();
                let record = Record { value: Some(value), ..Record::default() };
                (0..records).try_for_each(|_| batch.push(&record).map(drop))?;
                logs[log].append_batch_async(batch).await?;
            }
            Logs::Raft { requests, last, .. } => {
                let (waiter, written) = oneshot::channel();
                requests.send((log, BytesValue { value: value.repeat(records), ..BytesValue::default() }, waiter))?;
                let index = written.await?;
                last[log].send_modify(|last| *last = index.max(*last));
            }
        }
        Ok(())
    }

    fn end(&self, log: usize) -> u64 {
        match self {
            Logs::Strandline { logs, .. } => logs[log].offsets().end,
            Logs::Raft { last, .. } => *last[log].borrow() + 1,
        }
    }

    /// Passes each payload to `consume`. Returns only with an error.
    async fn tail(&self, log: usize, mut next: u64, consume: impl Fn(&[u8])) -> Result<()> {
        match self {
            Logs::Strandline { logs, .. } => {
                let mut follow = logs[log].follow(next);
                loop {
                    consume(follow.next().await.context("the log is closed")??.value().unwrap_or_default());
                }
            }
            Logs::Raft { raft, last, .. } => {
                let mut last = last[log].subscribe();
                let mut entries = Vec::new();
                loop {
                    let end = *last.wait_for(|last| *last >= next).await? + 1;
                    raft.engine.fetch_entries_to::<Indexed>(
                        group(log),
                        next,
                        end,
                        Some(FETCH_BYTES_MAX),
                        &mut entries,
                    )?;
                    for entry in entries.drain(..) {
                        consume(&entry.value);
                        next += 1;
                    }
                }
            }
        }
    }
}

impl Engine for Service {
    fn append(&self, _: usize, _: &[u8]) -> Result<()> {
        bail!("this workload has no blocking producers")
    }

    fn outstanding(&self, depth: usize, value: &[u8], until: Until<'_>, window: &mut Window) -> Result<()> {
        tasks::run(self, value, window, async |tasks| tasks.closed_loop(depth, until).await)
    }

    fn open_loop(
        &self,
        arrivals: Arrivals,
        time: Duration,
        value: &[u8],
        interrupt: &Interrupt,
        window: &mut Window,
    ) -> Result<()> {
        tasks::run(self, value, window, async |tasks| tasks.open_loop(arrivals, time, interrupt).await)
    }
}
