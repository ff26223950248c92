//! Workers receive the jobs of a partition in order, and commit them durably. An operation is a job.

use super::await_stored;
use crate::calls::measure::{Figures, Run, Tally, Window, runtime, together};
use crate::calls::part::Setup;
use crate::calls::values::{check, number_of, position_of, stamp, stamp_of};
use anyhow::Result;
use futures_util::future::{try_join, try_join_all};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::slice::Chunks;
use std::time::{Duration, Instant};
use strandline_measure::noise;
use tokio::time::MissedTickBehavior;

pub const GROUP: &str = "workers";
pub const JOB_BYTES: usize = 100;
/// The appends in flight while the queue is filled.
const FILLERS: usize = 1_024;
/// The time between the jobs of [`latency`], in which the previous one is normally committed.
const JOB_PERIOD: Duration = Duration::from_millis(4);
/// The number of a job that ends its worker.
const LAST_JOB: u64 = u64::MAX - 1;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// The servers or members, each of which has a copy of everything. Redis has only one.
    pub members: usize,
    pub partitions: usize,
    /// The backlog of all partitions together.
    pub jobs: usize,
    pub jobs_per_commit: usize,
    /// How many jobs a peer's worker requests at a time.
    pub prefetch: usize,
    /// Whether each job has a result, exactly once.
    pub has_output: bool,
    /// Whether Strandline has one consumer for all partitions, rather than one for each.
    pub has_one_consumer: bool,
    /// Whether Strandline commits with `Strandline::commit`, rather than through the consumer.
    pub commits_offsets: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            members: 1,
            partitions: 1,
            jobs: 256_000,
            jobs_per_commit: 1,
            prefetch: 100,
            has_output: false,
            has_one_consumer: false,
            commits_offsets: false,
        }
    }
}

impl Settings {
    pub fn jobs_per_partition(self) -> usize {
        self.jobs / self.partitions
    }
}

/// What a queue is started for.
#[derive(Clone, Copy, PartialEq)]
pub enum Phase {
    /// Appends need not be durable until [`Queue::end_filling`].
    Filling,
    Measuring,
}

pub trait Queue: Sized {
    type Worker;

    async fn start(setup: &Setup, settings: Settings, phase: Phase) -> Result<Self>;
    async fn end_filling(self, _setup: &Setup) -> Result<Self> {
        Ok(self)
    }
    fn servers(&self) -> Vec<u32>;
    /// Appends each job by itself.
    async fn push(&self, partition: usize, jobs: Chunks<'_, u8>) -> Result<()>;
    /// Workers take the partitions in turn by their `number`, unless the engine assigns their jobs.
    async fn worker(&self, number: usize) -> Result<Self::Worker>;
    /// Waits for the next job, and shows it to `visit`.
    async fn receive(&self, worker: &mut Self::Worker, visit: impl FnOnce(&[u8])) -> Result<()>;
    /// Commits the jobs received so far. With an `output`, it also stores that once for each of them.
    async fn commit(&self, worker: &mut Self::Worker, output: Option<&[u8]>) -> Result<()>;
}

/// What a partition's workers have stored.
#[derive(Debug, PartialEq)]
pub struct Progress {
    pub committed: u64,
    pub results: u64,
}

/// A queue that reports on each partition.
pub trait Partitioned: Queue {
    async fn progress(&self, partition: usize) -> Result<Progress>;
}

/// Starts a queue with its backlog.
pub async fn filled<Q: Queue>(setup: &Setup, settings: Settings) -> Result<Q> {
    let queue = Q::start(setup, settings, Phase::Filling).await?;
    try_join_all((0..settings.partitions).map(|partition| fill(&queue, partition, settings))).await?;
    queue.end_filling(setup).await
}

async fn fill(queue: &impl Queue, partition: usize, settings: Settings) -> Result<()> {
    let job = noise(JOB_BYTES);
    let jobs = settings.jobs_per_partition();
    let in_flight = FILLERS.div_ceil(settings.partitions);
    for first in (0..jobs).step_by(in_flight) {
        let mut values = job.repeat(in_flight.min(jobs - first));
        stamp(&mut values, JOB_BYTES, number_of(partition, first));
        queue.push(partition, values.chunks(JOB_BYTES)).await?;
    }
    Ok(())
}

/// Fills the queue, and then measures the workers alone.
pub fn drain<Q: Partitioned>(setup: &Setup, settings: Settings) -> Result<Figures> {
    let runtime = runtime()?;
    let queue = &runtime.block_on(filled::<Q>(setup, settings))?;
    let result = noise(JOB_BYTES);
    let output = settings.has_output.then_some(result.as_slice());
    let count = if settings.has_one_consumer { 1 } else { settings.partitions };
    let mut workers = runtime.block_on(try_join_all((0..count).map(|number| queue.worker(number))))?;
    let received = &vec![Cell::new(0); settings.partitions];
    let check_order = &|job: &[u8]| {
        let (partition, _) = position_of(stamp_of(job));
        check(job, JOB_BYTES, number_of(partition, received[partition].get()));
        received[partition].update(|jobs| jobs + 1);
    };

    let figures = Run::new(setup).with_servers(queue.servers()).without_warm_up().measure(|window| {
        let tasks = workers.iter_mut().map(|worker| {
            let mut backlog = settings.jobs_per_partition() * settings.partitions / count;
            window.repeat_async(async move || {
                let jobs = settings.jobs_per_commit.min(backlog);
                backlog -= jobs;
                for _ in 0..jobs {
                    queue.receive(worker, check_order).await?;
                }
                if jobs > 0 {
                    queue.commit(worker, output).await?;
                }
                Ok(jobs)
            })
        });
        runtime.block_on(together(tasks))
    })?;

    for (partition, jobs) in received.iter().enumerate() {
        let committed = jobs.get() as u64;
        let expected = Progress { committed, results: if settings.has_output { committed } else { 0 } };
        let what = format!("partition {partition}");
        runtime.block_on(await_stored(&what, expected, async || queue.progress(partition).await))?;
    }
    Ok(figures)
}

/// Sends jobs at a steady pace, and measures from the start of each append until a worker has the job.
pub fn latency<Q: Partitioned>(setup: &Setup, settings: Settings) -> Result<Figures> {
    let runtime = runtime()?;
    let queue = &runtime.block_on(Q::start(setup, settings, Phase::Measuring))?;
    let mut workers = runtime.block_on(try_join_all((0..settings.partitions).map(|number| queue.worker(number))))?;
    let mut sent = vec![0; settings.partitions];
    let started = Instant::now();

    let figures = Run::new(setup).with_servers(queue.servers()).measure(|window| {
        let work = together(workers.iter_mut().map(|worker| time_jobs(queue, worker, window, started)));
        let ((), tally) = runtime.block_on(try_join(send_jobs(queue, &mut sent, window, started), work))?;
        Ok(tally)
    })?;

    for (partition, committed) in sent.into_iter().enumerate() {
        let expected = Progress { committed, results: 0 };
        let what = format!("partition {partition}");
        runtime.block_on(await_stored(&what, expected, async || queue.progress(partition).await))?;
    }
    Ok(figures)
}

/// Counts each partition's jobs in `sent`. A job's number is the time of its append, in nanoseconds since `started`.
async fn send_jobs(queue: &impl Queue, sent: &mut [u64], window: &Window, started: Instant) -> Result<()> {
    let mut job = noise(JOB_BYTES);
    let mut ticks = tokio::time::interval(JOB_PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for partition in (0..sent.len()).cycle() {
        if window.is_over() {
            break;
        }
        ticks.tick().await;
        stamp(&mut job, JOB_BYTES, started.elapsed().as_nanos() as u64);
        queue.push(partition, job.chunks(JOB_BYTES)).await?;
        sent[partition] += 1;
    }
    stamp(&mut job, JOB_BYTES, LAST_JOB);
    for partition in 0..sent.len() {
        queue.push(partition, job.chunks(JOB_BYTES)).await?;
    }
    Ok(())
}

async fn time_jobs<Q: Queue>(queue: &Q, worker: &mut Q::Worker, window: &Window, started: Instant) -> Result<Tally> {
    let mut tally = Tally::default();
    loop {
        let mut number = LAST_JOB;
        queue.receive(worker, |job| number = stamp_of(job)).await?;
        if number == LAST_JOB {
            return Ok(tally);
        }
        window.note(&mut tally, 1, started + Duration::from_nanos(number));
        queue.commit(worker, None).await?;
    }
}
