//! A queue and its worker pool, which gives any worker the jobs of any partition.

use super::append_each;
use crate::calls::part::Setup;
use crate::calls::workloads::pool::Pool;
use crate::calls::workloads::queue::{GROUP, Phase, Queue, Settings};
use anyhow::{Context as _, Result, ensure};
use std::slice::Chunks;
use strandline_embed::{Job, Log, QueueConfig, Strandline, Workers};

pub struct WorkerPool {
    queue: strandline_embed::Queue,
    /// Starts with the queue's partitions.
    logs: Vec<Log>,
}

pub struct Worker {
    workers: Workers,
    job: Option<Job>,
}

impl Queue for WorkerPool {
    type Worker = Worker;

    async fn start(setup: &Setup, settings: Settings, _phase: Phase) -> Result<WorkerPool> {
        let store = Strandline::builder(setup.directory.join("store")).open_async().await?;
        let config = QueueConfig::new([GROUP]).with_partitions(settings.partitions as u32);
        let queue = store.queue_async("jobs", &config).await?;
        Ok(WorkerPool { logs: queue.logs(), queue })
    }

    fn servers(&self) -> Vec<u32> {
        Vec::new()
    }

    async fn push(&self, partition: usize, jobs: Chunks<'_, u8>) -> Result<()> {
        Ok(append_each(&self.logs[partition], jobs).await?)
    }

    async fn worker(&self, _number: usize) -> Result<Worker> {
        Ok(Worker { workers: self.queue.workers(GROUP)?, job: None })
    }

    async fn receive(&self, worker: &mut Worker, visit: impl FnOnce(&[u8])) -> Result<()> {
        let job = worker.job.insert(worker.workers.next_async().await?);
        visit(job.value().unwrap_or_default());
        Ok(())
    }

    async fn commit(&self, worker: &mut Worker, output: Option<&[u8]>) -> Result<()> {
        ensure!(output.is_none(), "the pool's workload has no outputs");
        Ok(worker.job.take().context("the worker has no job")?.ack_async().await?)
    }
}

impl Pool for WorkerPool {
    async fn finished(&self, settings: Settings) -> Result<u64> {
        let counts = self.queue.counts_async(GROUP).await?;
        ensure!(counts.delayed == 0 && counts.dead == 0, "jobs have failed: {counts:?}");
        let sent = (settings.jobs_per_partition() * settings.partitions) as u64;
        sent.checked_sub(counts.waiting + counts.in_flight).context("the queue has more jobs than were sent")
    }
}
