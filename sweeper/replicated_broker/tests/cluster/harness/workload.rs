//! Queues whose workers turn jobs into results with atomic writes, and the check that each job has exactly one.

use super::cluster::{Cluster, WAIT_MAX};
use replicated_broker::{Client, Commit, Partition, Records};
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use strandline_cluster::{ErrorKind, Limits, TopicConfig, TopicSpec};
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// The placement groups. Each has one queue of jobs and one of results, in up to three copies.
pub(crate) const PLACEMENTS: [&str; 5] = ["east", "west", "north", "south", "middle"];
const GROUP: &str = "readers";
const JOB_BYTES: usize = 100;
const IDLE_DELAY: Duration = Duration::from_millis(10);

/// How a producer appends.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    pub batch: u64,
    pub pause: Duration,
}

/// The acknowledgements of one client's writes.
#[derive(Clone, Copy)]
struct Acknowledgements {
    count: u64,
    last_at: Instant,
    longest_gap: Duration,
}

struct Ledger {
    /// The first offset and first job number of each acknowledged batch.
    batches: Vec<(u64, u64)>,
    /// The job number in each result.
    results: Vec<u64>,
    /// Those of the producer and the worker.
    writes: [Acknowledgements; 2],
}

struct Queue {
    jobs: Partition,
    results: Partition,
    ledger: Mutex<Ledger>,
    is_over: AtomicBool,
}

impl Queue {
    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().expect("no check has failed")
    }

    fn acknowledge(&self, writer: usize) {
        let own = &mut self.ledger().writes[writer];
        let longest_gap = own.longest_gap.max(own.last_at.elapsed());
        *own = Acknowledgements { count: own.count + 1, last_at: Instant::now(), longest_gap };
    }

    async fn produce(self: Arc<Self>, mut client: Client, pace: Pace) {
        let mut first = 0_u64;
        while !self.is_over.load(SeqCst) {
            let job = |number: u64| [&number.to_be_bytes()[..], &[0; JOB_BYTES - 8]].concat();
            let jobs = (first..first + pace.batch).map(job).collect();
            let offsets = client.write(vec![(self.jobs.clone(), jobs)], None).await.expect("acknowledged");
            self.ledger().batches.push((offsets[0], first));
            self.acknowledge(0);
            first += pace.batch;
            sleep(pace.pause).await;
        }
    }

    /// A result is its job's offset and its job.
    async fn work(self: Arc<Self>, mut client: Client) {
        let mut acknowledged = None;
        loop {
            let (records, commit) = next(&mut client, &self.jobs).await;
            assert!(records.committed >= acknowledged, "the commit of {acknowledged:?} is lost");
            let results = records.values.iter().map(|(offset, job)| [&offset.to_be_bytes()[..], job].concat());
            let next = commit.next;
            match client.write(vec![(self.results.clone(), results.collect())], Some(commit)).await {
                Ok(_) => {
                    acknowledged = Some(next);
                    self.acknowledge(1);
                }
                Err(error) => assert_eq!(error.kind(), ErrorKind::Conflict, "{error}"),
            }
        }
    }

    async fn check(self: Arc<Self>, mut client: Client) {
        loop {
            let (records, commit) = next(&mut client, &self.results).await;
            for (offset, result) in &records.values {
                let number = |at: usize| u64::from_be_bytes(result[at..at + 8].try_into().expect("8 bytes"));
                assert_eq!(number(0), *offset, "a job was skipped or repeated");
                let results = &mut self.ledger().results;
                if *offset == results.len() as u64 {
                    results.push(number(8));
                }
                assert_eq!(results.get(*offset as usize), Some(&number(8)), "result {offset} has changed");
            }
            if let Err(error) = client.write(Vec::new(), Some(commit)).await {
                assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
            }
        }
    }
}

/// The group's next records, and their commit.
async fn next(client: &mut Client, partition: &Partition) -> (Records, Commit) {
    loop {
        let records = client.read(partition, Some(GROUP), None, 1_000).await.expect("read");
        if let Some((last, _)) = records.values.last() {
            let commit = Commit {
                group: GROUP.to_owned(),
                partition: partition.clone(),
                expected: records.committed,
                next: last + 1,
            };
            return (records, commit);
        }
        sleep(IDLE_DELAY).await;
    }
}

pub(crate) struct Workload {
    queues: Vec<Arc<Queue>>,
    producers: Vec<JoinHandle<()>>,
    consumers: Vec<JoinHandle<()>>,
    pace: Pace,
}

impl Workload {
    pub(crate) async fn start(cluster: &mut Cluster, placements: &[&str], pace: Pace) -> Workload {
        let mut workload = Workload { queues: Vec::new(), producers: Vec::new(), consumers: Vec::new(), pace };
        for &placement in placements {
            let [jobs, results] = ["jobs", "results"].map(|kind| Partition(format!("{placement}-{kind}"), 0));
            let limits = Limits { backlog_bytes: NonZeroU64::new(16 << 20), ..Limits::default() };
            let spec =
                TopicSpec { partitions: 1, placement: placement.to_owned(), groups: vec![GROUP.to_owned()], limits };
            for Partition(topic, _) in [&jobs, &results] {
                let mut client = cluster.client(None, WAIT_MAX);
                if cluster.active.len() > 3 {
                    let config = TopicConfig::from(spec.clone()).with_copies(3);
                    client.cluster().create_topic(topic, &config).await.expect("created");
                }
                client.create_topic(topic, spec.clone()).await.expect("created");
            }
            let writes = [Acknowledgements { count: 0, last_at: Instant::now(), longest_gap: Duration::ZERO }; 2];
            let ledger = Mutex::new(Ledger { batches: Vec::new(), results: Vec::new(), writes });
            let queue = Arc::new(Queue { jobs, results, ledger, is_over: AtomicBool::new(false) });
            let client = || cluster.client(None, WAIT_MAX);
            workload.producers.push(tokio::spawn(queue.clone().produce(client(), pace)));
            workload.consumers.push(tokio::spawn(queue.clone().work(client())));
            workload.consumers.push(tokio::spawn(queue.clone().check(client())));
            workload.queues.push(queue);
        }
        workload.await_progress(cluster).await;
        workload
    }

    fn counts(&self) -> Vec<u64> {
        assert!(!self.consumers.iter().any(JoinHandle::is_finished), "a check has failed");
        self.queues.iter().flat_map(|queue| queue.ledger().writes).map(|own| own.count).collect()
    }

    /// Waits until each producer and worker has had more writes acknowledged than can have been in flight.
    pub(crate) async fn await_progress(&self, cluster: &mut Cluster) {
        let before = self.counts();
        let has_resumed = async |_: &Cluster| self.counts().iter().zip(&before).all(|(now, then)| *now > then + 5);
        cluster.until("writes resume", has_resumed).await;
    }

    /// The longest time between two acknowledged writes of one client, since the last call.
    pub(crate) fn take_longest_gap(&self) -> Duration {
        let mut longest = Duration::ZERO;
        for queue in &self.queues {
            for own in &mut queue.ledger().writes {
                longest = longest.max(std::mem::take(&mut own.longest_gap));
            }
        }
        longest
    }

    /// The jobs whose results were checked.
    pub(crate) fn done(&self) -> usize {
        self.queues.iter().map(|queue| queue.ledger().results.len()).sum()
    }

    /// Checks that every job was stored once and has its result, and that all copies have the same offsets.
    pub(crate) async fn finish(mut self, cluster: &mut Cluster) -> usize {
        for (queue, producer) in self.queues.iter().zip(self.producers.drain(..)) {
            queue.is_over.store(true, SeqCst);
            producer.await.expect("every append was acknowledged");
        }
        for queue in &self.queues {
            let is_drained = async |cluster: &Cluster| {
                let end = queue.ledger().results.len() as u64;
                self.counts();
                let mut copies = Vec::new();
                for index in &cluster.active {
                    for partition in [&queue.jobs, &queue.results] {
                        let mut client = cluster.client(Some(*index), Duration::ZERO);
                        copies.extend(client.read_copy(partition, Some(GROUP), None, 1).await);
                    }
                }
                copies.len() == 2 * cluster.active.len().min(3)
                    && copies.iter().all(|copy| copy.committed == Some(end) && copy.end == end)
            };
            cluster.until("all copies are drained and equal", is_drained).await;
            let ledger = queue.ledger();
            let repeated = ledger.results.len() as u64 - ledger.batches.len() as u64 * self.pace.batch;
            assert!(repeated == 0, "{repeated} jobs are stored twice");
            for &(offset, first) in &ledger.batches {
                let results = ledger.results.iter().skip(offset as usize).take(self.pace.batch as usize);
                assert!(results.copied().eq(first..first + self.pace.batch), "the jobs at offset {offset} are lost");
            }
        }
        self.done()
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        for task in self.producers.iter().chain(&self.consumers) {
            task.abort();
        }
    }
}
