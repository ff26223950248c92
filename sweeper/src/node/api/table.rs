//! Tables in memory over compacted logs. Rows change only by reading the log, so a cancelled write loses nothing.

use super::Node;
use super::table_rows::{Rows, SharedRow};
use crate::node::error::{Reason, Result};
use crate::node::materialized::Materialized;
use crate::node::rows::{batch_of, compacted};
use crate::node::topic::{NewPolicy, NewTopic, no_such_topic};
use antidote::Mutex;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use strandline::pending::{Pending, pair};
use strandline::{
    AppendError, Batch, Cleanup, Log, Offset, OperationError, ReadOptions, Receipt, Stamp, StoredRecord, Topic,
};

/// A table that is only written to reads its log after this many writes.
const UNAPPLIED_MAX: usize = 4_096;

/// The rows of a table, and the writes that are not yet applied to them.
#[derive(Debug, Default)]
pub(super) struct TableRows {
    values: BTreeSet<SharedRow>,
    /// In the order of the log.
    unapplied: VecDeque<Write>,
}

#[derive(Debug)]
struct Write {
    number: u64,
    key: Vec<u8>,
    /// Its end offset, once it is stored.
    end: Option<Offset>,
    /// The log's count of rejected appends when this write was submitted.
    refusals: u64,
    stamp: Stamp,
}

impl TableRows {
    fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.values.get(key).map(SharedRow::value)
    }

    fn note_applied(&mut self, key: &[u8]) {
        self.unapplied.pop_front_if(|write| write.key == key);
    }

    /// Without an `end`, the write has failed.
    fn note_result(&mut self, number: u64, end: Option<Offset>) {
        match self.unapplied.binary_search_by_key(&number, |write| write.number) {
            Ok(index) if end.is_some() => self.unapplied[index].end = end,
            Ok(index) => drop(self.unapplied.remove(index)),
            Err(_) => {}
        }
    }
}

impl strandline::Rows for TableRows {
    fn put(&mut self, key: &[u8], record: &StoredRecord<'_>) {
        self.note_applied(key);
        self.values.replace(SharedRow::new(key, record.value.unwrap_or_default()));
    }

    fn remove(&mut self, key: &[u8]) {
        self.note_applied(key);
        self.values.remove(key);
    }
}

/// The open tables. All handles of one share its rows.
#[derive(Debug, Default)]
pub(super) struct Tables(Mutex<HashMap<Topic, Weak<Materialized<TableRows>>>>);

/// A small durable map over partition 0 of a compacted topic. All rows are kept in memory, and clones share them.
/// Reads see every acknowledged write. A cancelled write happens whole or not at all.
#[derive(Clone, Debug)]
pub struct Table(Arc<Materialized<TableRows>>);

impl Node {
    /// Opens a topic as a table, creating it if it is missing. An existing topic must be compacted and must not expire.
    pub fn table(&self, topic: &Topic, actor: &str) -> Result<Table> {
        let mut session = self.controller.change(topic)?;
        let policy = match self.policies()?.cleanup(topic) {
            _ if session.partitions(topic)?.is_empty() => NewPolicy::Own(compacted().into()),
            Cleanup::Compact => NewPolicy::Inherited,
            cleanup => {
                return Err(Reason::NotATable
                    .because(format!("topic {topic} has cleanup = {cleanup}, but a table needs compact")));
            }
        };
        let log = self
            .ensure(&mut session, NewTopic::new(topic, 1, &policy, actor))?
            .pop()
            .ok_or_else(|| no_such_topic(topic))?;
        let table = self.table_of(log);
        drop(session);
        strandline::pending::block_on(table.0.catch_up())?;
        Ok(table)
    }

    /// Reads nothing yet.
    pub(super) fn table_of(&self, log: Log) -> Table {
        let mut tables = self.common.tables.0.lock();
        if tables.len() == tables.capacity() {
            tables.retain(|_, table| table.strong_count() > 0);
        }
        let topic = log.id().topic.clone();
        let open = tables.get(&topic).and_then(Weak::upgrade).filter(|table| table.log.is_same(&log));
        let table = open.unwrap_or_else(|| Materialized::new(log));
        tables.insert(topic, Arc::downgrade(&table));
        Table(table)
    }

    /// Whether a [`Table`] of this topic is in use.
    pub(super) fn has_table(&self, topic: &Topic) -> bool {
        self.common.tables.0.lock().get(topic).and_then(Weak::upgrade).is_some_and(|table| table.log.is_open())
    }
}

/// Gets a key and its new value.
type Visit<'a> = dyn FnMut(&[u8], Option<&[u8]>) + Send + 'a;

/// What became of an attempt to write.
enum Attempt {
    Submitted(Pending<std::result::Result<Receipt, AppendError>>),
    Overloaded,
    Mismatch,
    /// Its key is being written.
    Contended,
}

impl Table {
    /// The value of a key.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.0.catch_up().await.map(|()| self.0.view.read().rows.get(key).map(<[u8]>::to_vec))
    }

    /// The log that holds its rows.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.0.log
    }

    /// The values of some keys as of the log's durable end, which may be past its high watermark.
    pub(super) async fn latest<'a>(
        &self,
        keys: impl Iterator<Item = &'a [u8]>,
    ) -> Result<HashMap<&'a [u8], Option<Vec<u8>>>> {
        self.0.catch_up().await?;
        let (mut values, position) = {
            let view = self.0.view.read();
            (HashMap::from_iter(keys.map(|key| (key, view.rows.get(key).map(<[u8]>::to_vec)))), view.position)
        };
        self.visit_from(position, &mut |key, new| {
            if let Some(value) = values.get_mut(key) {
                *value = new.map(<[u8]>::to_vec);
            }
        })
        .await?;
        Ok(values)
    }

    /// Every value that a key with this prefix can have after a failover: its readable one, and those past the high
    /// watermark. Does not wait for replicas.
    pub async fn possible_rows(&self, prefix: &[u8]) -> Result<Vec<(Vec<u8>, Vec<u8>)>> {
        self.0.catch_up().await?;
        let (mut rows, position) = {
            let view = self.0.view.read();
            let from = view.rows.values.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
            let rows = from.take_while(|row| row.key().starts_with(prefix));
            (Vec::from_iter(rows.map(SharedRow::to_pair)), view.position)
        };
        self.visit_from(position, &mut |key, value| {
            rows.extend(value.filter(|_| key.starts_with(prefix)).map(|value| (key.to_vec(), value.to_vec())));
        })
        .await?;
        Ok(rows)
    }

    /// Shows the changes from an offset to the log's durable end.
    async fn visit_from(&self, mut next: Offset, visit: &mut Visit<'_>) -> Result<()> {
        while next < self.0.log.latest() {
            let read = self.0.log.read_when_room(next, ReadOptions { bytes: 1 << 20, past_durable: true }).await?;
            let records = read.batches.iter().flat_map(|batch| batch.records().map_while(std::result::Result::ok));
            for record in records.filter(|record| record.offset >= next) {
                record.key.inspect(|key| visit(key, record.value));
            }
            next = read.next.max(next.plus(1));
        }
        Ok(())
    }

    /// All rows.
    pub async fn rows(&self) -> Result<Rows> {
        self.0.catch_up().await?;
        Ok(Rows(self.0.view.read().rows.values.iter().cloned().collect()))
    }

    /// The rows whose keys are within the bounds.
    pub async fn range(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Result<Rows> {
        self.0.catch_up().await?;
        // A set panics on bounds that are in the wrong order.
        if let Bound::Included(first) | Bound::Excluded(first) = start
            && !RangeBounds::<[u8]>::contains(&(Bound::Unbounded, end), first)
        {
            return Ok(Rows::default());
        }
        Ok(Rows(self.0.view.read().rows.values.range::<[u8], _>((start, end)).cloned().collect()))
    }

    /// Durably sets a key, or deletes it with `None`.
    pub async fn set(&self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        self.write(key, None, value).await.map(drop)
    }

    /// Like [`Table::set`], but only if the key's value is `expected`. Returns whether it was.
    pub async fn compare_and_set(&self, key: &[u8], expected: Option<&[u8]>, value: Option<&[u8]>) -> Result<bool> {
        self.write(key, Some(expected), value).await
    }

    async fn write(&self, key: &[u8], expected: Option<Option<&[u8]>>, value: Option<&[u8]>) -> Result<bool> {
        let log = &self.0.log;
        let mut released = None;
        loop {
            if expected.is_some() || self.0.view.read().rows.unapplied.len() >= UNAPPLIED_MAX {
                self.0.catch_up().await?;
            }
            let batch = batch_of(log, &[(key.to_vec(), value.map(<[u8]>::to_vec))])?;
            let result = match self.attempt(key, expected, batch) {
                Attempt::Submitted(appending) => log.outcome(appending).await,
                Attempt::Mismatch => return Ok(false),
                Attempt::Contended => Err(AppendError::OutOfSync {
                    log: log.id().clone(),
                    expected: log.latest(),
                    end: log.bounds().written_end,
                }),
                // Subscribe to released capacity, and try once more before waiting, or a release could be missed.
                Attempt::Overloaded => {
                    match released.take() {
                        Some(released) => released.await,
                        None => released = Some(log.capacity_released()),
                    }
                    continue;
                }
            };
            match result {
                // Another write came first. Under a high watermark it may never become readable.
                Err(AppendError::OutOfSync { .. } | AppendError::Overtaking { .. })
                    if log.high_watermark().is_none() =>
                {
                    _ = log.unless_offline(log.flush()).await.unwrap_or(Err(OperationError::ShardGone))?
                }
                result => return Ok(result.map(|_| true)?),
            }
        }
    }

    /// A conditional write may follow the table's own pending writes of other keys. Any other new record fails it.
    fn attempt(&self, key: &[u8], expected: Option<Option<&[u8]>>, batch: Batch) -> Attempt {
        static NUMBERS: AtomicU64 = AtomicU64::new(0);
        let mut view = self.0.view.write();
        let position = view.position;
        let log = &self.0.log;
        let (refusals, stamp) = (log.refusals(), log.stamp());
        if expected.is_some() {
            // Drop the writes that were read without being matched, or were truncated away.
            let is_gone =
                |write: &Write| write.end.is_some_and(|end| end <= position || log.is_cut_below(end, &write.stamp));
            view.rows.unapplied.retain(|write| !is_gone(write));
        }
        while view.rows.unapplied.pop_front_if(|write| write.end.is_some_and(|end| end <= position)).is_some() {}
        let unapplied = &view.rows.unapplied;
        let submitted = match expected {
            Some(expected) if view.rows.get(key) != expected => return Attempt::Mismatch,
            Some(_) if unapplied.iter().any(|write| write.key == key) => return Attempt::Contended,
            Some(_) => {
                // If one of them is rejected, another record may have taken its place.
                let oldest =
                    unapplied.iter().find(|write| write.end.is_none()).map_or(refusals, |write| write.refusals);
                log.submit_at(position.plus(unapplied.len() as u64), oldest, batch)
            }
            None => log.append(batch),
        };
        let Ok(appending) = submitted else { return Attempt::Overloaded };
        let number = NUMBERS.fetch_add(1, Ordering::Relaxed);
        view.rows.unapplied.push_back(Write { number, key: key.to_vec(), end: None, refusals, stamp });
        drop(view);
        let (reply, pending) = pair();
        let table = Arc::downgrade(&self.0);
        // This runs even if the caller is cancelled.
        appending.on_ready(move |result| {
            if let Some(table) = table.upgrade() {
                table.view.write().rows.note_result(number, result.as_ref().ok().map(|receipt: &Receipt| receipt.end));
            }
            reply.give(result);
        });
        Attempt::Submitted(pending)
    }
}
