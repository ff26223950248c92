//! Measures tiered storage against a MinIO that it starts with its data in memory. `docs/benchmarks.md` has the method.
//!
//! Usage: `strandline-bench-remote [DIRECTORY [ROUNDS]]`.

#![forbid(unsafe_code)]

mod delay;

use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::AmazonS3Builder;
use object_store::{ObjectStoreExt, PutPayload};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use strandline::remote::Bucket;
use strandline::{Config, Log, Options, Policy, RangeNumber, Record, Store, Topic};
use strandline_measure::runner::{Runner, summary};
use strandline_remote::Remote;
use strandline_sweeper::clock::{SharedClock, read_of};
use strandline_sweeper::schedule::{Schedule, Sweeper};
use strandline_sweeper::tiering::{TierLimits, TierSweep};
use strandline_testkit::memory::heap_bytes;
use strandline_testkit::minio::{BUCKET, KEY_ID, Minio, SECRET};
use tokio::runtime::Runtime;

const MIB: usize = 1 << 20;
const DATA_MIB: usize = 1024;
const MEMORY: &str = "/dev/shm";
const IDLE: Duration = Duration::from_secs(3);

/// What one round measured.
type Figures = Vec<(&'static str, f64)>;

fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let directory = arguments.next().unwrap_or(".".to_owned());
    let rounds = arguments.next().map_or(Ok(3), |rounds| rounds.parse()).context("ROUNDS")?;
    let all = Runner::new(rounds, Duration::ZERO, &Default::default()).run(1, |_| round(directory.as_ref()))?.remove(0);
    for (index, (name, _)) in all.first().context("ROUNDS must not be 0")?.iter().enumerate() {
        println!("{name:48} {}", summary(all.iter().map(|figures| figures[index].1)));
    }
    println!("{:48} {:9}", "bytes per remote segment", bytes_per_segment()?);
    Ok(())
}

fn mib_per_second(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let started = Instant::now();
    work().map(|()| DATA_MIB as f64 / started.elapsed().as_secs_f64())
}

/// The baseline: MiB/s of a plain S3 client for 8 MiB puts, 8 at a time, and, if `reads`, 2 MiB gets, 16 at a time.
fn plain(minio: &Minio, runtime: &Runtime, reads: bool) -> Result<(f64, f64)> {
    let builder = AmazonS3Builder::new().with_endpoint(&minio.endpoint).with_allow_http(true).with_bucket_name(BUCKET);
    let client = builder.with_access_key_id(KEY_ID).with_secret_access_key(SECRET).build()?;
    let payload = PutPayload::from(strandline_testkit::Random::new(1).bytes(8 * MIB));
    let key = |part: usize| object_store::path::Path::from(format!("plain/{part}"));
    let puts = stream::iter(0..DATA_MIB / 8).map(|part| {
        let (client, key, payload) = (client.clone(), key(part), payload.clone());
        runtime.spawn(async move { client.put(&key, payload).await.map(drop) })
    });
    let gets = stream::iter(0..if reads { DATA_MIB / 2 } else { 0 }).map(|chunk| {
        let (client, key, start) = (client.clone(), key(chunk / 4), (chunk % 4 * 2 * MIB) as u64);
        runtime.spawn(async move { client.get_range(&key, start..start + 2 * MIB as u64).await.map(drop) })
    });
    let check = |joined: Result<object_store::Result<()>, tokio::task::JoinError>| anyhow::Ok(joined??);
    let put = mib_per_second(|| runtime.block_on(puts.buffer_unordered(8).map(check).try_collect()))?;
    let get = mib_per_second(|| runtime.block_on(gets.buffer_unordered(16).map(check).try_collect()))?;
    (0..DATA_MIB / 8).try_for_each(|part| runtime.block_on(client.delete(&key(part))))?;
    Ok((put, get))
}

fn open(config: Config, bucket: Arc<dyn Bucket>) -> Result<Arc<Store>> {
    let store = Store::open_with(Options::new(config).remote(bucket))?;
    store.policies().set_global(Policy::default().with_local_max_bytes(0), "bench")?;
    Ok(Arc::new(store))
}

fn log(store: &Store, topic: &str) -> Result<Log> {
    Ok(store.log(&Topic::new(topic)?, RangeNumber::default())?)
}

fn append(log: &Log, value: &[u8], records: usize) -> Result<()> {
    let mut batch = log.batch();
    (0..records).try_for_each(|_| batch.push(&Record { value: Some(value), ..Record::default() }).map(drop))?;
    Ok(log.append(batch.build()?)?.wait().map(drop)?)
}

fn fill(log: &Log) -> Result<()> {
    let value = strandline_testkit::Random::new(2).bytes(1 << 10);
    (0..4 * DATA_MIB).try_for_each(|_| append(log, &value, 256))?;
    log.seal().wait()?;
    std::thread::sleep(Duration::from_secs(1));
    Ok(())
}

/// Uploads everything. Without `evicts`, the local files stay.
fn upload(store: &Store, evicts: bool) -> Result<()> {
    let policy = if evicts { Policy::default().with_local_max_bytes(0) } else { Policy::default() };
    store.policies().set_global(policy, "bench")?;
    let mut sweep = TierSweep::new(SharedClock::of(store));
    loop {
        let report = sweep.pass(store, read_of(store), &TierLimits::default())?;
        ensure!(report.error.is_none(), "{report}");
        if !report.has_more {
            return Ok(());
        }
    }
}

fn read(store: &Store) -> Result<()> {
    let log = log(store, "old")?;
    let mut next = log.earliest();
    while next < log.latest() {
        next = log.read(next, MIB).wait()?.next;
    }
    Ok(())
}

/// The p99 in microseconds of durable 1 KiB appends, one at a time, while `work` runs.
fn p99_during(store: &Store, work: impl FnOnce() -> Result<()> + Send) -> Result<f64> {
    let (log, mut times) = (log(store, "live")?, Vec::new());
    std::thread::scope(|scope| {
        let worker = scope.spawn(work);
        while !worker.is_finished() {
            let started = Instant::now();
            append(&log, &[7; 1 << 10], 1)?;
            times.push(started.elapsed());
        }
        worker.join().expect("no panic")
    })?;
    times.sort();
    Ok(times[times.len() * 99 / 100].as_secs_f64() * 1e6)
}

/// The result of `work`, and the peak growth of the heap while it ran, in MiB.
fn with_peak(work: impl FnOnce() -> Result<f64> + Send) -> Result<(f64, f64)> {
    let (before, mut peak) = (heap_bytes(), 0);
    std::thread::scope(|scope| {
        let worker = scope.spawn(work);
        while !worker.is_finished() {
            peak = heap_bytes().max(peak);
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok((worker.join().expect("no panic")?, peak.saturating_sub(before) as f64 / MIB as f64))
    })
}

fn round(directory: &Path) -> Result<Figures> {
    let (minio, runtime) = (Minio::start(Path::new(MEMORY)).context("minio must be in PATH")?, Runtime::new()?);
    let bucket =
        Remote::new(format!("s3://{BUCKET}/store")).endpoint(&minio.endpoint).credentials(KEY_ID, SECRET).connect()?;
    let (put, get) = plain(&minio, &runtime, true)?;
    let scratch = tempfile::tempdir_in(directory)?;
    let config = Config::new(scratch.path().join("store"));
    let store = open(config.clone(), bucket.clone())?;
    fill(&log(&store, "old")?)?;
    let (uploaded, upload_mib) = with_peak(|| mib_per_second(|| upload(&store, false)))?;

    fill(&log(&store, "more")?)?;
    let control = p99_during(&store, || plain(&minio, &runtime, false).map(drop))?;
    let rest = || {
        std::thread::sleep(IDLE);
        Ok(())
    };
    let (idle, uploading) = (p99_during(&store, rest)?, p99_during(&store, || upload(&store, false))?);
    minio.freeze(true);
    log(&store, "live")?.seal().wait()?;
    let sweeper = Sweeper::start(store.clone(), Schedule::default())?;
    std::thread::sleep(Duration::from_secs(1));
    let outage = p99_during(&store, rest)?;
    drop(sweeper);
    minio.freeze(false);

    upload(&store, true)?;
    while store.counters().removal.waiting > 0 {
        std::thread::sleep(Duration::from_millis(100));
    }
    let (fetched, read_mib) = with_peak(|| mib_per_second(|| read(&store)))?;
    drop(store);
    let store = open(
        config,
        Arc::new(delay::Delayed { bucket, delay: Duration::from_millis(30), runtime: runtime.handle().clone() }),
    )?;
    let delayed = mib_per_second(|| read(&store))?;
    Ok(vec![
        ("plain puts, MiB/s", put),
        ("upload / plain puts", uploaded / put),
        ("plain ranged gets, MiB/s", get),
        ("one consumer / plain ranged gets", fetched / get),
        ("with 30 ms per request / without", delayed / fetched),
        ("idle append p99, us", idle),
        ("append p99 while uploading / idle", uploading / idle),
        ("append p99 beside plain puts / idle", control / idle),
        ("append p99 during an outage / idle", outage / idle),
        ("heap for uploads and reads together, MiB", upload_mib + read_mib),
    ])
}

/// The growth of a reopened store's heap from 2,000 to 10,000 remote segments.
fn bytes_per_segment() -> Result<usize> {
    let (scratch, archive) = (tempfile::tempdir_in(MEMORY)?, tempfile::tempdir_in(MEMORY)?);
    let bucket = Remote::new(format!("file://{}", archive.path().display())).connect()?;
    let config = Config {
        manifest_bytes: 16 << 20,
        preallocate: strandline::Preallocate::Off,
        ..Config::new(scratch.path().join("store"))
    };
    let heap_after = |segments: usize| {
        let store = open(config.clone(), bucket.clone())?;
        for index in 0..segments {
            let log = log(&store, &format!("topic-{}", index % 10))?;
            append(&log, b"record", 1)?;
            log.seal().wait()?;
        }
        upload(&store, true)?;
        std::thread::sleep(IDLE);
        drop(store);
        let before = heap_bytes();
        let _store = open(config.clone(), bucket.clone())?;
        std::thread::sleep(IDLE);
        anyhow::Ok(heap_bytes() - before)
    };
    let few = heap_after(2_000)?;
    Ok(heap_after(8_000)?.saturating_sub(few) / 8_000)
}
