//! Tables in memory over compacted logs. Rows change only by reading the log, so a cancelled write loses nothing.

use super::NodeError;
use super::{NewPolicy, Node, Reason, Result, lock};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use strandline::{AppendError, Batch, Cleanup, Log, Offset, Policy, ReadError, ReadOptions, Record, Rows, Topic};

const READ: ReadOptions = ReadOptions { bytes: 1 << 20, past_durable: false };

/// Fits the smallest segment.
const BATCH_BYTES: usize = 16 << 10;

/// A key with its new value, or with `None` to delete it.
pub(super) type Row = (Vec<u8>, Option<Vec<u8>>);

pub(super) type RawRows = BTreeMap<Vec<u8>, Vec<u8>>;

pub(super) fn compacted() -> Policy {
    Policy::default().with_cleanup(Cleanup::Compact)
}

pub(super) fn batch_of(log: &Log, rows: &[Row]) -> Result<Batch> {
    let mut batch = log.batch();
    for (key, value) in rows {
        batch.push(&Record { key: Some(key), value: value.as_deref(), ..Record::default() })?;
    }
    Ok(batch.build()?)
}

/// Durably appends any number of rows, in order and in as many batches as they need.
pub(super) fn append_rows(log: &Log, rows: &[Row]) -> Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    if rows.len() > 1
        && rows.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Vec::len)).sum::<usize>() > BATCH_BYTES
    {
        return rows.chunks(rows.len().div_ceil(2)).try_for_each(|half| append_rows(log, half));
    }
    // The CLI opens a stopped store with the lowest limits, so the log's own are lifted.
    let log = &log.for_stored_records();
    match batch_of(log, rows).and_then(|batch| Ok(log.append_blocking(batch)?)) {
        Err(NodeError::Record(_) | NodeError::Append(AppendError::BatchTooLarge { .. })) if rows.len() > 1 => {
            rows.chunks(rows.len().div_ceil(2)).try_for_each(|half| append_rows(log, half))
        }
        result => result.map(drop),
    }
}

#[derive(Debug, Default)]
pub(super) struct View<R> {
    pub rows: R,
    /// The next offset to apply.
    pub position: Offset,
}

#[derive(Debug)]
pub(super) struct Materialized<R> {
    pub log: Log,
    pub view: Mutex<View<R>>,
}

impl<R: Rows + Default> Materialized<R> {
    pub async fn load(log: Log) -> Result<Materialized<R>> {
        let table = Materialized { log, view: Mutex::default() };
        table.reload().await.map(|()| table)
    }

    async fn reload(&self) -> Result<()> {
        let mut reader = self.log.table();
        let mut rows = R::default();
        reader.catch_up_async(&mut rows).await?;
        // Fails if recovery could not find the log's end.
        self.log.read_when_room(reader.position(), READ).await?;
        let mut view = lock(&self.view);
        if !(reader.position()..=self.log.latest()).contains(&view.position) {
            *view = View { rows, position: reader.position() };
        }
        Ok(())
    }

    /// Applies everything that is durable now.
    pub async fn catch_up(&self) -> Result<()> {
        let end = self.log.latest();
        loop {
            let from = lock(&self.view).position;
            let read = match self.log.read_when_room(from, READ).await {
                Err(ReadError::OutOfRange { .. }) => return self.reload().await,
                read => read?,
            };
            let position = {
                let mut view = lock(&self.view);
                for batch in read.batches {
                    for record in batch.records().map_while(|record| record.ok()) {
                        match (record.key, record.value) {
                            _ if record.offset != view.position => continue,
                            (Some(key), Some(_)) => view.rows.put(key, &record),
                            (Some(key), None) => view.rows.remove(key),
                            (None, _) => {}
                        }
                        view.position = record.offset.plus(1);
                    }
                }
                view.position
            };
            // Compaction has left a gap, which may have held a tombstone.
            if position < read.next {
                return self.reload().await;
            }
            if position >= end || read.next == from {
                return Ok(());
            }
        }
    }
}

/// A small durable map over partition 0 of a compacted topic. All rows are kept in memory, and clones share them.
/// Reads see every acknowledged write. A cancelled write happens whole or not at all.
#[derive(Clone, Debug)]
pub struct Table(Arc<Materialized<RawRows>>);

impl Node {
    /// Opens a topic as a table, creating it if it is missing. An existing topic must be compacted and must not expire.
    pub fn table(&self, topic: &Topic, actor: &str) -> Result<Table> {
        let node = self.change(topic)?;
        let policy = match self.store.policies().list()?.cleanup(topic) {
            _ if node.partitions(topic)?.is_empty() => NewPolicy::Own(compacted().into()),
            Cleanup::Compact => NewPolicy::Inherited,
            cleanup => {
                return Err(Reason::NotATable
                    .because(format!("topic {topic} has cleanup = {cleanup}, but a table needs compact")));
            }
        };
        let log = node.ensure(topic, 1, &policy, actor)?.pop().ok_or_else(|| super::topics::no_such_topic(topic))?;
        drop(node);
        Ok(Table(Arc::new(strandline::pending::block_on(Materialized::load(log))?)))
    }
}

impl Table {
    /// The value of a key.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.0.catch_up().await.map(|()| lock(&self.0.view).rows.get(key).cloned())
    }

    /// A copy of all rows.
    pub async fn rows(&self) -> Result<BTreeMap<Vec<u8>, Vec<u8>>> {
        self.0.catch_up().await.map(|()| lock(&self.0.view).rows.clone())
    }

    /// Durably sets a key, or deletes it with `None`.
    pub async fn set(&self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        self.0.log.append_when_room(self.batch(key, value)?).await?;
        Ok(())
    }

    /// Like [`Table::set`], but only if the key's value is `expected`. Returns whether it was.
    pub async fn compare_and_set(&self, key: &[u8], expected: Option<&[u8]>, value: Option<&[u8]>) -> Result<bool> {
        loop {
            self.0.catch_up().await?;
            let position = {
                let view = lock(&self.0.view);
                if view.rows.get(key).map(Vec::as_slice) != expected {
                    return Ok(false);
                }
                view.position
            };
            match self.0.log.append_at(position, self.batch(key, value)?).await {
                // Another write came first. Under a high watermark it may never become readable.
                Err(AppendError::OutOfSync { .. }) if self.0.log.high_watermark().is_none() => {
                    self.0.log.flush().await?
                }
                result => return Ok(result.map(|_| true)?),
            };
        }
    }

    fn batch(&self, key: &[u8], value: Option<&[u8]>) -> Result<Batch> {
        batch_of(&self.0.log, &[(key.to_vec(), value.map(<[u8]>::to_vec))])
    }
}
