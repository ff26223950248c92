//! The open loop of the `service` workload, beside other work on the same drive.

use crate::calls::costs::Costs;
use crate::calls::measure::{Figures, runtime};
use crate::calls::part::Setup;
use crate::calls::workloads::beside::{Settings, Work};
use crate::engine::service::{self, RETAINED_BYTES};
use crate::engine::{Arrivals, Engine};
use antidote::Mutex;
use anyhow::{Context as _, Result, bail};
use futures_util::future::try_join_all;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};
use strandline::Offset;
use strandline_embed::{Cleanup, Log, Policy, Record, Strandline};
use strandline_measure::partitions::Case;
use strandline_measure::{Interrupt, Pauses, Producers, Skew, Window, mib, noise, set_after, workdir};

const LOGS: usize = 100;
const RECORD_BYTES: usize = 1 << 10;
const FILL_BATCH_RECORDS: u64 = 256;
const READ_BYTES: usize = 1 << 20;
const BURST: Duration = Duration::from_secs(1);

const SCANNED: &str = "scanned";
const DELETED: &str = "deleted";
const COMPACTED: &str = "compacted";

const LEADER: u64 = 1;
const REPLICA: u64 = 2;
const FETCH_BYTES: usize = 4 << 20;
const FETCH_WAIT: Duration = Duration::from_millis(500);

/// What the threads of the other work share.
#[derive(Default)]
struct Background {
    /// The bytes that have been read, and when the last of them was.
    read: Mutex<Option<(u64, Instant)>>,
    is_over: AtomicBool,
}

pub fn run(setup: &Setup, settings: Settings) -> Result<Figures> {
    let work = settings.work;
    let (store, logs) = open(&setup.directory.join("store"), work)?;
    let mut scanned = Vec::new();
    if work.scans {
        scanned = fill(&store, SCANNED, 4, settings.partition_mib)?;
    }
    if work.deletes {
        fill(&store, DELETED, 8, settings.partition_mib)?;
    }
    if work.compacts {
        fill(&store, COMPACTED, 4, settings.partition_mib)?;
    }
    let replica = work.has_replica.then(|| open_replica(&setup.directory.join("replica"), &logs, work)).transpose()?;
    workdir::sync(&setup.directory)?;

    let case =
        Case { logs: LOGS, producers: Producers::Outstanding(1), record_bytes: RECORD_BYTES, skew: Skew::Uniform };
    let service = service::on_logs(store.clone(), logs.clone(), case, settings.batch);
    let value = noise(RECORD_BYTES);
    let append = |seed: u64, time: Duration, window: &mut Window| {
        let steady = Arrivals::steady(settings.records_per_second.into(), seed);
        let arrivals = Arrivals { burst: work.has_bursts.then_some(BURST), ..steady };
        service.open_loop(arrivals, time, &value, &Interrupt::default(), window)
    };
    let background = &Background::default();
    thread::scope(|scope| {
        let mut threads = Vec::new();
        let figures = set_after(&background.is_over, || {
            if let Some(replica) = &replica {
                threads.push(scope.spawn(|| background.replicate(&store, replica)));
            }
            append(0, setup.timing.warm_up, &mut Window::without_series())?;
            for log in &scanned {
                threads.push(scope.spawn(|| background.scan(log)));
            }
            if work.has_late_consumers {
                threads.push(scope.spawn(|| background.catch_up(&logs)));
            }
            threads.push(scope.spawn(|| start_cleanups(&store, work)));
            measure(setup, background, |window| append(1, setup.timing.length, window))
        });
        for thread in threads {
            thread.join().expect("a thread of the workload has panicked")?;
        }
        figures
    })
}

/// Leaves out the appends that have met a pause of the whole machine.
fn measure(setup: &Setup, background: &Background, append: impl FnOnce(&mut Window) -> Result<()>) -> Result<Figures> {
    let mut window = Window::without_series();
    let before = Costs::read(&setup.directory, &[])?;
    Pauses::watch(|pauses| {
        window.leave_out(pauses);
        window.timed(append)
    })?;
    let after = Costs::read(&setup.directory, &[])?;
    let records = window.records as f64;
    let read = *background.read.lock();
    // A run with bursts ends with a pause.
    let seconds = window.seconds().max(setup.timing.length.as_secs_f64());
    Ok(Figures {
        rate: records / seconds,
        p50_us: window.quantile_us(0.5),
        p99_us: window.quantile_us(0.99),
        cpu_us: window.cpu_seconds() * 1e6 / records,
        flushes: after.flushes_per_operation(&before, records),
        read_mib_per_second: read.map(|(bytes, last)| mib(bytes) / (last - before.time).as_secs_f64()),
    })
}

/// The logs that take the appends have a size limit, unless late consumers need all their records.
fn open(directory: &Path, work: Work) -> Result<(Strandline, Vec<Log>)> {
    let store = Strandline::builder(directory).open()?;
    let mut policy = Policy::default();
    if !work.has_late_consumers {
        policy = policy.with_max_bytes((RETAINED_BYTES / LOGS) as u64);
    }
    let logs = store.create_topic("events", LOGS as u32, &policy)?;
    Ok((store, logs))
}

fn open_replica(directory: &Path, logs: &[Log], work: Work) -> Result<Strandline> {
    let (replica, copies) = open(directory, work)?;
    for (log, copy) in logs.iter().zip(copies) {
        log.become_leader(1, &[REPLICA])?;
        copy.become_replica(1, LEADER)?;
    }
    Ok(replica)
}

/// Creates a sealed topic in which every key has two records.
fn fill(store: &Strandline, topic: &str, partitions: u32, partition_mib: u64) -> Result<Vec<Log>> {
    let logs = store.create_topic(topic, partitions, &Policy::default())?;
    let value = noise(RECORD_BYTES);
    for log in &logs {
        for first in (0..(partition_mib << 20) / RECORD_BYTES as u64).step_by(FILL_BATCH_RECORDS as usize) {
            let mut batch = log.batch();
            for offset in first..first + FILL_BATCH_RECORDS {
                batch.push(&Record::new(&value).with_key(&(offset / 2).to_le_bytes()))?;
            }
            log.append_batch(batch)?;
        }
        log.engine().seal().wait()?;
    }
    Ok(logs)
}

/// The store's own threads do the rest.
fn start_cleanups(store: &Strandline, work: Work) -> Result<()> {
    if work.deletes {
        store.delete_topic(DELETED)?;
    }
    if work.compacts {
        store.force_policy(COMPACTED, &Policy::default().with_cleanup(Cleanup::Compact))?;
        store.with(|_, sweeper| sweeper.nudge())?;
    }
    Ok(())
}

impl Background {
    fn is_over(&self) -> bool {
        self.is_over.load(Relaxed)
    }

    /// Returns the offset that follows the read.
    async fn read(&self, log: &Log, offset: u64) -> Result<u64> {
        let next = log.engine().read(Offset(offset), READ_BYTES).await?.next.0;
        let mut read = self.read.lock();
        let bytes = read.map_or(0, |(bytes, _)| bytes) + (next - offset) * RECORD_BYTES as u64;
        *read = Some((bytes, Instant::now()));
        Ok(next)
    }

    fn scan(&self, log: &Log) -> Result<()> {
        // Its own CPU time must delay no append. On Linux, this applies to one thread.
        rustix::process::nice(19).context("cannot lower a scan's priority")?;
        runtime()?.block_on(async {
            let mut offset = 0;
            while !self.is_over() {
                offset = self.read(log, offset).await? % log.offsets().end;
            }
            Ok(())
        })
    }

    /// Reads each log until it is within a few batches of the end.
    fn catch_up(&self, logs: &[Log]) -> Result<()> {
        let catch_up = async |log: &Log| {
            let mut offset = 0;
            while offset + 64 < log.offsets().end && !self.is_over() {
                offset = self.read(log, offset).await?;
            }
            anyhow::Ok(())
        };
        runtime()?.block_on(try_join_all(logs.iter().map(&catch_up)))?;
        Ok(())
    }

    fn replicate(&self, leader: &Strandline, replica: &Strandline) -> Result<()> {
        while !self.is_over() {
            let response = leader.serve_fetch(&replica.fetch_request(REPLICA, LEADER)?, FETCH_BYTES, FETCH_WAIT)?;
            if let Some((log, error)) = replica.apply_fetch(response)?.pop() {
                bail!("the replica of partition {} has failed: {error}", log.partition());
            }
        }
        Ok(())
    }
}
