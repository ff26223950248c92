//! One topic, with a partition for each log.

use crate::calls::workloads::logs::{Batch, Logs, Operation, Reader, Settings};
use anyhow::{Context as _, Result, ensure};
use std::path::Path;
use strandline_embed::{Codec, Entry, Log, Policy, Record, Strandline};

const READ_BYTES_MAX: usize = 1 << 20;

pub struct Topic {
    store: Strandline,
    logs: Vec<Log>,
    codec: Codec,
    reader: Reader,
}

impl Topic {
    fn encode(&self, log: &Log, batch: Batch<'_>) -> Result<strandline_embed::Batch> {
        let mut encoded = log.batch().compressed(self.codec);
        for value in batch.records() {
            encoded.push(&Record { timestamp_ms: batch.timestamp_ms, ..Record::new(value) })?;
        }
        Ok(encoded)
    }

    /// Whether `Log::append` can store it.
    fn is_plain(&self, batch: Batch<'_>) -> bool {
        batch.values.len() == batch.record_bytes && batch.timestamp_ms.is_none() && self.codec == Codec::None
    }
}

impl Logs for Topic {
    fn open(directory: &Path, settings: Settings) -> Result<Topic> {
        let store = Strandline::builder(directory).open()?;
        let logs = store.create_topic("events", settings.data.logs as u32, &Policy::default())?;
        let codec = if settings.data.is_compressed { Codec::Lz4 } else { Codec::None };
        let reader = match settings.operation {
            Operation::Scan(_, reader) => reader,
            _ => Reader::Records,
        };
        Ok(Topic { store, logs, codec, reader })
    }

    fn append(&self, log: usize, batch: Batch<'_>) -> Result<()> {
        let log = &self.logs[log];
        if self.is_plain(batch) {
            log.append(batch.values)?;
        } else {
            log.append_batch(self.encode(log, batch)?)?;
        }
        Ok(())
    }

    async fn append_async(&self, log: usize, batch: Batch<'_>) -> Result<()> {
        let log = &self.logs[log];
        if self.is_plain(batch) {
            log.append_async(batch.values).await?;
        } else {
            log.append_batch_async(self.encode(log, batch)?).await?;
        }
        Ok(())
    }

    fn create(&self, topic: usize, batch: Batch<'_>) -> Result<()> {
        let log = self.store.create_topic(&format!("topic-{topic}"), 1, &Policy::default())?.remove(0);
        log.append_batch(self.encode(&log, batch)?)?;
        Ok(())
    }

    fn created_records(&self, topic: usize) -> Result<usize> {
        Ok(self.store.log(&format!("topic-{topic}"), 0)?.offsets().end as usize)
    }

    fn scan(&self, log: usize, mut visit: impl FnMut(&[u8]) -> bool) -> Result<()> {
        let log = &self.logs[log];
        let end = log.offsets().end;
        let mut goes_on = |entry: &Entry| visit(entry.value().unwrap_or_default()) && entry.offset() + 1 < end;
        match self.reader {
            Reader::Records => {
                let mut records = log.records(0);
                while goes_on(&records.next().context("the scan has ended early")??) {}
            }
            Reader::Consumer => {
                let mut consumer = log.consumer("readers")?;
                while goes_on(&*consumer.recv()?) {}
            }
        }
        Ok(())
    }

    fn read(&self, log: usize, offset: usize, visit: impl FnOnce(&[u8])) -> Result<()> {
        let entry = self.logs[log].read(offset as u64, 1, READ_BYTES_MAX)?.pop().context("a record is missing")?;
        ensure!(entry.offset() == offset as u64, "it has read another record");
        visit(entry.value().unwrap_or_default());
        Ok(())
    }

    fn offset_at(&self, log: usize, timestamp_ms: i64) -> Result<usize> {
        Ok(self.logs[log].offset_at_timestamp(timestamp_ms)? as usize)
    }
}
