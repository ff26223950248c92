//! Embedded logs. An operation is a record, unless its [`Operation`] says otherwise.

mod read;
mod settings;

pub use settings::{Cache, Data, Key, Operation, Reader, Readers, Settings};

use super::make_cold;
use crate::calls::measure::{Figures, Run, on_threads, runtime, together};
use crate::calls::part::{Part, Setup};
use crate::calls::process::Server;
use crate::calls::values::{Random, events, number_of, stamp};
use anyhow::{Result, ensure};
use futures_util::future::try_join_all;
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use strandline_measure::noise;

/// The timestamp of a filled log's first batch. Each further batch is a millisecond later.
pub const EPOCH_MS: i64 = 1_700_000_000_000;
const TOPICS: usize = 1_000;
/// Batches take turns through this much data, so that a codec cannot compress one against another.
const POOL_BYTES: usize = 4 << 20;

/// Records of one size.
#[derive(Clone, Copy)]
pub struct Batch<'a> {
    pub values: &'a [u8],
    pub record_bytes: usize,
    pub timestamp_ms: Option<i64>,
}

impl<'a> Batch<'a> {
    pub fn records(self) -> impl ExactSizeIterator<Item = &'a [u8]> {
        self.values.chunks(self.record_bytes)
    }
}

pub trait Logs: Sized + Sync {
    fn open(directory: &Path, settings: Settings) -> Result<Self>;
    /// A peer may require that only one thread appends to each log.
    fn append(&self, log: usize, batch: Batch<'_>) -> Result<()>;
    async fn append_async(&self, log: usize, batch: Batch<'_>) -> Result<()>;
    /// Creates a further topic, and appends to it.
    fn create(&self, topic: usize, batch: Batch<'_>) -> Result<()>;
    /// The number of records in a topic from [`Logs::create`].
    fn created_records(&self, topic: usize) -> Result<usize>;
    /// Shows each record to `visit`, until that returns false.
    fn scan(&self, log: usize, visit: impl FnMut(&[u8]) -> bool) -> Result<()>;
    fn read(&self, log: usize, offset: usize, visit: impl FnOnce(&[u8])) -> Result<()>;
    fn offset_at(&self, log: usize, timestamp_ms: i64) -> Result<usize>;
}

pub fn run<L: Logs>(setup: &Setup, settings: Settings) -> Result<Figures> {
    let data = settings.data;
    let pool = if data.is_compressed { events(POOL_BYTES) } else { noise(POOL_BYTES) };
    let batch_of = |values| Batch { values, record_bytes: data.record_bytes, timestamp_ms: None };
    let batches = Vec::from_iter(pool.chunks_exact(data.batch * data.record_bytes).map(batch_of));
    let open = || L::open(&setup.directory.join("store"), settings);
    match settings.operation {
        Operation::Append { threads } => append(setup, &open()?, data, &batches, threads),
        Operation::AppendAsync { tasks } => append_async(setup, &open()?, data, &batches, tasks),
        Operation::Fill => fill(setup, &open()?, data, &batches),
        Operation::FillAndWait => {
            let logs = open()?;
            fill(setup, &logs, data, &batches)?;
            println!("filled");
            loop {
                std::thread::park();
            }
        }
        Operation::Scan(readers, _) => read::scan(setup, &open()?, data, readers),
        Operation::Seek { readers, key, calls } => read::seek(setup, &open()?, data, readers, key, calls),
        Operation::Open => {
            let (figures, logs) = time_opening(setup, open, batches[0])?;
            verify(&logs, 0, data.batch)?;
            Ok(figures)
        }
        Operation::Reopen => {
            let filling =
                Part::Measure(setup.clone(), Settings { operation: Operation::FillAndWait, ..settings }.into());
            let mut filler = Server::start("the filling process", &filling, Stdio::inherit())?;
            filler.await_ready()?;
            drop(filler); // This kills it.
            make_cold(&setup.directory)?;
            let (figures, logs) = time_opening(setup, open, batches[0])?;
            verify(&logs, 0, data.records() + data.batch)?;
            verify(&logs, data.logs - 1, data.records())?;
            Ok(figures)
        }
        Operation::Create { threads } => create(setup, &open()?, batches[0], threads),
    }
}

fn time_opening<L: Logs>(setup: &Setup, open: impl FnOnce() -> Result<L>, batch: Batch<'_>) -> Result<(Figures, L)> {
    let mut opened = None;
    let figures = Run::new(setup).once(|| {
        opened.insert(open()?).append(0, batch)?;
        Ok(1)
    })?;
    Ok((figures, opened.expect("the measured call has opened it")))
}

fn append(setup: &Setup, logs: &impl Logs, data: Data, batches: &[Batch<'_>], threads: usize) -> Result<Figures> {
    let appended = Vec::from_iter((0..data.logs).map(|_| AtomicUsize::new(0)));
    let figures = Run::new(setup).measure(|window| {
        on_threads(threads, |thread| {
            let log = thread % data.logs;
            let mut random = Random::new(thread);
            window.repeat(|| {
                logs.append(log, batches[random.below(batches.len())])?;
                appended[log].fetch_add(data.batch, Relaxed);
                Ok(data.batch)
            })
        })
    })?;
    verify(logs, 0, appended[0].load(Relaxed))?;
    Ok(figures)
}

fn append_async(setup: &Setup, logs: &impl Logs, data: Data, batches: &[Batch<'_>], tasks: usize) -> Result<Figures> {
    let runtime = runtime()?;
    let appended = &Vec::from_iter((0..data.logs).map(|_| AtomicUsize::new(0)));
    let figures = Run::new(setup).measure(|window| {
        let tasks = (0..tasks).map(|task| {
            let log = task % data.logs;
            let mut random = Random::new(task);
            window.repeat_async(async move || {
                logs.append_async(log, batches[random.below(batches.len())]).await?;
                appended[log].fetch_add(data.batch, Relaxed);
                Ok(data.batch)
            })
        });
        runtime.block_on(together(tasks))
    })?;
    verify(logs, 0, appended[0].load(Relaxed))?;
    Ok(figures)
}

fn create(setup: &Setup, logs: &impl Logs, batch: Batch<'_>, threads: usize) -> Result<Figures> {
    let created = Vec::from_iter((0..threads).map(|_| AtomicUsize::new(0)));
    let topics_of = |thread: usize| (thread..TOPICS).step_by(threads);
    let figures = Run::new(setup).without_warm_up().measure(|window| {
        on_threads(threads, |thread| {
            let mut topics = topics_of(thread);
            window.repeat(|| {
                let Some(topic) = topics.next() else { return Ok(0) };
                logs.create(topic, batch)?;
                created[thread].fetch_add(1, Relaxed);
                Ok(1)
            })
        })
    })?;
    for (thread, count) in created.iter().enumerate() {
        for topic in topics_of(thread).take(count.load(Relaxed)) {
            let records = logs.created_records(topic)?;
            ensure!(records == batch.records().len(), "topic {topic} has {records} records");
        }
    }
    Ok(figures)
}

fn fill(setup: &Setup, logs: &impl Logs, data: Data, batches: &[Batch<'_>]) -> Result<Figures> {
    let runtime = runtime()?;
    let fill_log = async |log: usize| {
        let mut random = Random::new(log);
        for index in 0..data.batches() {
            let mut values = batches[random.below(batches.len())].values.to_vec();
            stamp(&mut values, data.record_bytes, number_of(log, index * data.batch));
            let timestamp_ms = Some(EPOCH_MS + index as i64);
            logs.append_async(log, Batch { values: &values, record_bytes: data.record_bytes, timestamp_ms }).await?;
        }
        anyhow::Ok(())
    };
    Run::new(setup).once(|| {
        runtime.block_on(try_join_all((0..data.logs).map(&fill_log)))?;
        Ok(data.logs * data.records())
    })
}

fn verify(logs: &impl Logs, log: usize, acknowledged: usize) -> Result<()> {
    let mut records = 0;
    logs.scan(log, |_| {
        records += 1;
        true
    })?;
    ensure!(records == acknowledged, "log {log} has {records} records, but {acknowledged} were acknowledged");
    Ok(())
}
