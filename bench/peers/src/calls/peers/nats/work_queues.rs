//! A NATS work queue with a pull consumer for each partition, on one server or on three. Each request goes straight to
//! the server that leads its stream or consumer.

use super::client::Inbox;
use super::servers::Servers;
use crate::calls::part::Setup;
use crate::calls::workloads::queue::{GROUP, Partitioned, Phase, Progress, Queue, Settings};
use anyhow::{Context as _, Result};
use std::slice::Chunks;
use tokio::sync::Mutex;

pub struct WorkQueues {
    servers: Servers,
    producers: Vec<Mutex<Inbox>>,
    settings: Settings,
}

pub struct Worker {
    /// The subject that requests its next jobs.
    fetch: String,
    results_stream: String,
    jobs: Inbox,
    results: Inbox,
    acknowledgements: Inbox,
    /// The jobs that it has requested, and not yet received.
    due: usize,
    /// The subjects that acknowledge the jobs since the last commit.
    received: Vec<String>,
}

fn jobs_stream(partition: usize) -> String {
    format!("jobs{partition}")
}

fn results_stream(partition: usize) -> String {
    format!("results{partition}")
}

/// A job's sequence in its stream, which is the fourth number from the end of the subject that acknowledges it.
fn sequence_of(subject: &str) -> Result<&str> {
    subject.rsplit('.').nth(3).context("a job has no sequence")
}

impl Queue for WorkQueues {
    type Worker = Worker;

    async fn start(setup: &Setup, settings: Settings, phase: Phase) -> Result<WorkQueues> {
        let servers = Servers::start(&setup.directory, settings.members, phase == Phase::Measuring).await?;
        for partition in 0..settings.partitions {
            servers.create_stream(&jobs_stream(partition), "workqueue").await?;
            servers.create_stream(&results_stream(partition), "limits").await?;
        }
        let mut producers = Vec::new();
        for partition in 0..settings.partitions {
            let leader = servers.stream_leader(&jobs_stream(partition)).await?;
            producers.push(Mutex::new(servers.inbox(leader)));
        }
        Ok(WorkQueues { servers, producers, settings })
    }

    /// Restarts the servers with `sync_interval: always`, with which filling would take minutes.
    async fn end_filling(self, setup: &Setup) -> Result<WorkQueues> {
        self.servers.stop()?;
        WorkQueues::start(setup, self.settings, Phase::Measuring).await
    }

    fn servers(&self) -> Vec<u32> {
        self.servers.ids()
    }

    async fn push(&self, partition: usize, mut jobs: Chunks<'_, u8>) -> Result<()> {
        let mut inbox = self.producers[partition].lock().await;
        let stream = jobs_stream(partition);
        while let Some(job) = jobs.next() {
            inbox.publish(&stream, jobs.len() == 0, None, job);
        }
        inbox.response().await.map(drop)
    }

    async fn worker(&self, number: usize) -> Result<Worker> {
        let partition = number % self.settings.partitions;
        let jobs_stream = jobs_stream(partition);
        let results_stream = results_stream(partition);
        let consumer_leader = self.servers.create_consumer(&jobs_stream, GROUP).await?;
        let results_leader = self.servers.stream_leader(&results_stream).await?;
        Ok(Worker {
            fetch: format!("$JS.API.CONSUMER.MSG.NEXT.{jobs_stream}.{GROUP}"),
            results_stream,
            jobs: self.servers.inbox(consumer_leader),
            results: self.servers.inbox(results_leader),
            acknowledgements: self.servers.inbox(consumer_leader),
            due: 0,
            received: Vec::new(),
        })
    }

    async fn receive(&self, worker: &mut Worker, visit: impl FnOnce(&[u8])) -> Result<()> {
        let prefetch = self.settings.prefetch;
        if worker.due <= prefetch / 2 {
            worker.jobs.publish(&worker.fetch, true, None, prefetch.to_string().as_bytes());
            worker.due += prefetch;
        }
        let job = worker.jobs.message().await?;
        visit(&job.payload.context("a request for jobs has ended")?);
        worker.due -= 1;
        worker.received.push(job.reply);
        Ok(())
    }

    /// It has no transactions. A result is stored once because it has its job's ID, and is acknowledged before the job.
    async fn commit(&self, worker: &mut Worker, output: Option<&[u8]>) -> Result<()> {
        let last = worker.received.len() - 1;
        if let Some(output) = output {
            for (index, job) in worker.received.iter().enumerate() {
                worker.results.publish(&worker.results_stream, index == last, Some(sequence_of(job)?), output);
            }
            worker.results.response().await?;
        }
        for (index, job) in worker.received.drain(..).enumerate() {
            worker.acknowledgements.publish(&job, index == last, None, b"+ACK");
        }
        worker.acknowledgements.response().await.map(drop)
    }
}

impl Partitioned for WorkQueues {
    async fn progress(&self, partition: usize) -> Result<Progress> {
        let committed = self.servers.acknowledged(&jobs_stream(partition), GROUP).await?;
        let results = self.servers.messages(&results_stream(partition)).await?;
        Ok(Progress { committed, results })
    }
}
