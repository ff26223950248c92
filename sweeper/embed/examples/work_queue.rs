//! A replicated work queue with leases, on two nodes in one process: `cargo run -p strandline-embed --example work_queue`.
//!
//! It loses its leader halfway, and finishes every job on the other node. A thread stands in for the network.

use std::time::{Duration, UNIX_EPOCH};
use strandline_embed::{AtomicWrite, Log, Policy, Record, Result, Strandline, Table};

const GROUP: &str = "workers";
const DONE: &[u8] = b"done";
const TIMEOUT: Duration = Duration::from_secs(30);

struct Queue {
    store: Strandline,
    jobs: Vec<Log>,
    /// For each claimed job at or after the group's offset: when its lease ends, or `DONE`.
    leases: Table,
}

struct Job {
    log: Log,
    offset: u64,
    payload: Vec<u8>,
}

fn key(log: &Log, offset: u64) -> String {
    format!("{}/{offset}", log.partition())
}

impl Queue {
    fn open(directory: std::path::PathBuf) -> Result<Queue> {
        let store = Strandline::builder(directory).open()?;
        let jobs = store.create_topic("jobs", 4, &Policy::default().with_max_age(Duration::from_secs(86_400)))?;
        Ok(Queue { jobs, leases: store.table("leases")?, store })
    }

    fn partitions(&self) -> impl Iterator<Item = Log> {
        self.jobs.iter().cloned().chain([self.leases.log()])
    }

    /// Returns once the replicas have the job.
    fn enqueue(&self, shard: usize, payload: &[u8]) -> Result<()> {
        let log = &self.jobs[shard % self.jobs.len()];
        let mut batch = log.batch();
        batch.push(&Record { value: Some(payload), ..Record::default() })?;
        log.append_replicated(batch, TIMEOUT).map(drop)
    }

    fn first_unfinished(&self, log: &Log) -> Result<u64> {
        Ok(self.store.committed(GROUP, log)?.unwrap_or(0).max(log.offsets().start))
    }

    /// Leases the first job that is neither done nor leased.
    fn claim(&self, lease: Duration) -> Result<Option<Job>> {
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let until = (now_ms + lease.as_millis() as u64).to_be_bytes();
        for log in &self.jobs {
            for record in log.records(self.first_unfinished(log)?) {
                let record = record?;
                let key = key(log, record.offset());
                let row = self.leases.get(&key)?;
                let is_free =
                    row.as_deref().is_none_or(|row| row.try_into().is_ok_and(|end| u64::from_be_bytes(end) <= now_ms));
                if is_free && self.leases.compare_and_set(&key, row.as_deref(), Some(&until))? {
                    let payload = record.value().unwrap_or_default().to_vec();
                    return Ok(Some(Job { log: log.clone(), offset: record.offset(), payload }));
                }
            }
        }
        Ok(None)
    }

    /// Marks a job as done. The same write commits past the leading run of done jobs, and deletes their rows.
    fn acknowledge(&self, Job { log, offset, .. }: &Job) -> Result<()> {
        loop {
            let mut write = AtomicWrite::default();
            write.put(&self.leases, key(log, *offset), DONE);
            let first = self.first_unfinished(log)?;
            let mut next = first;
            loop {
                let row = self.leases.get(key(log, next))?;
                write.expect_row(&self.leases, key(log, next), row.as_deref());
                if next != *offset && row.as_deref() != Some(DONE) {
                    break;
                }
                write.delete(&self.leases, key(log, next));
                next += 1;
            }
            if next > first {
                write.commit(GROUP, log, next);
            }
            match self.store.write(write) {
                Err(error) if error.is_conflict() => {}
                result => return result.map(drop),
            }
        }
    }
}

fn main() -> std::result::Result<(), Box<dyn std::error::Error>> {
    let place = tempfile::tempdir()?;
    let [first, second] = [Queue::open(place.path().join("1"))?, Queue::open(place.path().join("2"))?];
    first.partitions().try_for_each(|log| log.become_leader(1, &[2]))?;
    second.partitions().try_for_each(|log| log.become_replica(1, 1))?;
    let (leader, replica) = (first.store.clone(), second.store.clone());
    let network = std::thread::spawn(move || -> Result<()> {
        loop {
            let response = leader.serve_fetch(&replica.fetch_request(2, 1)?, 1 << 20, Duration::from_millis(500))?;
            replica.apply_fetch(response)?.iter().for_each(|(_, error)| eprintln!("{error}"));
        }
    });

    (0..20).try_for_each(|job| first.enqueue(job, format!("job {job}").as_bytes()))?;
    let mut done = Vec::new();
    let mut work = |queue: &Queue, most: usize| -> Result<()> {
        while done.len() < most
            && let Some(job) = queue.claim(TIMEOUT)?
        {
            queue.acknowledge(&job)?;
            done.push(job.payload);
        }
        Ok(())
    };
    work(&first, 8)?;
    // This worker never finishes its job, and its lease expires.
    first.claim(Duration::ZERO)?;
    first.store.close()?;
    assert!(network.join().is_ok_and(|ended| ended.is_err_and(|error| error.is_closed())));

    let inherited = Vec::from_iter(second.partitions());
    second.store.become_leader_of(&Vec::from_iter(inherited.iter().map(|log| (log, 2, &[][..]))))?;
    work(&second, usize::MAX)?;
    let distinct = std::collections::BTreeSet::from_iter(&done).len();
    assert_eq!((done.len(), distinct, second.leases.rows()?.len()), (20, 20, 0));
    println!("20 jobs were done once each, 12 of them after the failover");
    Ok(second.store.close()?)
}
