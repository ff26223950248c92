//! Wraps the store under test in the few operations that scenarios need, which isolates them from its API.

mod compaction;
mod delivery;
mod driven;
mod expiry;
mod orphans;

use anyhow::{Context as _, Result, bail, ensure};
pub(crate) use delivery::{Deliveries, with_consumers};
pub(crate) use driven::DrivenShard;
pub(crate) use expiry::Expiry;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
pub(crate) use strandline::Config;
pub(crate) use strandline::config::Removal;
use strandline::{
    AppendError, Batch, Counters, Log, LogOptions, Offset, Pending, PendingOperation, RangeNumber, Receipt, Record,
    Sealed, Store, Topic,
};
use strandline_measure::{Interrupt, Until, Window, noise};
use strandline_sweeper::schedule::{Schedule, Sweeper};

/// Segments that retention keeps.
const SEGMENTS_KEPT: u64 = 3;

/// How long deleted segments may take to become spare files.
const WARM_WAIT: Duration = Duration::from_secs(20);

/// Appends in flight while a store is filled.
const FILL_DEPTH: usize = 64;

/// The segment size of `many-logs` and `idle`.
const SMALL_SEGMENT_BYTES: u64 = 1 << 20;
/// The largest batch of a store with small segments.
const SMALL_BATCH_BYTES_MAX: u32 = 64 << 10;

/// A store with its logs.
pub(crate) struct Subject {
    store: Arc<Store>,
    segment_bytes: u64,
    logs: Vec<LogHandle>,
}

/// A handle to one log. Each thread can have its own clone.
#[derive(Clone)]
pub(crate) struct LogHandle(Log);

/// Broker-style size retention, which trims a growing log to a few segments, one segment at a time.
pub(crate) struct Retention {
    log: LogHandle,
    keep_records: u64,
    start: u64,
}

impl Retention {
    /// Keeps a few segments' worth of records of this size.
    pub(crate) fn new(subject: &Subject, record_bytes: usize) -> Retention {
        let per_segment = (subject.segment_bytes / record_bytes as u64).max(1);
        Retention { log: subject.log().clone(), keep_records: SEGMENTS_KEPT * per_segment, start: 0 }
    }

    /// Given the log end offset, starts a trim if a segment's worth is over the limit. Does not wait for the trim.
    pub(crate) fn grown_to(&mut self, end: u64) {
        if end - self.start.min(end) >= self.keep_records + self.keep_records / SEGMENTS_KEPT {
            self.start = end - self.keep_records;
            drop(self.log.0.trim(Offset(self.start)));
        }
    }
}

/// An append in flight.
pub(crate) struct Appending(Pending<Result<Receipt, AppendError>>);

/// The result of a read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadBack {
    /// Payload bytes of whole, verified batches.
    pub bytes: u64,
    /// Their records.
    pub records: u64,
    /// The next offset to read.
    pub next: u64,
}

/// The store's default configuration.
pub(crate) fn config(root: &Path) -> Config {
    // Its records are thrown away. The report warns of a file system that ignores syncs.
    Config { accept_volatile: true, ..Config::new(root) }
}

/// A configuration for many logs, with small segments and a sufficient `logs_max`.
pub(crate) fn many_logs_config(root: &Path, logs: usize) -> Config {
    let mut config = config(root);
    config.segment_bytes = SMALL_SEGMENT_BYTES;
    config.batch_bytes_max = SMALL_BATCH_BYTES_MAX;
    config.logs_max = config.logs_max.max(logs);
    config
}

/// Changes the segment size.
pub(crate) fn with_segments_of(mut config: Config, bytes: u64) -> Config {
    config.segment_bytes = bytes;
    config
}

impl Subject {
    /// Opens the store and one log.
    pub(crate) fn open(config: Config) -> Result<Subject> {
        Subject::open_many(config, 1)
    }

    /// Opens the store and `logs` logs.
    pub(crate) fn open_many(options: impl Into<Config>, logs: usize) -> Result<Subject> {
        let config = options.into().check().context("cannot open the store")?;
        let segment_bytes = config.segment_bytes;
        let arena_bytes = config.arena_bytes;
        let opened = Store::open(config.into()).context("cannot open the store")?;
        crate::limits::note_store(opened.capabilities(), arena_bytes);
        let mut subject = Subject { store: Arc::new(opened), segment_bytes, logs: Vec::new() };
        subject.logs = subject.logs_of("bench", logs, segment_bytes)?;
        Ok(subject)
    }

    /// Opens a log without overriding any setting.
    pub(crate) fn default_log(&self, index: usize) -> Result<LogHandle> {
        let partition = RangeNumber::new(index as u32).expect("a range number");
        self.store.log(&Topic::new("bench")?, partition).map(LogHandle).context("cannot open a log")
    }

    /// Creates this many logs with one call.
    pub(crate) fn create_topic(&self, logs: u32) -> Result<()> {
        self.store.create_topic(&Topic::new("bench")?, logs).map(drop).context("cannot create a topic")
    }

    /// Opens `logs` logs of a topic, with the given segment size.
    pub(crate) fn logs_of(&self, topic: &str, logs: usize, segment_bytes: u64) -> Result<Vec<LogHandle>> {
        let topic = Topic::new(topic).context("cannot name a topic")?;
        let options = LogOptions { segment_bytes: Some(segment_bytes), ..LogOptions::default() };
        let open = |number: usize| {
            let partition = RangeNumber::new(number as u32).expect("a range number");
            self.store.log_with(&topic, partition, options).map(LogHandle).context("cannot open a log")
        };
        (0..logs).map(open).collect()
    }

    /// Fills the spare pool with about `segments` files, and rolls the first log into one of them.
    pub(crate) fn warm(&self, segments: u64, interrupt: &Interrupt) -> Result<()> {
        const VALUE_BYTES: u64 = 256 << 10;
        let topic = Topic::new("warm").context("cannot name a topic")?;
        let records = segments * self.segment_bytes / VALUE_BYTES;
        self.logs_of("warm", 1, self.segment_bytes)?[0].fill(&noise(VALUE_BYTES as usize), records, interrupt)?;
        self.store.delete_topic(&topic).context("cannot delete a topic")?;
        let end = Instant::now() + WARM_WAIT;
        while self.store.counters().spare_files < segments - 1 {
            interrupt.check()?;
            if Instant::now() > end {
                bail!("cannot warm up: only {} of {segments} spare files are ready", self.store.counters().spare_files);
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        // A log gets a large recycled file only after it has filled a new file.
        let (value, reused) = (noise(VALUE_BYTES as usize), self.store.counters().reused);
        for _ in 0..self.segment_bytes / VALUE_BYTES {
            interrupt.check()?;
            self.log().append(&value)?;
        }
        ensure!(self.store.counters().reused > reused, "cannot warm up: the log did not roll into a recycled file");
        Ok(())
    }

    /// Deletes a topic and its data.
    pub(crate) fn delete(&self, topic: &str) -> Result<()> {
        let topic = Topic::new(topic).context("cannot name a topic")?;
        self.store.delete_topic(&topic).context("cannot delete a topic")
    }

    /// Starts the background workers.
    pub(crate) fn sweeper(&self, schedule: Schedule) -> Result<Sweeper> {
        Sweeper::start(self.store.clone(), schedule).context("cannot start the sweeper")
    }

    /// Waits until no file is queued for removal.
    pub(crate) fn wait_for_removal(&self, interrupt: &Interrupt) -> Result<()> {
        while self.store.counters().removal.waiting > 0 {
            interrupt.sleep(Duration::from_millis(1))?;
        }
        Ok(())
    }

    /// Closes the store cleanly.
    pub(crate) fn close(self) -> Result<()> {
        drop(self.logs);
        Arc::into_inner(self.store).context("the store is still in use")?.close().context("cannot close the store")
    }

    /// The size of its segments, in bytes.
    pub(crate) fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// Its first log.
    pub(crate) fn log(&self) -> &LogHandle {
        &self.logs[0]
    }

    /// All its logs.
    pub(crate) fn logs(&self) -> &[LogHandle] {
        &self.logs
    }

    /// Times `work` in `window`, and adds the store's commits and `io_uring_enter` calls during that time.
    pub(crate) fn timed(&self, window: &mut Window, work: impl FnOnce(&mut Window) -> Result<()>) -> Result<()> {
        let before = self.store.counters();
        window.timed(work)?;
        let Counters { commits, enters, .. } = self.store.counters();
        window.commits += commits - before.commits;
        window.enters += enters - before.enters;
        Ok(())
    }

    /// For how long appends have been delayed until space was reclaimed.
    pub(crate) fn throttled(&self) -> Duration {
        Duration::from_millis(self.store.reclaim_status().append_delay_ms)
    }

    /// The host capabilities that the store detected.
    pub(crate) fn capabilities(&self) -> serde_json::Value {
        serde_json::to_value(self.store.capabilities()).unwrap_or_default()
    }
}

impl LogHandle {
    /// Starts a durable append of one record in its own batch.
    pub(crate) fn start(&self, value: &[u8]) -> Result<Appending> {
        self.0.append(self.batch(value)?).map(Appending).context("cannot append")
    }

    /// Starts a durable append of several records. `None` under back-pressure.
    pub(crate) fn try_start_batch(&self, value: &[u8], records: u32) -> Result<Option<Appending>> {
        Ok(self.0.append(self.batch_of(value, records)?).ok().map(Appending))
    }

    /// The readable offsets.
    pub(crate) fn offsets(&self) -> std::ops::Range<u64> {
        let bounds = self.0.bounds();
        bounds.start.0..bounds.end.0
    }

    fn batch(&self, value: &[u8]) -> Result<Batch> {
        self.batch_of(value, 1)
    }

    fn batch_of(&self, value: &[u8], records: u32) -> Result<Batch> {
        let mut batch = self.0.batch();
        for _ in 0..records {
            batch.push(&Record { value: Some(value), ..Record::default() }).context("cannot build a batch")?;
        }
        batch.build().context("cannot build a batch")
    }

    /// Seals the active segment, so that the next append starts a new one.
    pub(crate) fn seal(&self) -> PendingOperation<Sealed> {
        self.0.seal()
    }

    /// Appends one record in a batch of its own and waits until it is durable.
    pub(crate) fn append(&self, value: &[u8]) -> Result<u64> {
        self.start(value)?.wait()
    }

    /// Appends `records` single-record batches, pipelined, and waits until all are durable.
    pub(crate) fn fill(&self, value: &[u8], records: u64, interrupt: &Interrupt) -> Result<()> {
        let load = Until::new(Duration::MAX, records * value.len() as u64, interrupt).appending(value.len());
        load.pipelined(
            FILL_DEPTH,
            &mut Window::without_series(),
            || self.start(value),
            |append| append.wait().map(drop),
        )
    }

    /// Reads whole batches from `offset` on, at most `bytes`.
    pub(crate) fn read(&self, offset: u64, bytes: usize) -> Result<ReadBack> {
        let read = self.0.read(Offset(offset), bytes).wait().context("cannot read")?;
        if read.batches.is_empty() {
            bail!("cannot read: no records at offset {offset}");
        }
        let bytes = read.batches.iter().map(|batch| batch.payload().len() as u64).sum();
        let records = read.batches.iter().map(|batch| u64::from(batch.record_count())).sum();
        Ok(ReadBack { bytes, records, next: read.next.0 })
    }
}

impl Appending {
    /// Whether the append is acknowledged. If not, `waker` is woken once it is.
    pub(crate) fn poll(&mut self, waker: &std::task::Waker) -> Result<bool> {
        let polled = std::pin::Pin::new(&mut self.0).poll(&mut std::task::Context::from_waker(waker));
        Ok(polled.map(|result| result.context("cannot append"))?.is_ready())
    }

    /// Waits for the acknowledgement, and returns the append's end offset.
    pub(crate) fn wait(self) -> Result<u64> {
        self.0.wait().map(|receipt| receipt.end.0).context("cannot append")
    }
}
