//! A seeded workload with one thread per log. Each request is recorded with the disk's event count at its submission
//! and at its acknowledgement.

use crate::archive::Archive;
use crate::clock::Clock;
use crate::compactor::{self, Compactor};
use crate::consumer::Consumer;
use crate::content::{self, ALL, is_table};
use crate::features::Feature;
use crate::history::{Held, Request, Step};
use crate::job::{Job, Task, WorkResult};
use crate::operation::{OPERATIONS, Operation, Span};
use crate::server::lock;
use crate::shape::{HOST_FIELDS, Io, Shape, Sync};
use crate::watch::Watch;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use strandline::pending::block_on;
use strandline::policy::Policy;
use strandline::{AppendError, Level, Log, Offset, RangeNumber, Receipt, ReplicationError, Store};
use strandline_testkit::Random;
use strandline_tests::bucket::SimBucket;

/// The most appends in flight per log.
const OUTSTANDING_MAX: usize = 12;

/// A log with more batches than this is always trimmed.
const BATCHES_MAX: usize = 400;

/// Appends that a log makes while the others wait.
const SOLO_APPENDS: usize = 64;

/// The number of large manifest edits in a burst.
const EDITS: u64 = 10;

/// The interval for polling the store's counters.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The interval between background passes.
const PASS_INTERVAL: Duration = Duration::from_millis(10);

/// The numbers of the remaining threads. One thread per log and the compaction thread come first.
const TIERING: usize = ALL + 1;
const COPYING: usize = ALL + 2;
const CONSUMING: usize = ALL + 3;

/// What all threads of a workload share.
struct Workload {
    store: Arc<Store>,
    shape: Shape,
    archive: Archive,
    clock: Clock,
    steps: Mutex<Vec<Step>>,
    spans: Mutex<Vec<Span>>,
    /// Held by a writer that keeps the others waiting.
    solo: Mutex<()>,
    /// Held by a compaction pass, and while a table is corrupted and repaired. The pass could merge that segment away.
    table_files: Mutex<()>,
    over: AtomicBool,
    bytes_max: u64,
    until: Instant,
}

/// Runs the job's workload. No faults are injected, so any error from the store fails the job.
pub(crate) fn work(job: &Job) -> Result<WorkResult, String> {
    let Task::Work { bytes_max, time_ms } = job.task else { return Err("this job is no workload".to_owned()) };
    let until = Instant::now() + Duration::from_millis(time_ms);
    let clock = Clock::open(&job.clock).map_err(context("the clock"))?;
    let (steps, spans, over) = (Mutex::default(), Mutex::default(), AtomicBool::new(false));
    let archive = Archive::new(job).map_err(context("the bucket"))?;
    let store = Arc::new(open(job, archive.bucket.clone())?);
    let mut watch = Watch::new(&job.root).map_err(context("the manifest and the journals"))?;
    let in_force = in_force(&store, job, &watch);
    let shared = Arc::new(Workload {
        store,
        shape: job.shape,
        archive,
        clock,
        steps,
        spans,
        solo: Mutex::default(),
        table_files: Mutex::default(),
        over,
        bytes_max,
        until,
    });
    let ends: Vec<_> = (0..=CONSUMING)
        .map(|log| {
            let (shared, job, random) = (shared.clone(), job.clone(), Random::salted(job.shape.seed, log as u64));
            std::thread::spawn(move || {
                let end = match log {
                    ALL => compact(&shared, random),
                    TIERING => tier(&shared, random),
                    COPYING => copy(&shared, random),
                    CONSUMING => consume(&shared, &job, random),
                    log => Writer::new(&shared, log, random).and_then(Writer::run),
                };
                shared.over.store(true, Ordering::Relaxed);
                end
            })
        })
        .collect();
    while !shared.is_over()? {
        let (before, counters) = (shared.now()?, shared.store.counters());
        watch.poll(before, &counters, shared.now()?);
        std::thread::sleep(POLL_INTERVAL);
    }
    for end in ends {
        end.join().map_err(|_| "a thread of the workload panicked")??;
    }
    let shared = into_sole_owner(shared)?;
    shared.archive.save(job).map_err(context("the bucket"))?;
    let counters = shared.store.counters();
    watch.poll(shared.now()?, &counters, shared.now()?);
    if Random::salted(job.shape.seed, 99).one_in(2) {
        Arc::into_inner(shared.store).ok_or("the store is still in use")?.close().map_err(context("closing"))?;
    }
    let steps = shared.steps.into_inner().map_err(context("the steps"))?;
    let laps = watch.laps();
    let (spans, done) = merge_spans(shared.spans.into_inner().map_err(context("the spans"))?, watch);
    Ok(WorkResult { steps, spans, done, barriers: counters.barriers, laps, in_force })
}

/// Compacts the tables until the workload ends.
fn compact(shared: &Workload, random: Random) -> Result<(), String> {
    let mut compactor = Compactor::new(random);
    while !shared.is_over()? {
        let table_files = lock(&shared.table_files);
        shared.span_if(Operation::Compact, || compactor.pass(&shared.store))?;
        drop(table_files);
        std::thread::sleep(PASS_INTERVAL);
    }
    Ok(())
}

fn tier(shared: &Workload, mut random: Random) -> Result<(), String> {
    while !shared.is_over()? {
        if shared.shape.has(Feature::Bucket) {
            let limit = random.pick(&[None, Some(0), Some(64 << 10)]);
            shared
                .span_if(Operation::Tier, || shared.archive.pass(&shared.store, limit).map_err(context("tiering")))?;
        }
        std::thread::sleep(PASS_INTERVAL);
    }
    Ok(())
}

fn consume(shared: &Workload, job: &Job, mut random: Random) -> Result<(), String> {
    let wanted = shared.shape.has(Feature::Node).then(|| Consumer::new(&shared.store));
    let mut consumer = wanted.transpose().map_err(context("a node"))?;
    while !shared.is_over()? {
        match &mut consumer {
            Some(consumer) => consumer.step(&mut random, || shared.now()).map_err(context("the node"))?,
            None => std::thread::sleep(PASS_INTERVAL),
        }
    }
    consumer.map_or(Ok(()), |consumer| consumer.save(job)).map_err(context("the commits"))
}

/// Takes snapshots, and replicates log 0.
fn copy(shared: &Workload, mut random: Random) -> Result<(), String> {
    let store = &shared.store;
    while !shared.is_over()? {
        if shared.shape.has(Feature::Snapshots) && random.one_in(16) {
            store.snapshot(&random.bits().to_string(), "test").map_err(context("a snapshot"))?;
        }
        let leader = store.find(&content::topic(0), RangeNumber::default()).map_err(context("the leader"))?;
        if let Some(leader) = leader.filter(|_| shared.shape.has(Feature::Replica)) {
            let replica =
                store.log(&content::replica_topic(), RangeNumber::default()).map_err(context("the replica"))?;
            // The leader may be deleted meanwhile, and is truncated without a new epoch.
            let Ok(update) = block_on(leader.fetch_for_replica(replica.replica_position(), 32 << 10)) else { continue };
            match block_on(replica.replicate(&update)) {
                Err(ReplicationError::Diverged { .. }) => {
                    replica.reset(Offset(0)).wait().map(drop).map_err(context("a reset"))?
                }
                result => result.map_err(context("replication"))?,
            }
        }
        std::thread::sleep(PASS_INTERVAL);
    }
    Ok(())
}

/// Merges the spans of requested and background operations, and counts each operation.
fn merge_spans(mut spans: Vec<Span>, watch: Watch) -> (Vec<Span>, Vec<(Operation, u64)>) {
    let (counted, watched) = watch.end();
    let count_spans = |operation: Operation| spans.iter().filter(|span| span.operation == operation).count() as u64;
    let done = OPERATIONS.map(|operation| {
        let watched = counted.iter().find(|(of, _)| *of == operation).map(|(_, count)| *count);
        (operation, watched.unwrap_or_else(|| count_spans(operation)))
    });
    spans.extend(watched);
    (spans, done.to_vec())
}

/// Waits for sole ownership of the shared state. The last callback releases its reference shortly after it has run.
fn into_sole_owner(mut shared: Arc<Workload>) -> Result<Workload, String> {
    let since = Instant::now();
    loop {
        shared = match Arc::try_unwrap(shared) {
            Ok(owned) => return Ok(owned),
            Err(_) if since.elapsed() > Duration::from_secs(5) => {
                return Err("a callback still holds the store".to_owned());
            }
            Err(shared) => shared,
        };
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Opens the store of a workload or a check.
pub(crate) fn open(job: &Job, bucket: SimBucket) -> Result<Store, String> {
    let mut config = job.shape.config(&job.root);
    if job.shape.seed.is_multiple_of(2) {
        // This also delays write-back by age, so that more is only in the journal.
        config.idle_clean_after = Duration::from_secs(1);
    }
    let options = job.shape.with_features(job.shape.options(config), matches!(job.task, Task::Check { .. }));
    Store::open(if job.shape.has(Feature::Bucket) { options.remote(Arc::new(bucket)) } else { options })
        .map_err(context("opening"))
}

/// The effective I/O and sync modes, which may differ from the configured ones.
fn in_force(store: &Store, job: &Job, watch: &Watch) -> (Io, Sync) {
    let io = if store.capabilities().direct.effective { Io::Direct } else { Io::Buffered };
    let sync = match job.shape.sync {
        _ if watch.has_journal() => Sync::Auto,
        Sync::File => Sync::File,
        _ => Sync::Dsync,
    };
    (io, sync)
}

fn context<E: Display>(doing: &'static str) -> impl FnOnce(E) -> String {
    move |error| format!("{doing}: {error}")
}

impl Workload {
    fn now(&self) -> Result<u64, String> {
        self.clock.read().map(|time| time.events).map_err(context("the clock"))
    }

    /// Records that a request is about to be submitted, and returns its step index.
    fn begin(&self, log: usize, what: Request) -> Result<usize, String> {
        let begun = self.now()?;
        let mut steps = lock(&self.steps);
        steps.push(Step { log, begun, responded: None, what });
        Ok(steps.len() - 1)
    }

    /// Records that a request was acknowledged as durable.
    fn end(&self, step: usize) -> Result<(), String> {
        let now = self.now()?;
        lock(&self.steps)[step].responded = Some(now);
        Ok(())
    }

    /// Runs an operation and records its span.
    fn span<T>(&self, operation: Operation, does: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
        let begun = self.now()?;
        let done = does()?;
        let responded = self.now()?;
        lock(&self.spans).push(Span { operation, begun, responded });
        Ok(done)
    }

    /// Like `span`, but records nothing if the operation returns that it had no work.
    fn span_if(&self, operation: Operation, does: impl FnOnce() -> Result<bool, String>) -> Result<(), String> {
        let begun = self.now()?;
        if does()? {
            let responded = self.now()?;
            lock(&self.spans).push(Span { operation, begun, responded });
        }
        Ok(())
    }

    fn is_over(&self) -> Result<bool, String> {
        let bytes = self.clock.read().map_err(context("the clock"))?.bytes;
        Ok(self.over.load(Ordering::Relaxed) || bytes >= self.bytes_max || Instant::now() >= self.until)
    }
}

type AppendOutcome = Result<(), String>;

/// The thread of one log.
struct Writer {
    shared: Arc<Workload>,
    which: usize,
    log: Log,
    random: Random,
    /// The log's batches, including those in flight.
    batches: Vec<Held>,
    start: u64,
    end: u64,
    /// The end offset that was acknowledged as durable.
    durable: u64,
    number: u64,
    outstanding: Vec<u64>,
    ack_sender: Sender<AppendOutcome>,
    ack_receiver: Receiver<AppendOutcome>,
}

impl Writer {
    fn new(shared: &Arc<Workload>, which: usize, random: Random) -> Result<Writer, String> {
        let (ack_sender, ack_receiver) = channel();
        let (log, start) = create(shared, which)?;
        Ok(Writer {
            shared: shared.clone(),
            which,
            log,
            random,
            batches: Vec::new(),
            start,
            end: start,
            durable: start,
            number: 0,
            outstanding: Vec::new(),
            ack_sender,
            ack_receiver,
        })
    }

    fn run(mut self) -> Result<(), String> {
        while !self.shared.is_over()? {
            drop(lock(&self.shared.solo));
            match self.random.below_u64(100) {
                _ if self.batches.len() > BATCHES_MAX => self.trim()?,
                0..=1 => self.seal()?,
                // A truncation could remove a key's latest value, and compaction may have merged the oldest segment.
                6..=9 if is_table(self.which) => self.seal()?,
                2..=5 => self.trim()?,
                6..=7 => self.truncate()?,
                8..=9 => self.delete_oldest()?,
                10 => self.delete()?,
                11..=12 => self.define()?,
                15 if self.random.one_in(4) => self.append_alone()?,
                16..=17 if self.shared.shape.has(Feature::Bucket) && self.shared.shape.has(Feature::Repair) => {
                    let _table_files = is_table(self.which).then(|| lock(&self.shared.table_files));
                    let repair = || self.shared.archive.corrupt_and_repair(&self.shared.store, &self.log);
                    self.shared.span_if(Operation::Repair, || repair().map_err(context("a repair")))?;
                }
                13..=14 => {
                    self.drain()?;
                    std::thread::sleep(Duration::from_millis(self.random.below_u64(25)));
                }
                _ => {
                    for _ in 0..1 + self.random.below_u64(4) {
                        self.append()?;
                    }
                }
            }
        }
        self.drain()
    }

    /// Appends while the other writers wait. A shard's only busy log alternates between journalled and direct writes.
    fn append_alone(&mut self) -> Result<(), String> {
        let shared = self.shared.clone();
        let _solo = lock(&shared.solo);
        (0..SOLO_APPENDS).try_for_each(|_| self.append().and_then(|()| self.drain()))
    }

    fn append(&mut self) -> Result<(), String> {
        while self.outstanding.len() >= OUTSTANDING_MAX {
            self.wait_for_ack()?;
        }
        let (log, number) = (self.which, self.number);
        let (first, end) = (self.end, self.end + content::records(log, number));
        let held = Held { first, end, number };
        let batch = content::batch(&self.log, log, number);
        let level =
            self.random.pick(&[Level::Durable, Level::Durable, Level::Durable, Level::Written, Level::Accepted]);
        let step = self.shared.begin(log, Request::Append(held))?;
        let (shared, ack_sender) = (self.shared.clone(), self.ack_sender.clone());
        let responded = move |receipt: Result<Receipt, AppendError>| {
            let end = match receipt {
                Err(error) => Err(format!("append {number} of log {log}: {error}")),
                Ok(receipt) if receipt.first.0 != first => Err(format!("append {number} of log {log}: {receipt:?}")),
                Ok(receipt) if receipt.level == Level::Durable => shared.end(step),
                Ok(_) => Ok(()),
            };
            // The receiver is gone if its thread has failed.
            let _ = ack_sender.send(end);
        };
        self.log.append_with(batch, level).map_err(context("an append"))?.on_ready(responded);
        self.batches.push(held);
        (self.end, self.number) = (end, number + 1);
        self.outstanding.push(if level == Level::Durable { end } else { 0 });
        Ok(())
    }

    /// Waits for the next acknowledgement. A log acknowledges in order.
    fn wait_for_ack(&mut self) -> Result<(), String> {
        self.ack_receiver.recv().map_err(context("an answer"))??;
        self.durable = self.durable.max(self.outstanding.remove(0));
        Ok(())
    }

    fn drain(&mut self) -> Result<(), String> {
        while !self.outstanding.is_empty() {
            self.wait_for_ack()?;
        }
        Ok(())
    }

    fn seal(&mut self) -> Result<(), String> {
        self.shared.span(Operation::Seal, || self.log.seal().wait().map(drop).map_err(context("a seal")))
    }

    fn trim(&mut self) -> Result<(), String> {
        while self.outstanding.len() > OUTSTANDING_MAX / 2 {
            self.wait_for_ack()?;
        }
        let trimmable = self.durable.saturating_sub(self.start);
        if trimmable == 0 {
            return self.append();
        }
        let start = self.start + 1 + self.random.below_u64(trimmable);
        let step = self.shared.begin(self.which, Request::Trim { start })?;
        let trim = || self.log.trim(Offset(start)).wait().map_err(context("a trim"));
        let new_start = self.shared.span(Operation::Trim, trim)?;
        self.shared.end(step)?;
        if new_start.0 != start {
            return Err(format!("a trim to {start} says that the log starts at {new_start}"));
        }
        self.advance_start(start);
        Ok(())
    }

    fn advance_start(&mut self, start: u64) {
        self.start = start;
        self.batches.retain(|held| held.end > start);
    }

    fn truncate(&mut self) -> Result<(), String> {
        self.drain()?;
        let target = self.end - self.random.below_u64((self.end - self.start).min(40) + 1);
        let end = self.batches.iter().map(|held| held.end).filter(|end| *end <= target).max();
        // Skip a truncation that would keep no batch, since the start offset may lie within the first batch.
        let Some(end) = end else { return self.append() };
        let step = self.shared.begin(self.which, Request::Truncate { end })?;
        let truncate = || self.log.truncate_to(Offset(target)).wait().map_err(context("a truncation"));
        let truncated = self.shared.span(Operation::Truncate, truncate)?;
        self.shared.end(step)?;
        if truncated.end.0 != end {
            return Err(format!("a truncation to {target} says {truncated:?}, not {end}"));
        }
        self.batches.retain(|held| held.end <= end);
        (self.end, self.durable) = (end, end);
        Ok(())
    }

    fn delete_oldest(&mut self) -> Result<(), String> {
        self.drain()?;
        let info = self.log.stats().wait().map_err(context("statistics"))?;
        let [oldest, next, ..] = &info.segments[..] else { return self.append() };
        let start = next.base.0.max(self.start);
        let step = self.shared.begin(self.which, Request::Trim { start })?;
        let delete = || self.log.delete_segment(oldest.seq).wait().map_err(context("the deletion of a segment"));
        self.shared.span(Operation::Release, delete)?;
        self.shared.end(step)?;
        self.advance_start(start);
        self.durable = self.end;
        Ok(())
    }

    /// Makes large manifest edits, to force a snapshot even on file systems whose write amplification limits the number
    /// of edits in a workload.
    fn define(&mut self) -> Result<(), String> {
        for edit in 0..EDITS {
            let value = format!("{:0>250}", self.number * EDITS + edit);
            let host = HOST_FIELDS.iter().map(|field| ((*field).to_owned(), Some(value.clone()))).collect();
            let (policy, policies) = (Policy { host, ..Policy::default() }, self.shared.store.policies());
            policies.define(&format!("of-{}", self.which), &policy, "test").map(drop).map_err(context("a policy"))?;
        }
        Ok(())
    }

    fn delete(&mut self) -> Result<(), String> {
        self.drain()?;
        let step = self.shared.begin(self.which, Request::Delete)?;
        let topic = content::topic(self.which);
        let delete = || self.shared.store.delete_log(&topic, RangeNumber::default()).map_err(context("a deletion"));
        self.shared.span(Operation::Release, delete)?;
        self.shared.end(step)?;
        let (log, start) = create(&self.shared, self.which)?;
        self.log = log;
        self.batches.clear();
        (self.start, self.end, self.durable) = (start, start, start);
        Ok(())
    }
}

/// Creates the log, which must start at offset 0.
fn create(shared: &Arc<Workload>, which: usize) -> Result<(Log, u64), String> {
    let step = shared.begin(which, Request::Create { start: 0 })?;
    let log = shared.store.log(&content::topic(which), RangeNumber::default()).map_err(context("a new log"))?;
    shared.end(step)?;
    let bounds = log.bounds();
    if bounds.start.0 != 0 || bounds.end.0 != 0 {
        return Err(format!("a new log has {bounds:?}"));
    }
    if is_table(which) {
        compactor::enable_compaction(&shared.store, which)?;
    }
    Ok((log, 0))
}
