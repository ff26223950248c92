//! Counts the allocations, system calls and kernel worker wakeups of an append, and the memory of an idle log.
//!
//! The tests run serially, since the counters cover the whole process.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use strandline::layout::candidate_ids;
use strandline::{Config, Counters, Log, Record, Store, SyncMode};
use strandline_testkit::skipped;
use strandline_tests::real::{append, eventually, log_of, open, small, temp_dir};

/// Wraps [`System`] to count allocations, in total and per thread, and the bytes in use.
struct Counting;

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);
static BYTES: AtomicU64 = AtomicU64::new(0);

/// Held by the running test.
static TEST_LOCK: Mutex<()> = Mutex::new(());

thread_local! {
    static THREAD_ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

fn count(bytes: usize) {
    ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
    BYTES.fetch_add(bytes as u64, Ordering::Relaxed);
    // The counter is unavailable during thread teardown, when it is not needed.
    let _ = THREAD_ALLOCATIONS.try_with(|count| count.set(count.get() + 1));
}

// SAFETY: every call is forwarded unchanged to `System`, and counting does not allocate.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size);
        BYTES.fetch_sub(layout.size() as u64, Ordering::Relaxed);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { System.realloc(pointer, layout, size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        BYTES.fetch_sub(layout.size() as u64, Ordering::Relaxed);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

/// The cost of a series of appends.
#[derive(Debug)]
struct Cost {
    records: u64,
    commits: u64,
    enters: u64,
    /// Allocations of the thread that appends.
    of_caller: u64,
    /// Allocations of all other threads: the shard's.
    of_shard: u64,
    /// How often kernel workers of this process were woken.
    worker_switches: u64,
    took: Duration,
}

/// Appends batches of one record of 100 bytes with `depth` outstanding.
fn appends(store: &Store, log: &Log, count: u64, depth: usize, waiting: &mut VecDeque<PendingAppend>) -> Cost {
    let counted = || (ALLOCATIONS.load(Ordering::Relaxed), THREAD_ALLOCATIONS.with(Cell::get), store.counters());
    let switches = worker_switches();
    let started = Instant::now();
    let before = counted();
    for _ in 0..count {
        if waiting.len() >= depth
            && let Some(pending) = waiting.pop_front()
        {
            pending.wait().expect("an append");
        }
        let mut builder = log.batch();
        builder.push(&Record { key: Some(b"key"), value: Some(&[7; 100]), ..Record::default() }).expect("fits");
        waiting.push_back(log.append(builder.build().expect("a record")).expect("capacity"));
    }
    for pending in waiting.drain(..) {
        pending.wait().expect("an append");
    }
    let after = counted();
    let took = started.elapsed();
    Cost { worker_switches: switches_since(&switches), took, ..cost(before, after) }
}

type PendingAppend = strandline::Pending<Result<strandline::Receipt, strandline::AppendError>>;
type Counted = (u64, u64, Counters);

fn cost(before: Counted, after: Counted) -> Cost {
    let of_caller = after.1 - before.1;
    Cost {
        records: after.2.records - before.2.records,
        commits: after.2.commits - before.2.commits,
        enters: after.2.enters - before.2.enters,
        of_caller,
        of_shard: after.0 - before.0 - of_caller,
        worker_switches: 0,
        took: Duration::ZERO,
    }
}

/// Context switches per io_uring worker of this process. A worker's start counts as one.
fn worker_switches() -> BTreeMap<OsString, u64> {
    let tasks = std::fs::read_dir("/proc/self/task").expect("the tasks of this process");
    let mut switches = BTreeMap::new();
    for task in tasks.filter_map(|task| Some(task.ok()?.path())) {
        // Skip a worker that has just exited.
        let Ok(name) = std::fs::read_to_string(task.join("comm")) else { continue };
        let Ok(status) = std::fs::read_to_string(task.join("status")) else { continue };
        if name.starts_with("iou-wrk") {
            let of_line = |line: &str| line.split_once("voluntary_ctxt_switches:")?.1.trim().parse::<u64>().ok();
            let count = 1 + status.lines().filter_map(of_line).sum::<u64>();
            switches.insert(task.file_name().unwrap_or_default().to_owned(), count);
        }
    }
    switches
}

/// Worker context switches since `before`. A worker that has exited meanwhile had been idle for seconds.
fn switches_since(before: &BTreeMap<OsString, u64>) -> u64 {
    let new = |(task, count): (OsString, u64)| count.saturating_sub(before.get(&task).copied().unwrap_or_default());
    worker_switches().into_iter().map(new).sum()
}

/// A store with warm buffer pools, whose journal, if it has one, has been written from end to end.
fn warm(root: &std::path::Path, sync: SyncMode) -> (Store, Log) {
    let store = open(Config {
        segment_bytes: 96 << 20,
        sync,
        arena_bytes: 16 << 20,
        tail_cache_bytes: 256 << 10,
        ..Config::new(root)
    });
    let log = log_of(&store, "warm");
    for (depth, count) in [(1, 300), (64, 2_000), (256, 40_000), (1, 300), (64, 2_000)] {
        appends(&store, &log, count, depth, &mut VecDeque::new());
    }
    let mut before = worker_switches();
    eventually("the workers are idle", || {
        std::thread::sleep(std::time::Duration::from_millis(50));
        switches_since(&std::mem::replace(&mut before, worker_switches())) == 0
    });
    (store, log)
}

impl Cost {
    fn enters_per_commit(&self) -> f64 {
        self.enters as f64 / self.commits as f64
    }

    /// The system call budget: two per commit, plus one per 5 ms of write time, since the shard polls for requests to
    /// other logs at that interval.
    fn enters_allowed(&self) -> f64 {
        2.02 * self.commits as f64 + self.took.as_secs_f64() * 200.0
    }
}

/// Appends with 1 and with 64 outstanding, and checks what they cost. Returns the costs if it ran on io_uring.
fn check(label: &str, root: &std::path::Path, sync: SyncMode) -> Option<[Cost; 3]> {
    let (store, log) = warm(root, sync);
    let has_ring = store.counters().without_ring == 0;
    if !has_ring {
        skipped(format_args!("counting io_uring calls ({label}), since the store got no ring"));
    }
    let mut waiting = VecDeque::with_capacity(256);
    let serial = appends(&store, &log, 500, 1, &mut waiting);
    let pipelined = appends(&store, &log, 10_000, 64, &mut waiting);
    let after = appends(&store, &log, 500, 1, &mut waiting);
    println!(
        "{label}, 1 outstanding:  {serial:?}\n{label}, 64 outstanding: {pipelined:?}\n{label}, 1 outstanding:  {after:?}"
    );

    // Comparing the two queue depths separates the cost per commit from the cost per record.
    let per_commit = (serial.of_shard + after.of_shard) as f64 / (serial.commits + after.commits) as f64;
    // A commit of several batches may also need a new page, which is two allocations.
    let per_record =
        (pipelined.of_shard as f64 - (per_commit + 2.0) * pipelined.commits as f64) / pipelined.records as f64;
    println!("{label}: {per_commit:.2} allocations per commit and {per_record:.4} per record on the shard's thread");
    let (one, many) = (serial.enters_per_commit(), pipelined.enters_per_commit());
    println!("{label}: {one:.2} system calls per commit with 1 outstanding, {many:.2} with 64");
    assert!(pipelined.commits < pipelined.records / 4, "pipelined appends share commits: {pipelined:?}");
    assert!(per_record < 0.01, "the shard allocates for a record: {per_record}");
    for cost in [&serial, &pipelined, &after] {
        // The write-back buffer holds more payloads than the pool does, and write-back can take a turn of its own.
        let (payloads, turns) = if sync == SyncMode::Auto { (cost.records, cost.commits) } else { (0, 0) };
        assert!(cost.of_caller <= payloads + cost.records / 500, "the caller allocates for a record: {cost:?}");
        let calls_max = if has_ring { cost.enters_allowed() + turns as f64 } else { f64::INFINITY };
        assert!(cost.enters as f64 <= calls_max, "too many system calls: {cost:?}");
    }
    // Without the journal, commits go to unwritten extents.
    if store.capabilities().direct.effective && sync == SyncMode::Auto {
        for cost in [&serial, &pipelined, &after] {
            // Only direct writes avoid kernel workers. Occasional background work may still wake one.
            assert!(cost.worker_switches <= 16 + cost.commits / 100, "appends wake kernel workers: {cost:?}");
        }
    }
    store.close().expect("a clean close");
    has_ring.then_some([serial, pipelined, after])
}

#[test]
fn df_10_ur_10_an_append_allocates_nothing_makes_two_system_calls_a_commit_and_wakes_no_kernel_worker() {
    let _guard = TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    check("journal", temp_dir().path(), SyncMode::Auto);
    check("drive", temp_dir().path(), SyncMode::Dsync);
    // On tmpfs a write completes at once, so only the two calls per commit remain.
    let memory = tempfile::tempdir_in("/dev/shm").expect("a tmpfs at /dev/shm");
    for cost in check("memory", memory.path(), SyncMode::Dsync).into_iter().flatten() {
        assert!(cost.enters_per_commit() <= 2.1, "more than 2 system calls a commit: {cost:?}");
    }
}

/// The allocated bytes, once that figure is stable.
fn stable_bytes() -> u64 {
    let mut before = BYTES.load(Ordering::Relaxed);
    eventually("nothing is allocated any more", || {
        std::thread::sleep(Duration::from_millis(30));
        let now = BYTES.load(Ordering::Relaxed);
        std::mem::replace(&mut before, now) == now
    });
    before
}

/// The number of idle logs in the test.
const IDLE_LOGS: usize = 2_000;
/// The memory limit for a log that was written.
const IDLE_BYTES_MAX: u64 = 9 << 10;
/// The limit for a log that was only opened.
const OPENED_BYTES_MAX: u64 = 4 << 10;
/// The limit for a log that was written and has since closed its file.
const CLOSED_BYTES_MAX: u64 = 4 << 10;

#[test]
fn df_13_sc_03_an_idle_log_takes_a_few_kibibytes_of_memory() {
    let _guard = TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let memory = tempfile::tempdir_in("/dev/shm").expect("a tmpfs at /dev/shm");
    let config = Config {
        segment_bytes: 64 << 10,
        batch_bytes_max: 16 << 10,
        manifest_bytes: 4 << 20,
        logs_max: IDLE_LOGS + 1,
        outstanding_max: 64, // Write-back fills the payload pool, which does not grow with the logs.
        ..small(memory.path())
    };
    let per_log = |before: u64| stable_bytes().saturating_sub(before) / IDLE_LOGS as u64;
    let started = Instant::now();
    let store = open(config.clone());
    append(&log_of(&store, "first"), b"v");
    let before = stable_bytes();
    for number in 0..IDLE_LOGS {
        append(&log_of(&store, format!("log {number}")), &[7; 1_000]);
    }
    let written = per_log(before);
    store.close().expect("a clean close");
    let before = stable_bytes();
    let store = open(config.clone());
    let opened = per_log(before);
    assert_eq!(store.report().logs_clean, IDLE_LOGS + 1);
    store.close().expect("a clean close");
    let before = stable_bytes();
    let store = open(Config { idle_close_after: Some(Duration::from_millis(300)), ..config });
    for number in 0..IDLE_LOGS {
        append(&log_of(&store, format!("log {number}")), &[7; 1_000]);
    }
    let few = || store.counters().descriptors <= 16;
    eventually("idle logs close their files", few);
    // Logs whose records are still in the write-back buffer have no file open either.
    eventually("idle logs take little memory", || per_log(before) <= CLOSED_BYTES_MAX);
    let closed = per_log(before);
    println!(
        "{written} bytes for a log that was written, {opened} for one that was only opened, {closed} for one that was closed; {:?}",
        started.elapsed()
    );
    assert!(written <= IDLE_BYTES_MAX && opened <= OPENED_BYTES_MAX, "{written} and {opened} bytes");
    store.close().expect("a clean close");
}

#[test]
fn a_store_stays_within_its_reported_memory_bounds() {
    let _guard = TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let memory = tempfile::tempdir_in("/dev/shm").expect("a tmpfs at /dev/shm");
    let config = Config {
        outstanding_bytes_max: 4 << 20,
        tail_cache_bytes: 1 << 20,
        read_bytes_max: 256 << 10,
        logs_max: 16,
        outstanding_max: 256,
        ..small(memory.path())
    };
    let before = stable_bytes();
    let store = open(config);
    let bounds = store.memory_bounds();
    let logs: Vec<Log> = (0..16).map(|number| log_of(&store, format!("log {number}"))).collect();
    let (value, mut peak, mut refused) = (vec![7; 20_000], 0, 0);
    let mut waiting = VecDeque::new();
    for number in 0..6_000 {
        let log = &logs[number % logs.len()];
        let mut batch = log.batch();
        // Every other record is small, to fill the indexes.
        let length = if number % 2 == 0 { value.len() } else { 10 };
        batch.push(&Record { value: Some(&value[..length]), ..Record::default() }).expect("fits");
        match log.append(batch.build().expect("a record")) {
            Ok(pending) => waiting.push_back(pending),
            Err(_) => refused += 1,
        }
        if number % 100 == 0 {
            let _ = log.read(log.earliest(), 256 << 10).wait();
        }
        peak = peak.max(BYTES.load(Ordering::Relaxed).saturating_sub(before));
        while waiting.len() > 200 {
            drop(waiting.pop_front());
        }
    }
    println!("{peak} bytes of {bounds}; {refused} appends were refused");
    assert!(refused > 0, "it was never full");
    assert!(peak <= bounds.total() - bounds.arenas, "{peak} bytes of {bounds}");
    assert!(peak >= bounds.waiting / 2, "{peak} bytes of {bounds}: the test proves nothing");
    store.close().expect("a clean close");
}

#[test]
fn logs_do_not_keep_the_queues_of_a_burst() {
    let _guard = TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let memory = tempfile::tempdir_in("/dev/shm").expect("a tmpfs at /dev/shm");
    // The linger lets each burst queue up whole.
    let store = open(Config { linger: Duration::from_millis(5), manifest_bytes: 4 << 20, ..small(memory.path()) });
    let logs = Vec::from_iter((0..1_200).map(|number| log_of(&store, format!("log {number}"))));
    logs.iter().for_each(|log| _ = append(log, b"v"));
    let burst = |log: &Log| _ = appends(&store, log, 300, 300, &mut VecDeque::new());
    // The shard's own pools and its write-back buffer hold up to 5 MiB, depending on timing. The first logs fill most of
    // that, and the others are so many that the rest stays below the limit.
    logs[..200].iter().for_each(burst);
    let before = stable_bytes();
    logs[200..].iter().for_each(burst);
    let per_log = stable_bytes().saturating_sub(before) / 1_000;
    assert!(per_log < 8 << 10, "{per_log} bytes for each log");
    store.close().expect("a clean close");
}

/// The number of logs, how often each goes idle, and the total bytes that this may leak.
const IDLING_LOGS: usize = 100;
const IDLE_CYCLES: usize = 30;
const IDLE_CYCLES_BYTES_MAX: u64 = 256 << 10;

#[test]
fn logs_that_repeatedly_go_idle_leak_no_memory() {
    let _guard = TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let memory = tempfile::tempdir_in("/dev/shm").expect("a tmpfs at /dev/shm");
    let config = Config {
        segment_bytes: 256 << 10,
        batch_bytes_max: 16 << 10,
        manifest_bytes: 4 << 20,
        idle_mark_after: Duration::from_millis(1),
        sync: SyncMode::Dsync, // With a journal, the durable marker is written only after write-back.
        tail_cache_bytes: 0,
        ..small(memory.path())
    };
    let store = open(config);
    let logs: Vec<Log> = (0..IDLING_LOGS).map(|number| log_of(&store, format!("log {number}"))).collect();
    let go_idle = || {
        for log in &logs {
            append(log, b"v");
        }
        std::thread::sleep(Duration::from_millis(15));
    };
    // Until each log has filled a block, its copy of the last block still grows.
    (0..IDLE_CYCLES).for_each(|_| go_idle());
    let (before, commits) = (stable_bytes(), store.counters().commits);
    (0..IDLE_CYCLES).for_each(|_| go_idle());
    let (left, appends) = (stable_bytes().saturating_sub(before), (IDLE_CYCLES * IDLING_LOGS) as u64);
    let markers = store.counters().commits - commits - appends;
    println!("{left} bytes after {markers} durable markers");
    assert!(markers > appends / 2, "{markers} markers: too few to show anything");
    assert!(left <= IDLE_CYCLES_BYTES_MAX, "{left} bytes after {markers} durable markers");
    store.close().expect("a clean close");
}

/// The number of logs that are created, written and deleted in turn, and the bytes that each may leave behind: its
/// number, in a list that grows by doubling.
const DELETED_LOGS: u64 = 500;
const DELETED_BYTES_MAX: u64 = 400;

#[test]
fn a_log_that_was_deleted_leaves_little_more_than_its_number_behind() {
    let _guard = TEST_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let memory = tempfile::tempdir_in("/dev/shm").expect("a tmpfs at /dev/shm");
    let config = Config {
        segment_bytes: 64 << 10,
        batch_bytes_max: 16 << 10,
        manifest_bytes: 4 << 20,
        spare_bytes_max: 0,
        ..small(memory.path())
    };
    let store = open(config);
    let create_and_delete = |number: u64| {
        let log = log_of(&store, format!("log {number}"));
        for _ in 0..20 {
            append(&log, &[7; 1_000]);
        }
        let topic = log.id().topic.clone();
        store.delete_topic(&topic).expect("deleted");
        // Requests through a remaining handle fail.
        assert!(log.stats().wait().is_err() && log.truncate_to(strandline::Offset(1)).wait().is_err());
    };
    // The first 100 logs warm up the buffer pools.
    let bytes = || {
        let entries = || std::fs::read_dir(memory.path()).expect("a directory").flatten();
        let is_segment = |entry: std::fs::DirEntry| !candidate_ids(entry.file_name().as_encoded_bytes()).is_empty();
        eventually("the files of all are removed", || !entries().any(is_segment));
        stable_bytes()
    };
    (0..100).for_each(create_and_delete);
    let before = bytes();
    (100..100 + DELETED_LOGS).for_each(create_and_delete);
    let left = bytes().saturating_sub(before) / DELETED_LOGS;
    println!("{left} bytes for a log that was deleted");
    assert!(left <= DELETED_BYTES_MAX, "{left} bytes for a log that was deleted");
    store.close().expect("a clean close");
}

#[test]
fn the_facade_allocates_nothing_per_record() {
    let (_guard, directory) = (TEST_LOCK.lock(), tempfile::tempdir().expect("a directory"));
    let builder = strandline_embed::Strandline::builder(directory.path().join("store"))
        .configure(|config| config.tail_cache_bytes = 0);
    let log = builder.open().and_then(|store| store.log("t", 0)).expect("a log");
    let allocations = |work: &dyn Fn()| {
        let before = THREAD_ALLOCATIONS.get();
        work();
        THREAD_ALLOCATIONS.get() - before
    };
    let batch = |count| {
        let mut batch = log.engine().batch();
        (0..count).for_each(|_| batch.push(&Record { value: Some(b"v"), ..Record::default() }).expect("fits"));
        batch.build().expect("a batch")
    };
    let direct = allocations(&|| (0..500).for_each(|_| drop(log.engine().append(batch(1)).expect("admitted").wait())));
    let facade = allocations(&|| (0..500).for_each(|_| drop(log.append("v"))));
    log.engine().append_blocking(batch(1_000)).expect("appended");
    let reading = allocations(&|| assert_eq!(log.records(1_000).count(), 1_000));
    assert!(facade < direct + 250 && reading < 50, "{facade} against {direct}, and {reading} for reading");
}
