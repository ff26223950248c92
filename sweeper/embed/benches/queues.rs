//! 1,000 queues with retention by consumption. The stores are in `TMPDIR`.
//!
//! `cargo bench -p strandline-embed --bench queues -- turnover GIB` passes that much through the queues, kills the process
//! every few seconds, and checks that no unconsumed record is lost. Use a drive that is much smaller.

use futures_util::future::{try_join, try_join_all};
use std::cell::Cell;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use strandline::pending::block_on;
use strandline_embed::{ErrorKind, Log, Policy, Record, Strandline};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

const QUEUES: usize = 1_000;
const RECORD_BYTES: usize = 1 << 10;

/// Each group with the number of records that it reads between two commits.
const GROUPS: [(&str, u64); 2] = [("prompt", 64), ("slow", 200)];

struct Queues {
    node: Strandline,
    logs: Vec<Log>,
    refusals: Cell<u64>,
}

fn value(queue: usize, offset: u64) -> Vec<u8> {
    ((queue as u64) << 40 | offset).to_le_bytes().repeat(RECORD_BYTES / 8)
}

impl Queues {
    fn open(root: &Path) -> Outcome<Queues> {
        let node = Strandline::builder(root).open()?;
        let policy = Policy::default().with_expires_consumed(true);
        let logs = block_on(try_join_all((0..QUEUES).map(async |queue| -> Outcome<Log> {
            let topic = format!("queue{queue}");
            let log = node.create_topic_async(&topic, 1, &policy).await?.remove(0);
            for (group, _) in GROUPS {
                node.register_consumer_group_async(group, &topic).await?;
            }
            Ok(log)
        })))?;
        Ok(Queues { node, logs, refusals: Cell::new(0) })
    }

    /// Repeats a call while the disk is full.
    async fn retry<T>(&self, call: impl AsyncFn() -> strandline_embed::Result<T>) -> Outcome<T> {
        loop {
            match call().await {
                Err(error) if error.kind() == ErrorKind::Full => self.refusals.update(|count| count + 1),
                result => return Ok(result?),
            }
        }
    }

    async fn produce(&self, queue: usize, records: u64, report: &impl Fn(usize, u64)) -> Outcome {
        let log = &self.logs[queue];
        loop {
            let first = log.offsets().end;
            let mut batch = log.batch();
            for offset in first..first + records {
                batch.push(&Record::new(&value(queue, offset)))?;
            }
            report(queue, self.retry(async || log.append_at_async(first, batch.clone()).await).await?.end);
        }
    }

    /// Fails if a record that the group has not committed is gone.
    async fn consume(&self, queue: usize, (group, interval): (&str, u64)) -> Outcome {
        let log = &self.logs[queue];
        let mut next = self.node.committed(group, log)?.unwrap_or(0);
        let mut records = log.follow(next);
        while let Some(record) = records.next().await {
            assert!(record?.value() == Some(&value(queue, next)), "queue {queue} has another record at {next}");
            next += 1;
            if (next + queue as u64).is_multiple_of(interval) {
                self.retry(async || self.node.commit_async(group, log, next).await).await?;
            }
        }
        Ok(())
    }

    /// Runs a producer and both groups on each queue.
    fn run(&self, records: u64, time: Duration, report: impl Fn(usize, u64)) -> Outcome {
        let producers = try_join_all((0..QUEUES).map(|queue| self.produce(queue, records, &report)));
        let consumers = try_join_all((0..QUEUES).flat_map(|queue| GROUPS.map(|group| self.consume(queue, group))));
        let ended = strandline::pending::block_until(try_join(producers, consumers), Some(Instant::now() + time));
        ended.transpose().map(drop)
    }
}

/// Prints each queue's end at the start, and after each append.
fn child(root: &Path) -> Outcome {
    let queues = Queues::open(root)?;
    let report = |queue, end| println!("{queue} {end} {}", queues.refusals.take());
    for (queue, log) in queues.logs.iter().enumerate() {
        report(queue, log.offsets().end);
    }
    queues.run(32, Duration::from_secs(120), report)?;
    Err("the queues are stuck".into())
}

fn turnover(gib: u64) -> Outcome {
    let directory = tempfile::tempdir()?;
    let started = Instant::now();
    let mut ends = [0; QUEUES];
    let mut refusals = 0;
    let mut kills = 0;
    while ends.iter().sum::<u64>() * (RECORD_BYTES as u64) < gib << 30 {
        let mut command = Command::new(std::env::current_exe()?);
        let mut child = command.arg("child").arg(directory.path().join("store")).stdout(Stdio::piped()).spawn()?;
        let lines = BufReader::new(child.stdout.take().ok_or("no pipe")?).lines();
        let kill_at = 10_000 + kills * 37_813 % 60_000;
        for (index, line) in lines.enumerate() {
            let numbers: Vec<u64> = line?.split(' ').map(str::parse).collect::<Result<_, _>>()?;
            let [queue, end, refused] = numbers[..] else { return Err("a short line".into()) };
            assert!(
                std::mem::replace(&mut ends[queue as usize], end) <= end,
                "queue {queue} has lost acknowledged records"
            );
            refusals += refused;
            if index == kill_at {
                child.kill()?;
            }
        }
        assert_eq!(child.wait()?.code(), None, "the process has failed before it was killed");
        kills += 1;
    }
    println!(
        "{gib} GiB in {:.0?}, with {kills} kills and {refusals} calls that were refused and repeated",
        started.elapsed()
    );
    Ok(())
}

fn main() -> Outcome {
    let arguments = Vec::from_iter(std::env::args().skip(1).filter(|argument| argument != "--bench"));
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        [] => turnover(1),
        ["turnover", gib] => turnover(gib.parse()?),
        ["child", root] => child(Path::new(root)),
        _ => Err("use no arguments, or: turnover GIB".into()),
    }
}
