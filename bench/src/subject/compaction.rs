//! Fills a log with keyed records, and has the sweeper compact it.

use super::Subject;
use anyhow::{Context as _, Result};
use strandline::policy::{Bound, Policy};
use strandline::{Cleanup, LogId, RangeNumber, Record, Topic};
use strandline_measure::{Interrupt, noise};

/// Records of a batch, and the bytes of each value.
const RECORDS: u64 = 16;
const VALUE_BYTES: usize = 1 << 10;

fn log_of(topic: &str) -> Result<LogId> {
    Ok(LogId { topic: Topic::new(topic).context("cannot name a topic")?, partition: RangeNumber::default() })
}

impl Subject {
    /// Writes `bytes` of records to a topic, with each key `versions` times, and seals the log.
    pub(crate) fn fill_keyed(&self, topic: &str, bytes: u64, versions: u64, interrupt: &Interrupt) -> Result<()> {
        let log = log_of(topic)?;
        let log = self.store.log(&log.topic, log.partition).context("cannot open a log")?;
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

    /// Binds a topic to a policy under which every sweeper pass compacts it.
    pub(crate) fn bind_compaction(&self, topic: &str) -> Result<()> {
        let log = log_of(topic)?;
        let policy =
            Policy { cleanup: Some(Cleanup::Compact), min_cleanable_dirty_ratio: Bound::Is(0), ..Policy::default() };
        let policies = self.store.policies();
        policies.define("table", &policy, "bench").context("cannot define a policy")?;
        policies.bind(&log.topic, "table", "bench").map(drop).context("cannot bind a policy")
    }
}
