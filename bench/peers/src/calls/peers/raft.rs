//! raft-engine, with one group for each log and one entry for each batch.
//!
//! Blocking appends use its own group commit. Tasks get what a service would give them: a thread that commits
//! everything queued with one sync.

use super::files::{decode, encode};
use crate::calls::workloads::logs::{Batch, Data, Logs, Operation, Settings};
use crate::calls::workloads::make_cold;
use crate::engine::Indexed;
use anyhow::{Context as _, Result, bail};
use protobuf::well_known_types::BytesValue;
use raft_engine::{Config, Engine, LogBatch, ReadableSize};
use std::path::Path;
use std::sync::{Arc, mpsc};
use tokio::sync::oneshot;

/// An entry starts with its index.
const INDEX_BYTES: usize = size_of::<u64>();
const FETCH_BYTES: usize = 256 << 10;

/// An append that waits for the writing thread.
struct Queued {
    log: usize,
    entry: Vec<u8>,
    done: oneshot::Sender<()>,
}

pub struct Groups {
    engine: Arc<Engine>,
    writer: mpsc::Sender<Queued>,
    data: Data,
}

/// An entry that still lacks its index.
fn entry_of(batch: Batch<'_>) -> Vec<u8> {
    let mut entry = vec![0; INDEX_BYTES];
    encode(batch, &mut entry);
    entry
}

fn records_of(entry: &BytesValue) -> impl Iterator<Item = &[u8]> {
    decode(&entry.value[INDEX_BYTES..])
}

fn add(write: &mut LogBatch, log: usize, index: u64, mut entry: Vec<u8>) -> Result<()> {
    entry[..INDEX_BYTES].copy_from_slice(&index.to_le_bytes());
    Ok(write.add_entries::<Indexed>(log as u64, &[BytesValue { value: entry, ..Default::default() }])?)
}

fn write_queued(engine: &Engine, settings: Settings, queue: &mpsc::Receiver<Queued>) -> Result<()> {
    // A read fetches all entries of a write, so the data for reads gets one write for each entry.
    let writes_each_entry = settings.operation == Operation::Fill;
    let mut ends = Vec::from_iter((0..settings.data.logs).map(|log| engine.last_index(log as u64).unwrap_or(0)));
    let mut write = LogBatch::default();
    let mut waiting = Vec::new();
    while let Ok(first) = queue.recv() {
        let queued = Vec::from_iter(std::iter::once(first).chain(queue.try_iter()));
        for Queued { log, entry, done } in queued {
            ends[log] += 1;
            add(&mut write, log, ends[log], entry)?;
            if writes_each_entry {
                engine.write(&mut write, false)?;
            }
            waiting.push(done);
        }
        // Either sync protects all appends that are acknowledged below.
        if writes_each_entry {
            engine.sync()?;
        } else {
            engine.write(&mut write, true)?;
        }
        for done in waiting.drain(..) {
            _ = done.send(());
        }
    }
    Ok(())
}

impl Logs for Groups {
    fn open(directory: &Path, settings: Settings) -> Result<Groups> {
        let appends = matches!(settings.operation, Operation::Append { .. } | Operation::AppendAsync { .. });
        let config = Config {
            dir: directory.display().to_string(),
            // A threshold of 0 turns compression off.
            batch_compression_threshold: ReadableSize(if settings.data.is_compressed { 1 } else { 0 }),
            prefill_for_recycle: appends,
            prefill_limit: Some(ReadableSize::mb(settings.prefill_mib)),
            ..Config::default()
        };
        let engine = Arc::new(Engine::open(config)?);
        if appends {
            make_cold(directory)?;
        }
        let (writer, queue) = mpsc::channel();
        let shared = engine.clone();
        std::thread::spawn(move || write_queued(&shared, settings, &queue).expect("raft-engine has failed to write"));
        Ok(Groups { engine, writer, data: settings.data })
    }

    fn append(&self, log: usize, batch: Batch<'_>) -> Result<()> {
        let mut write = LogBatch::default();
        add(&mut write, log, self.engine.last_index(log as u64).unwrap_or(0) + 1, entry_of(batch))?;
        self.engine.write(&mut write, true)?;
        Ok(())
    }

    async fn append_async(&self, log: usize, batch: Batch<'_>) -> Result<()> {
        let (done, is_done) = oneshot::channel();
        self.writer.send(Queued { log, entry: entry_of(batch), done })?;
        Ok(is_done.await?)
    }

    fn create(&self, topic: usize, batch: Batch<'_>) -> Result<()> {
        self.append(self.data.logs + topic, batch)
    }

    fn created_records(&self, topic: usize) -> Result<usize> {
        let entry = self.engine.get_entry::<Indexed>((self.data.logs + topic) as u64, 1)?;
        Ok(entry.map_or(0, |entry| records_of(&entry).count()))
    }

    fn scan(&self, log: usize, mut visit: impl FnMut(&[u8]) -> bool) -> Result<()> {
        let group = log as u64;
        let end = self.engine.last_index(group).context("the log is empty")? + 1;
        let mut next = 1;
        let mut entries = Vec::new();
        while next < end {
            next += self.engine.fetch_entries_to::<Indexed>(group, next, end, Some(FETCH_BYTES), &mut entries)? as u64;
            for entry in entries.drain(..) {
                if !records_of(&entry).all(&mut visit) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn read(&self, log: usize, offset: usize, visit: impl FnOnce(&[u8])) -> Result<()> {
        let entry = self.engine.get_entry::<Indexed>(log as u64, (offset / self.data.batch) as u64 + 1)?;
        let entry = entry.context("an entry is missing")?;
        visit(records_of(&entry).nth(offset % self.data.batch).context("a record is missing")?);
        Ok(())
    }

    fn offset_at(&self, _log: usize, _timestamp_ms: i64) -> Result<usize> {
        bail!("raft-engine has no search by time")
    }
}
