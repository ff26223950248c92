//! A replicated work queue on two nodes in one process: `cargo run -p strandline-embed --example work_queue`.
//!
//! It loses its leader halfway, and finishes every job on the other node. A thread stands in for the network.

use std::time::Duration;
use strandline_embed::{AtomicWrite, Consumer, ErrorKind, Log, Policy, Record, Result, Strandline, Table};

const GROUP: &str = "workers";
const TIMEOUT: Duration = Duration::from_secs(30);

struct Queue {
    store: Strandline,
    jobs: Vec<Log>,
    /// The result of each job.
    results: Table,
    /// It stands by on the replica, and reads once that leads.
    worker: Consumer,
}

impl Queue {
    fn open(directory: std::path::PathBuf) -> Result<Queue> {
        let store = Strandline::builder(directory).open()?;
        let jobs = store.create_queue("jobs", 4, &Policy::default(), &[GROUP])?;
        Ok(Queue { jobs, results: store.table("results")?, worker: store.consumer(GROUP, "jobs")?, store })
    }

    fn partitions(&self) -> impl Iterator<Item = Log> {
        self.jobs.iter().cloned().chain([self.results.log()])
    }

    /// Returns once the replicas have the job.
    fn enqueue(&self, shard: usize, payload: &str) -> Result<()> {
        let log = &self.jobs[shard % self.jobs.len()];
        let mut batch = log.batch();
        batch.push(&Record::new(payload))?;
        log.append_replicated(batch, TIMEOUT).map(drop)
    }

    /// Finishes up to `most` jobs, and returns their number. A job's result and its commit are one write.
    fn work(&mut self, most: usize) -> Result<usize> {
        let mut done = 0;
        while done < most
            && let Some(job) = self.worker.try_recv()?
        {
            let name = job.value().unwrap_or_default();
            let mut write = AtomicWrite::default();
            write.put(&self.results, name, name.to_ascii_uppercase());
            self.worker.commit_with(write)?;
            done += 1;
        }
        Ok(done)
    }
}

fn main() -> std::result::Result<(), Box<dyn std::error::Error>> {
    let place = tempfile::tempdir()?;
    let mut first = Queue::open(place.path().join("1"))?;
    let mut second = Queue::open(place.path().join("2"))?;
    for (original, copy) in first.partitions().zip(second.partitions()) {
        original.become_leader(1, &[2])?;
        copy.become_replica(1, 1)?;
    }
    let leader = first.store.clone();
    let replica = second.store.clone();
    let network = std::thread::spawn(move || -> Result<()> {
        loop {
            let response = leader.serve_fetch(&replica.fetch_request(2, 1)?, 1 << 20, Duration::from_millis(500))?;
            for (_, error) in replica.apply_fetch(response)? {
                eprintln!("{error}");
            }
        }
    });

    for job in 0..20 {
        first.enqueue(job, &format!("job {job}"))?;
    }
    let before = first.work(8)?;
    // This job is taken, but never finished on the first node.
    first.worker.recv()?;
    first.store.close()?;
    assert!(network.join().is_ok_and(|ended| ended.is_err_and(|error| error.kind() == ErrorKind::Closed)));

    let inherited = Vec::from_iter(second.partitions());
    second.store.become_leader_of(&Vec::from_iter(inherited.iter().map(|log| (log, 2, &[][..]))))?;
    let after = second.work(usize::MAX)?;
    assert_eq!((before, after, second.results.rows()?.len()), (8, 12, 20));
    println!("20 jobs were done once each, 12 of them after the failover");
    Ok(second.store.close()?)
}
