//! Appends to one log of a warm Strandline store with default settings. Spare segment files are ready for reuse, and a
//! short retention frees more.

use super::{Engine, Setting};
use anyhow::{Context as _, Result, bail, ensure};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};
use strandline::{Backend, Config, Level, Log, LogOptions, Offset, RangeNumber, Record, Store, Topic};
use strandline_measure::{Until, Window, noise};

pub(super) const NAME: &str = "strandline";

/// Segments that retention keeps, and segments that the warm-up writes and deletes.
const SEGMENTS_KEPT: u64 = 3;
const SEGMENTS_AHEAD: u64 = 6;
const SMOKE_SEGMENT_BYTES: u64 = 8 << 20;

/// How long deleted segments may take to become spare files.
const WARM_WAIT: Duration = Duration::from_secs(20);

/// Retention checks the length of the log once per this many appends.
const CHECK_EVERY: u64 = 1_024;

/// The store and its log.
pub struct Ours {
    store: Store,
    log: Log,
    level: Level,
    segment_bytes: u64,
    /// The log start offset.
    start: Mutex<u64>,
}

impl Ours {
    /// Opens the store and warms it up by writing and deleting some segments.
    pub fn open(directory: &Path, setting: Setting, backend: Backend) -> Result<Ours> {
        let mut config = Config::new(directory.join(NAME));
        config.backend = backend;
        if setting.small {
            config.segment_bytes = SMOKE_SEGMENT_BYTES;
        }
        let segment_bytes = config.segment_bytes;
        let store = Store::open(config).context("cannot open the store")?;
        let log = log(&store, "peers")?;
        let level = if setting.synced { Level::Durable } else { Level::Accepted };
        let ours = Ours { store, log, level, segment_bytes, start: Mutex::new(0) };
        ours.warm()?;
        Ok(ours)
    }

    fn warm(&self) -> Result<()> {
        const VALUE_BYTES: u64 = 256 << 10;
        let (topic, value) = (Topic::new("warm").context("cannot name a topic")?, noise(VALUE_BYTES as usize));
        let log = log(&self.store, "warm")?;
        for _ in 0..SEGMENTS_AHEAD * self.segment_bytes / VALUE_BYTES {
            start(&log, &value, Level::Durable)?.wait().context("cannot append")?;
        }
        drop(log);
        self.store.delete_topic(&topic).context("cannot delete a topic")?;
        let end = Instant::now() + WARM_WAIT;
        while self.store.counters().spare_files < SEGMENTS_AHEAD - 1 {
            if Instant::now() > end {
                bail!("cannot warm up: only {} spare files are ready", self.store.counters().spare_files);
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        // A log rolls into a full-size spare file only after it has filled a newly created one.
        for _ in 0..self.segment_bytes / VALUE_BYTES {
            start(&self.log, &value, Level::Durable)?.wait().context("cannot append")?;
        }
        ensure!(self.store.counters().reused > 0, "cannot warm up: the log did not roll into a recycled file");
        Ok(())
    }

    /// Given the log end offset, trims all but the last few segments. Does not wait for the trim.
    fn apply_retention(&self, end: u64, record_bytes: usize) {
        if !end.is_multiple_of(CHECK_EVERY) {
            return;
        }
        let per_segment = (self.segment_bytes / record_bytes as u64).max(1);
        let mut start = self.start.lock().unwrap_or_else(PoisonError::into_inner);
        if end.saturating_sub(*start) >= (SEGMENTS_KEPT + 1) * per_segment {
            *start = end - SEGMENTS_KEPT * per_segment;
            drop(self.log.trim(Offset(*start)));
        }
    }
}

impl Engine for Ours {
    fn append(&self, _producer: usize, value: &[u8]) -> Result<()> {
        let receipt = start(&self.log, value, self.level)?.wait().context("cannot append")?;
        self.apply_retention(receipt.end.0, value.len());
        Ok(())
    }

    fn outstanding(&self, depth: usize, value: &[u8], until: Until<'_>, window: &mut Window) -> Result<()> {
        let submit = || start(&self.log, value, self.level);
        until.appending(value.len()).pipelined(depth, window, submit, |append| {
            self.apply_retention(append.wait().context("cannot append")?.end.0, value.len());
            Ok(())
        })
    }

    fn commits(&self) -> Option<u64> {
        Some(self.store.counters().commits)
    }

    fn close(self: Box<Self>) -> Result<()> {
        drop(self.log);
        self.store.close().context("cannot close the store")
    }
}

/// The one log of a topic.
fn log(store: &Store, topic: &str) -> Result<Log> {
    let topic = Topic::new(topic).context("cannot name a topic")?;
    let partition = RangeNumber::new(0).context("cannot name a range")?;
    store.log_with(&topic, partition, LogOptions::default()).context("cannot open a log")
}

/// Submits one record in its own batch.
pub(super) fn start(
    log: &Log,
    value: &[u8],
    level: Level,
) -> Result<strandline::Pending<Result<strandline::Receipt, strandline::AppendError>>> {
    let mut batch = log.batch();
    batch.push(&Record { value: Some(value), ..Record::default() }).context("cannot build a batch")?;
    let batch = batch.build().context("cannot build a batch")?;
    log.append_with(batch, level).context("cannot append")
}
