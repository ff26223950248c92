//! Helpers for tests on real files, which create small stores in temporary directories, build batches and read whole
//! logs. They panic on any error.
#![allow(clippy::missing_panics_doc, clippy::must_use_candidate, reason = "these are parts of tests")]

use std::future::Future;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};
use strandline::{
    Batch, Config, Log, Offset, OpenError, RangeNumber, ReadError, Receipt, Record, Store, StoredBatch, Topic,
};
use strandline_disk::host::SetupError;
use strandline_testkit::Random;
use tempfile::TempDir;

/// A temporary directory that is removed even if the test fails.
pub fn temp_dir() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

/// A store of small segments: 128 KiB, batches up to 32 KiB.
pub fn small(root: &Path) -> Config {
    Config {
        segment_bytes: 128 << 10,
        batch_bytes_max: 32 << 10,
        commit_bytes_max: 64 << 10,
        arena_bytes: 1 << 20,
        manifest_bytes: 512 << 10,
        lock_wait: Duration::from_secs(10),
        tail_cache_bytes: 0, // Reads must reach the disk.
        ..Config::new(root)
    }
}

/// Opens a store. One that requires io_uring waits for locked memory, which all of a user's tests share.
pub fn open(config: Config) -> Store {
    let deadline = Instant::now() + Duration::from_secs(300);
    loop {
        match Store::open(config.clone()) {
            Err(OpenError::Setup(why)) if matches!(*why, SetupError::NoMemory { .. }) && Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(100));
            }
            opened => return opened.expect("an open store"),
        }
    }
}

/// A topic of this name.
pub fn topic(name: impl AsRef<[u8]>) -> Topic {
    Topic::new(name).expect("a topic within the limits")
}

/// Opens partition 0 of this topic.
pub fn log_of(store: &Store, name: impl AsRef<[u8]>) -> Log {
    store.log(&topic(name), RangeNumber::default()).expect("a log")
}

/// A batch of one record with this value.
pub fn one(log: &Log, value: &[u8]) -> Batch {
    batch_of(log, &[value])
}

/// A batch of records with these values.
pub fn batch_of(log: &Log, values: &[&[u8]]) -> Batch {
    let mut builder = log.batch();
    for value in values {
        builder.push(&Record { key: Some(b"k"), value: Some(value), ..Record::default() }).expect("the record fits");
    }
    builder.build().expect("at least one record")
}

/// Appends one record and waits until it is durable.
pub fn append(log: &Log, value: &[u8]) -> Receipt {
    log.append(one(log, value)).expect("the queue has space").wait().expect("an append")
}

/// `length` pseudorandom bytes from `seed`.
pub fn bytes_of(seed: u64, length: usize) -> Vec<u8> {
    Random::new(seed).bytes(length)
}

/// Reads all batches from `from` to the end.
///
/// # Errors
/// The first error of a read.
pub fn read_from(log: &Log, from: Offset) -> Result<Vec<StoredBatch>, ReadError> {
    let (mut batches, mut next) = (Vec::new(), from);
    loop {
        let read = log.read(next, 256 << 10).wait()?;
        if read.batches.is_empty() {
            return Ok(batches);
        }
        next = read.next;
        batches.extend(read.batches);
    }
}

/// The values of a whole log, whose offsets must be contiguous from 0.
pub fn values(log: &Log) -> Vec<Vec<u8>> {
    values_from(log, Offset(0))
}

/// The values of a log that begins at `start`, whose offsets must be contiguous from there.
pub fn values_from(log: &Log, start: Offset) -> Vec<Vec<u8>> {
    let mut values = Vec::new();
    for batch in read_from(log, start).expect("readable from front to end") {
        for record in batch.records() {
            let record = record.expect("a record");
            assert_eq!(record.offset, start.plus(values.len() as u64), "offsets are contiguous");
            values.push(record.value.expect("a value").to_vec());
        }
    }
    values
}

/// Runs a future to completion, parking this thread between polls.
pub fn block_on<F: Future>(future: F) -> F::Output {
    struct Unpark(std::thread::Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return output;
        }
        std::thread::park();
    }
}

/// Polls `done` until it is true. Panics after 20 seconds.
pub fn eventually(what: &str, mut done: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !done() {
        assert!(Instant::now() < deadline, "20 seconds passed and not yet: {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// The seed of this run: `STRANDLINE_SEED`, else the clock. It is printed, so that a failure can be repeated.
pub fn seed(of: &str) -> u64 {
    let given = std::env::var("STRANDLINE_SEED").ok().and_then(|text| text.parse().ok());
    let clock = || std::time::SystemTime::UNIX_EPOCH.elapsed().map_or(1, |since| since.as_nanos() as u64);
    let seed = given.unwrap_or_else(clock);
    println!("{of}: STRANDLINE_SEED={seed}");
    seed
}
