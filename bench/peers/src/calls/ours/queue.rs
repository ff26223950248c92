//! A queue and its consumers, on one node or on the leader of a cluster.
//!
//! A consumer runs in the process of the member that leads its queue. So that this is the measured process whichever
//! member is elected, all members run in it. Each has its own store and runtime, and they talk over TLS on loopback.

use super::membership::{self, Membership, await_settled};
use super::{append_each, batch_of};
use crate::calls::part::Setup;
use crate::calls::process::free_ports;
use crate::calls::workloads::queue::{GROUP, Partitioned, Phase, Progress, Queue, Settings};
use anyhow::{Context as _, Result};
use futures_util::future::try_join_all;
use std::slice::Chunks;
use strandline_cluster::{Cluster, TopicConfig};
use strandline_embed::{AtomicWrite, Consumer, Log, Policy, Strandline};
use tokio::sync::oneshot;

const JOBS: &str = "jobs";
const RESULTS: &str = "results";

pub struct Consumers {
    store: Strandline,
    jobs: Vec<Log>,
    results: Vec<Log>,
    settings: Settings,
    /// Empty on one node.
    members: Vec<Cluster>,
}

pub struct Worker {
    consumer: Consumer,
    partition: usize,
    /// The jobs since the last commit.
    received: usize,
    next_offset: u64,
}

impl Consumers {
    async fn start_node(setup: &Setup, settings: Settings) -> Result<Consumers> {
        let partitions = settings.partitions as u32;
        let store = Strandline::builder(setup.directory.join("store")).open_async().await?;
        let jobs = store.create_queue_async(JOBS, partitions, &Policy::default(), &[GROUP]).await?;
        let results = store.create_topic_async(RESULTS, partitions, &Policy::default()).await?;
        Ok(Consumers { store, jobs, results, settings, members: Vec::new() })
    }

    async fn start_cluster(setup: &Setup, settings: Settings) -> Result<Consumers> {
        let partitions = settings.partitions as u32;
        let membership = Membership::create(&setup.directory, free_ports(settings.members)?)?;
        let members = try_join_all((0..settings.members).map(|member| spawn_member(&membership, member))).await?;
        // The topics of one placement group have one leader, so they can share an atomic write.
        let topic = TopicConfig::new(partitions).with_placement("queue");
        for member in &members {
            member.create_topic(JOBS, &topic.clone().with_groups([GROUP])).await?;
            member.create_topic(RESULTS, &topic).await?;
            await_settled(member).await?;
        }
        let is_leader = |member: &&Cluster| member.leader(JOBS, 0).is_some_and(|leader| leader.name() == member.name());
        let leader = members.iter().find(is_leader).context("no member leads the queue")?;
        let jobs = try_join_all((0..partitions).map(|partition| leader.log(JOBS, partition))).await?;
        let results = try_join_all((0..partitions).map(|partition| leader.log(RESULTS, partition))).await?;
        Ok(Consumers { store: leader.store().clone(), jobs, results, settings, members })
    }
}

/// Starts a member on a runtime of its own, which lasts as long as the process.
async fn spawn_member(membership: &Membership, member: usize) -> Result<Cluster> {
    let runtime = tokio::runtime::Runtime::new()?;
    let membership = membership.clone();
    let (sender, started) = oneshot::channel();
    std::thread::spawn(move || {
        runtime.block_on(async {
            _ = sender.send(start_member(&membership, member).await);
            std::future::pending::<()>().await;
        });
    });
    started.await?
}

async fn start_member(membership: &Membership, member: usize) -> Result<Cluster> {
    let store = membership.open_store(member).await?;
    let tls = membership.tls(&membership::name(member))?;
    let cluster = Cluster::builder(&store, &membership.addresses()?, &tls).start().await?;
    cluster.ready().await?;
    Ok(cluster)
}

impl Queue for Consumers {
    type Worker = Worker;

    async fn start(setup: &Setup, settings: Settings, _phase: Phase) -> Result<Consumers> {
        match settings.members {
            1 => Consumers::start_node(setup, settings).await,
            _ => Consumers::start_cluster(setup, settings).await,
        }
    }

    /// All copies must be in sync when the measurement starts.
    async fn end_filling(self, _setup: &Setup) -> Result<Consumers> {
        for member in &self.members {
            await_settled(member).await?;
        }
        Ok(self)
    }

    fn servers(&self) -> Vec<u32> {
        Vec::new()
    }

    async fn push(&self, partition: usize, jobs: Chunks<'_, u8>) -> Result<()> {
        Ok(append_each(&self.jobs[partition], jobs).await?)
    }

    async fn worker(&self, number: usize) -> Result<Worker> {
        let partition = number % self.settings.partitions;
        let consumer = if self.settings.has_one_consumer {
            self.store.consumer_async(GROUP, JOBS).await?
        } else {
            self.jobs[partition].consumer_async(GROUP).await?
        };
        Ok(Worker { consumer, partition, received: 0, next_offset: 0 })
    }

    async fn receive(&self, worker: &mut Worker, visit: impl FnOnce(&[u8])) -> Result<()> {
        let job = worker.consumer.recv_async().await?;
        visit(job.value().unwrap_or_default());
        worker.received += 1;
        worker.next_offset = job.offset() + 1;
        Ok(())
    }

    async fn commit(&self, worker: &mut Worker, output: Option<&[u8]>) -> Result<()> {
        let received = std::mem::take(&mut worker.received);
        match output {
            Some(output) => {
                let results = &self.results[worker.partition];
                let mut write = AtomicWrite::default();
                write.append(results, batch_of(results, std::iter::repeat_n(output, received))?);
                worker.consumer.commit_with_async(write).await?;
            }
            None if self.settings.commits_offsets => {
                self.store.commit_async(GROUP, &self.jobs[worker.partition], worker.next_offset).await?;
            }
            None => worker.consumer.commit_async().await?,
        }
        Ok(())
    }
}

impl Partitioned for Consumers {
    /// In a cluster, a result counts only if every member has it.
    async fn progress(&self, partition: usize) -> Result<Progress> {
        let committed = self.store.committed_async(GROUP, &self.jobs[partition]).await?.unwrap_or(0);
        let mut results = self.results[partition].offsets().end;
        for member in &self.members {
            results = results.min(member.log(RESULTS, partition as u32).await?.engine().latest().0);
        }
        Ok(Progress { committed, results })
    }
}
