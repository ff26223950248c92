//! Writes to several logs, tables and offsets at once.

use crate::replication::Term;
use crate::{Batch, Error, Log, Result, Strandline, Table};
use futures_channel::oneshot;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::{Arc, Weak};
use strandline::pending::block_on;
use strandline::{AppendError, BatchBuilder, Offset, Record};
use strandline_sweeper::atomic::{CheckError, Write, WriteError, WriteResult};
use strandline_sweeper::node::{self, Committed, Drive, Node};

/// A table's key, with a value or `None` if it is absent.
type Row = (node::Table, Vec<u8>, Option<Vec<u8>>);

/// Changes and conditions for [`Strandline::write`].
///
/// ```
/// # use strandline_embed::{AtomicWrite, Record, Strandline};
/// # let directory = tempfile::tempdir()?;
/// # let store = Strandline::builder(directory.path().join("data")).open()?;
/// let (orders, invoices) = (store.log("orders", 0)?, store.log("invoices", 0)?);
/// let billed = store.table("billed")?;
/// orders.append("order 7")?;
/// for order in orders.records(store.committed("billing", &orders)?.unwrap_or(0)) {
///     let order = order?;
///     let name = order.value().unwrap_or_default();
///     let mut invoice = invoices.batch();
///     invoice.push(&Record { value: Some(name), ..Record::default() })?;
///     let mut write = AtomicWrite::default();
///     write.expect_row(&billed, name, None).put(&billed, name, "yes");
///     write.append(&invoices, invoice).commit("billing", &orders, order.offset() + 1);
///     store.write(write)?;
/// }
/// assert_eq!((invoices.offsets(), store.committed("billing", &orders)?), (0..1, Some(1)));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct AtomicWrite {
    appends: Vec<(strandline::Log, Batch)>,
    rows: Vec<Row>,
    commits: Vec<(String, Log, u64)>,
    expected_ends: Vec<(strandline::Log, u64)>,
    expected_rows: Vec<Row>,
}

impl AtomicWrite {
    /// Appends a batch. Those for the same log keep their order, and nothing comes between them.
    pub fn append(&mut self, log: &Log, batch: Batch) -> &mut Self {
        self.appends.push((log.inner.clone(), batch));
        self
    }

    /// Sets a key. All changes to one table must fit a batch together.
    pub fn put(&mut self, table: &Table, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut Self {
        self.rows.push((table.inner.clone(), key.as_ref().to_vec(), Some(value.as_ref().to_vec())));
        self
    }

    /// Deletes a key.
    pub fn delete(&mut self, table: &Table, key: impl AsRef<[u8]>) -> &mut Self {
        self.rows.push((table.inner.clone(), key.as_ref().to_vec(), None));
        self
    }

    /// Commits a group's next offset, as [`Strandline::commit`] does.
    pub fn commit(&mut self, group: &str, log: &Log, offset: u64) -> &mut Self {
        self.commits.push((group.to_owned(), Log { _store: None, ..log.clone() }, offset));
        self
    }

    /// Requires that a key has this value before the write. `None` means absent. Changes not yet replicated count too.
    pub fn expect_row(&mut self, table: &Table, key: impl AsRef<[u8]>, value: Option<&[u8]>) -> &mut Self {
        self.expected_rows.push((table.inner.clone(), key.as_ref().to_vec(), value.map(<[u8]>::to_vec)));
        self
    }

    /// Requires that a log's next offset is `end` before the write. Records that await their replicas count.
    pub fn expect_end(&mut self, log: &Log, end: u64) -> &mut Self {
        self.expected_ends.push((log.inner.clone(), end));
        self
    }

    /// The logs that it writes, reads or commits in.
    fn logs(&self) -> impl Iterator<Item = &strandline::Log> {
        let tables = self.rows.iter().chain(&self.expected_rows).map(|(table, ..)| table.log());
        let appended = self.appends.iter().map(|(log, _)| log).chain(self.expected_ends.iter().map(|(log, _)| log));
        appended.chain(tables).chain(self.commits.iter().map(|(_, log, _)| &log.inner))
    }
}

impl Strandline {
    /// Durably makes all changes or none, also across a crash, and returns the offsets of the appends. If a condition does
    /// not hold, the error [`is_conflict`](Error::is_conflict). Partitions with a [role](Log::role) must be leaders, and the
    /// call waits for their replicas.
    ///
    /// A reader can see one log's part a moment before another's. After [`Error::Unconfirmed`], a close or a cancellation,
    /// the write may still take effect, and an empty write waits until it has been tried. After any other error it never does.
    #[inline]
    pub fn write(&self, write: AtomicWrite) -> Result<Vec<Range<u64>>> {
        block_on(self.write_async(write))
    }

    /// The non-blocking form of [`Strandline::write`]. Concurrent calls share their disk writes.
    pub async fn write_async(&self, write: AtomicWrite) -> Result<Vec<Range<u64>>> {
        let terms = write.logs().filter_map(|log| self.term_of(log).transpose()).collect::<Result<Vec<Arc<Term>>>>()?;
        let appends = write.appends.len();
        let result = self.submit(write).await?.map_err(Error::from_write);
        // After a conflict, the next read has to show its cause.
        if result.as_ref().map_or_else(Error::is_conflict, |_| true) {
            self.await_replicas(&terms).await?;
        }
        result.map(|mut offsets| {
            offsets.truncate(appends);
            offsets
        })
    }

    /// Runs a write, and starts over if a correction of the consumer offsets begins while it is queued.
    async fn submit(&self, mut write: AtomicWrite) -> Result<WriteResult> {
        loop {
            let retry = (!write.commits.is_empty()).then(|| write.clone());
            let (sender, receiver) = oneshot::channel();
            let waiting = Arc::new(());
            let caller = Arc::downgrade(&waiting);
            self.call(
                |node| async move { Ok(node.write_atomically(plan(&node, write, sender, caller).await?).await?) },
            )
            .await?;
            match receiver.await.map_err(|_| Error::Closed)? {
                // Planning waits for the correction.
                Err(WriteError::Check(error)) if error.is::<CorrectionPending>() => {
                    write = retry.expect("only a commit waits for a correction");
                }
                result => return Ok(result),
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the consumer offsets are being corrected")]
struct CorrectionPending;

impl Error {
    fn from_write(error: WriteError) -> Error {
        match error {
            WriteError::Refused(AppendError::OutOfSync { log, expected, end }) => {
                Error::Conflict(format!("log {log} ends at {end}, not at {expected}"))
            }
            WriteError::Refused(error) => error.into(),
            WriteError::Check(error) => *error.downcast().expect("the check's own error"),
            WriteError::InDoubt(error) => Error::Unconfirmed(format!("an atomic write was interrupted ({error})")),
        }
    }
}

/// The distinct logs of a write, and a map from handle ID to index in that list.
#[derive(Default)]
struct Logs(Vec<strandline::Log>, HashMap<usize, usize>);

impl Logs {
    fn index(&mut self, log: &strandline::Log) -> usize {
        *self.1.entry(log.handle_id()).or_insert_with(|| {
            self.0.push(log.clone());
            self.0.len() - 1
        })
    }
}

/// Builds and encrypts the batches, on the caller's thread.
async fn plan(
    node: &Node,
    write: AtomicWrite,
    sender: oneshot::Sender<WriteResult>,
    caller: Weak<()>,
) -> Result<Write> {
    let AtomicWrite { appends, rows, commits, expected_ends, expected_rows } = write;
    let mut logs = Logs::default();
    let mut parts = Vec::new();
    for (log, batch) in appends {
        parts.push((logs.index(&log), log.prepare_reserved(batch.build()?)?));
    }
    // The rows of one log are one batch, so that they appear together.
    let mut keyed = BTreeMap::<usize, (strandline::Log, BatchBuilder)>::new();
    let mut add_row = |index, log: &strandline::Log, key: &[u8], value: Option<&[u8]>| {
        let (_, batch) = keyed.entry(index).or_insert_with(|| (log.clone(), log.batch()));
        batch.push(&Record { key: Some(key), value, ..Record::default() })
    };
    let mut changed_keys = Vec::new();
    for (table, key, value) in rows {
        let index = logs.index(table.log());
        add_row(index, table.log(), &key, value.as_deref())?;
        changed_keys.push((index, key));
    }
    let mut committed = Vec::new();
    for (group, log, offset) in commits {
        let change = log.position(offset)?;
        let (drive, offsets, (key, value)) = node.prepare_commit(&group, &change).await?;
        add_row(logs.index(&offsets), &offsets, &key, value.as_deref())?;
        committed.push((drive, change));
    }
    for (index, (log, batch)) in keyed {
        parts.push((index, log.prepare_reserved(batch.build()?)?));
    }
    let expected_ends = expected_ends.iter().map(|(log, end)| (logs.index(log), Offset(*end))).collect();
    let read_keys = expected_rows.iter().map(|(table, key, _)| (logs.index(table.log()), key.clone())).collect();
    let replicated_logs =
        Vec::from_iter(committed.iter().map(|(_, (log, _))| log).filter(|log| log.fence_limit().is_some()).cloned());
    let done = move |result| {
        replicated_logs.iter().for_each(strandline::Log::note_commit);
        _ = sender.send(result);
    };
    let check = move || {
        let is_ready = check(&expected_rows, &committed)?;
        if is_ready { Ok(()) } else { Err(CheckError::from(CorrectionPending)) }
    };
    Ok(Write {
        logs: logs.0,
        parts,
        expected_ends,
        read_keys,
        changed_keys,
        check: Box::new(check),
        done: Box::new(done),
        caller,
    })
}

/// Runs while nothing else can change the tables or the offsets. Returns false if the offsets have to be corrected
/// first.
fn check(expected_rows: &[Row], commits: &[(Drive, (strandline::Log, Option<Committed>))]) -> Result<bool> {
    for (table, key, expected) in expected_rows {
        if block_on(table.latest(key))? != *expected {
            let topic = &table.log().id().topic;
            return Err(Error::Conflict(format!("key \"{}\" of table {topic} has another value", key.escape_ascii())));
        }
    }
    for (drive, change @ (log, _)) in commits {
        log.check_leader()?;
        if drive.offsets_log(std::slice::from_ref(change))?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}
