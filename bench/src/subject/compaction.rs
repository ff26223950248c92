//! Fills a log with keyed records, then rewrites its segments unchanged or compacts them as the sweeper does.

use super::Subject;
use anyhow::{Context as _, Result, bail};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use strandline::format::batch::BatchHeader;
use strandline::policy::{Bound, Policy};
use strandline::{
    Cleanup, CompactionFilter, LogId, LogOptions, Merge, RangeNumber, Record, Rewritten, SegmentState, SharedFilter,
    StoredRecord, Topic,
};
use strandline_measure::{Interrupt, noise};
use strandline_sweeper::clock;
use strandline_sweeper::compact::{CompactLimits, CompactSweep};
use strandline_sweeper::decide::ClockGuard;

/// Records of a batch, and the bytes of each value.
const RECORDS: u64 = 16;
const VALUE_BYTES: usize = 1 << 10;

/// The I/O of compacting a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionIo {
    /// Logical bytes of the sealed segments before compaction.
    pub before: u64,
    /// Bytes that were read.
    pub read: u64,
    /// Bytes that were written.
    pub written: u64,
}

/// A compaction filter that keeps every record.
struct KeepAll;

impl CompactionFilter for KeepAll {
    fn begin(&mut self, _: &BatchHeader, _: bool) {}

    fn keeps(&mut self, _: &StoredRecord<'_>) -> bool {
        true
    }
}

fn log_of(topic: &str) -> Result<LogId> {
    Ok(LogId { topic: Topic::new(topic).context("cannot name a topic")?, range: RangeNumber::default() })
}

impl Subject {
    /// Writes `bytes` of records to a topic, with each key `versions` times, and seals the log. The segment size
    /// defaults to the store's.
    pub fn fill_keyed(
        &self,
        (topic, segment_bytes): (&str, Option<u64>),
        bytes: u64,
        versions: u64,
        interrupt: &Interrupt,
    ) -> Result<()> {
        let (log, options) = (log_of(topic)?, LogOptions { segment_bytes, ..LogOptions::default() });
        let log = self.store.log_with(&log.topic, log.range, options).context("cannot open a log")?;
        let (batches, value) = (bytes / (RECORDS * VALUE_BYTES as u64), noise(VALUE_BYTES));
        let keys = (batches * RECORDS / versions).max(1);
        for batch in 0..batches {
            interrupt.check()?;
            let mut builder = log.batch();
            for record in 0..RECORDS {
                let key = ((batch * RECORDS + record) % keys).to_le_bytes();
                let record = Record { key: Some(&key), value: Some(&value), ..Record::default() };
                builder.push(&record).context("cannot build a batch")?;
            }
            let batch = builder.build().context("cannot build a batch")?;
            log.append_blocking(batch).context("cannot append")?;
        }
        log.seal().wait().context("cannot seal")?;
        Ok(())
    }

    /// Rewrites a topic's sealed segments unchanged, in a loop until the deadline, or once if there is none. Returns
    /// the bytes copied.
    pub fn copy_segments(&self, topic: &str, until: Option<Instant>) -> Result<u64> {
        let (log, mut copied) = (log_of(topic)?, 0);
        let in_time = || until.is_none_or(|until| Instant::now() < until);
        let filter: SharedFilter = Arc::new(Mutex::new(KeepAll));
        loop {
            let (compacting, info) = self.store.compacting(&log).context("cannot compact")?;
            for segment in info.segments.iter().filter(|segment| segment.state == SegmentState::Sealed) {
                let rewritten = compacting.rewrite_while(&[segment.seq], &filter, Merge::Always, in_time, |_| true);
                if let Rewritten::Done { bytes_before, .. } = rewritten.context("cannot rewrite a segment")? {
                    copied += bytes_before;
                }
            }
            if until.is_none() || !in_time() {
                return Ok(copied);
            }
        }
    }

    /// Binds a topic to a policy under which every sweeper pass compacts it.
    pub fn bind_compaction(&self, topic: &str) -> Result<()> {
        let log = log_of(topic)?;
        let policy =
            Policy { cleanup: Some(Cleanup::Compact), min_cleanable_dirty_ratio: Bound::Is(0), ..Policy::default() };
        let policies = self.store.policies();
        policies.define("table", &policy, "bench").context("cannot define a policy")?;
        policies.bind(&log.topic, "table", "bench").map(drop).context("cannot bind a policy")
    }

    /// Compacts a whole topic.
    pub fn compact(&self, topic: &str) -> Result<CompactionIo> {
        let log = log_of(topic)?;
        self.bind_compaction(topic)?;
        let before = self.store.compacting(&log).context("cannot inspect a log")?.1.byte_size();
        let mut sweep = CompactSweep::new(ClockGuard::open(clock::read(), None));
        let report = sweep.pass(&self.store, clock::read(), &CompactLimits::default());
        let report = report.context("cannot compact")?;
        match report.logs.first() {
            Some(done) if !done.has_failed() && done.outcome.tally.superseded > 0 => {
                Ok(CompactionIo { before, read: done.outcome.read_bytes, written: done.outcome.bytes_after })
            }
            _ => bail!("cannot compact: {report}"),
        }
    }
}
