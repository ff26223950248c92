//! Appends at full speed while one kind of reclaiming has to keep up, and prints rate and resource use over time.
//!
//! Usage: `cargo run --release -p strandline-bench --example sustained -- DIRECTORY [KIND]...`.

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::pending::block_on;
use strandline::policy::DefaultRetention;
use strandline::{Appending, Cleanup, Config, Log, Offset, Options, Policy, Record, Store, Topic};
use strandline_measure::{Interrupt, Skew, mib, noise, process};
use strandline_sweeper::schedule::{Schedule, Sweeper};

const RETAINED_BYTES: u64 = 1_000 << 20;
const RECORD_BYTES: u64 = 1 << 10;
const KEYS: u64 = 4_096;
const IN_FLIGHT: usize = 64;
const ROWS: u32 = 6;

#[derive(Clone, Copy, Debug, PartialEq, ValueEnum)]
enum Kind {
    /// Size limits of 1,000 MiB in all
    Size,
    /// An age limit of one second
    Age,
    /// The producer trims the logs to 1,000 MiB
    Trim,
    /// The topic is deleted and recreated every 1,000 MiB
    Delete,
    /// Compaction of 4,096 keys per log
    Compaction,
    /// Size limits on a leader and its replica; producers stay within half a limit of the high watermark
    Replica,
    /// Local limits of 1,000 MiB, and a bucket in a directory
    Bucket,
}

#[derive(Parser)]
struct Arguments {
    directory: PathBuf,
    /// By default, all
    kinds: Vec<Kind>,
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    logs: u32,
    /// Records of 1 KiB per batch
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..=900))]
    batch: u64,
    /// The bucket's parent, which should be on another file system. It takes all that is appended.
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    bucket_in: PathBuf,
}

struct Node {
    _sweeper: Sweeper,
    store: Arc<Store>,
    logs: Vec<Log>,
}

struct Run<'a> {
    kind: Kind,
    arguments: &'a Arguments,
    interrupt: &'a Interrupt,
    topic: Topic,
    /// The size limit of each log, in bytes.
    limit: u64,
    end: Instant,
}

impl Run<'_> {
    fn open(&self, root: &Path, bucket: &Path) -> Result<Node> {
        let mut retention = DefaultRetention::default();
        retention.follows_max_bytes = true;
        let mut options = Options::new(Config::new(root)).default_retention(retention);
        if self.kind == Kind::Bucket {
            options = options.remote(strandline_remote::Remote::new(format!("file://{}", bucket.display())).connect()?);
        }
        let policy = match self.kind {
            Kind::Size | Kind::Replica => Policy::default().with_max_bytes(self.limit),
            Kind::Age => Policy::default().with_max_age(Duration::from_secs(1)),
            Kind::Trim | Kind::Delete => Policy::default(),
            Kind::Compaction => Policy::default().with_cleanup(Cleanup::Compact),
            Kind::Bucket => Policy::default().with_local_max_bytes(self.limit),
        };
        let store = Arc::new(Store::open_with(options)?);
        store.policies().set_global(policy, "bench")?;
        let logs = store.create_topic(&self.topic, self.arguments.logs)?;
        Ok(Node { _sweeper: Sweeper::start(store.clone(), Schedule::default())?, store, logs })
    }

    fn is_running(&self) -> bool {
        Instant::now() < self.end && self.interrupt.check().is_ok()
    }

    fn produce(&self, node: &Node) -> Result<()> {
        let value = noise(RECORD_BYTES as usize);
        let kept_records = self.limit / RECORD_BYTES;
        let mut logs = node.logs.clone();
        let mut pick = Skew::Uniform.picker(logs.len(), 0);
        let mut in_flight = VecDeque::<Appending>::new();
        let mut records = 0;
        while self.is_running() {
            let log = &logs[pick()];
            if log.high_watermark().is_some_and(|watermark| log.latest().since(watermark) > kept_records / 2) {
                std::thread::sleep(Duration::from_millis(1));
                continue;
            }
            let mut batch = log.batch();
            for key in records..records + self.arguments.batch {
                batch.push(&Record {
                    key: Some(&(key % KEYS).to_le_bytes()),
                    value: Some(&value),
                    ..Record::default()
                })?;
            }
            records += self.arguments.batch;
            in_flight.push_back(log.append(batch.build()?)?);
            if in_flight.len() == IN_FLIGHT {
                in_flight.pop_front().map(Appending::wait).transpose()?;
            }
            if self.kind == Kind::Trim && log.latest().since(log.earliest()) > kept_records / 4 * 5 {
                log.trim(Offset(log.latest().0 - kept_records)).wait()?;
            } else if self.kind == Kind::Delete && records * RECORD_BYTES >= RETAINED_BYTES {
                node.store.delete_topic(&self.topic)?;
                logs = node.store.create_topic(&self.topic, self.arguments.logs)?;
                records = 0;
            }
        }
        in_flight.into_iter().try_for_each(|append| Ok(append.wait().map(drop)?))
    }

    fn replicate(&self, leader: &Log, replica: &Log) -> Result<()> {
        leader.set_high_watermark(Some(Offset(0))).wait()?;
        while self.is_running() {
            let update = block_on(leader.fetch_for_replica(replica.replica_position(), 1 << 20))?;
            block_on(replica.replicate(&update))?;
            leader.advance_high_watermark(replica.latest());
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    /// Prints the rate and the peaks of each interval.
    fn report(&self, store: &Store, used_before: u64) -> Result<()> {
        let interval = Duration::from_secs(self.arguments.seconds) / ROWS;
        for row in 1..=ROWS {
            let started = Instant::now();
            let appended = store.counters().bytes;
            let mut peaks = [0; 4];
            while Instant::now() < self.end - interval * (ROWS - row) {
                let used = used_bytes(&self.arguments.directory)?.saturating_sub(used_before);
                let pending = store.reclaim_status().pending_bytes;
                let now = [used >> 20, pending >> 20, process::resident_bytes() >> 20, process::descriptors()];
                peaks = std::array::from_fn(|index| now[index].max(peaks[index]));
                self.interrupt.sleep(Duration::from_millis(200))?;
            }
            let [disk, pending, memory, descriptors] = peaks;
            println!(
                "{:?} at {} s: {:.0} MiB/s, disk {disk} MiB, not yet freed {pending} MiB, memory {memory} MiB, \
                 {descriptors} descriptors, appends delayed for {} ms so far",
                self.kind,
                (interval * row).as_secs(),
                mib(store.counters().bytes - appended) / started.elapsed().as_secs_f64(),
                store.reclaim_status().append_delay_ms,
            );
        }
        Ok(())
    }

    fn measure(&self) -> Result<()> {
        let scratch = tempfile::tempdir_in(&self.arguments.directory)?;
        let bucket = tempfile::tempdir_in(&self.arguments.bucket_in)?;
        let used_before = used_bytes(scratch.path())?;
        let open = |name| self.open(&scratch.path().join(name), bucket.path());
        let leader = open("leader")?;
        let replica = (self.kind == Kind::Replica).then(|| open("replica")).transpose()?;
        std::thread::scope(|scope| {
            let pairs = replica.iter().flat_map(|replica| leader.logs.iter().zip(&replica.logs));
            let mut threads = Vec::from_iter(pairs.map(|(from, to)| scope.spawn(|| self.replicate(from, to))));
            threads.push(scope.spawn(|| self.produce(&leader)));
            self.report(&leader.store, used_before)?;
            threads.into_iter().try_for_each(|thread| thread.join().expect("a thread panicked"))
        })
    }
}

fn used_bytes(directory: &Path) -> Result<u64> {
    let space = rustix::fs::statvfs(directory)?;
    Ok((space.f_blocks - space.f_bfree) * space.f_frsize)
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let interrupt = Interrupt::listen()?;
    process::raise_descriptor_limit();
    for &kind in if arguments.kinds.is_empty() { Kind::value_variants() } else { &arguments.kinds } {
        interrupt.sleep(Duration::from_secs(2))?; // XFS frees the last run's files in the background.
        let run = Run {
            kind,
            arguments: &arguments,
            interrupt: &interrupt,
            topic: Topic::new("events")?,
            limit: RETAINED_BYTES / u64::from(arguments.logs),
            end: Instant::now() + Duration::from_secs(arguments.seconds),
        };
        run.measure().with_context(|| format!("{kind:?}"))?;
    }
    Ok(())
}
