//! Writes to several logs, tables and offsets at once.

use crate::{Batch, Log, Result, Strandline, Table};
use futures_util::future::BoxFuture;
use std::ops::Range;
use strandline::pending::block_on;
use strandline_sweeper::node::{self, AtomicChanges, Receipt};

/// A table's key, with a value or `None` if it is absent.
type Row = (node::Table, (Vec<u8>, Option<Vec<u8>>));

/// Changes and conditions for [`Strandline::write`] or [`Consumer::commit_with`](crate::Consumer::commit_with).
///
/// ```
/// # use strandline_embed::{AtomicWrite, Record, Strandline};
/// # let directory = tempfile::tempdir()?;
/// # let store = Strandline::builder(directory.path().join("data")).open()?;
/// let (orders, invoices) = (store.log("orders", 0)?, store.log("invoices", 0)?);
/// let billed = store.table("billed")?;
/// orders.append("order 7")?;
/// let mut consumer = orders.consumer("billing")?;
/// while let Some(order) = consumer.try_recv()? {
///     let name = order.value().unwrap_or_default();
///     let mut invoice = invoices.batch();
///     invoice.push(&Record::new(name))?;
///     let mut write = AtomicWrite::default();
///     write.expect_row(&billed, name, None).put(&billed, name, "yes").append(&invoices, invoice);
///     consumer.commit_with(write)?;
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
    expected_commits: Vec<(String, strandline::Log, Option<u64>)>,
    expected_epochs: Vec<(strandline::Log, u64)>,
    receipts: Option<(node::Table, Vec<Receipt>)>,
}

impl AtomicWrite {
    /// Appends a batch. Those for the same log keep their order, and nothing comes between them.
    pub fn append(&mut self, log: &Log, batch: Batch) -> &mut Self {
        self.appends.push((log.inner.clone(), batch));
        self
    }

    /// Sets a key. All changes to one table must fit a batch together.
    pub fn put(&mut self, table: &Table, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut Self {
        self.rows.push((table.inner.clone(), (key.as_ref().to_vec(), Some(value.as_ref().to_vec()))));
        self
    }

    /// Sets one key to `prefix`, followed by the first offset of each append since the previous receipt, as 8 big-endian
    /// bytes. The receipts of a write are rows of one table.
    #[doc(hidden)]
    pub fn put_receipt(&mut self, table: &Table, key: &[u8], prefix: &[u8]) -> &mut Self {
        let (own, receipts) = self.receipts.get_or_insert_with(|| (table.inner.clone(), Vec::new()));
        assert!(own.log().is_same(table.inner.log()), "the receipts of a write are rows of one table");
        let appends = receipts.last().map_or(0, |last| last.appends.end)..self.appends.len();
        receipts.push(Receipt { key: key.to_vec(), prefix: prefix.to_vec(), appends });
        self
    }

    /// Deletes a key.
    pub fn delete(&mut self, table: &Table, key: impl AsRef<[u8]>) -> &mut Self {
        self.rows.push((table.inner.clone(), (key.as_ref().to_vec(), None)));
        self
    }

    /// Commits a group's next offset, as [`Strandline::commit`] does.
    pub fn commit(&mut self, group: &str, log: &Log, offset: u64) -> &mut Self {
        self.commits.push((group.to_owned(), Log { _store: None, ..log.clone() }, offset));
        self
    }

    /// Requires that a key has this value before the write. `None` means absent. Changes not yet replicated count too.
    pub fn expect_row(&mut self, table: &Table, key: impl AsRef<[u8]>, value: Option<&[u8]>) -> &mut Self {
        self.expected_rows.push((table.inner.clone(), (key.as_ref().to_vec(), value.map(<[u8]>::to_vec))));
        self
    }

    /// Requires that a log's next offset is `end` before the write. Records that await their replicas count.
    pub fn expect_end(&mut self, log: &Log, end: u64) -> &mut Self {
        self.expected_ends.push((log.inner.clone(), end));
        self
    }

    /// Requires that a group's [committed](Strandline::committed) offset is this before the write. Of two consumers that
    /// have read the same records, only one can then write its output.
    pub fn expect_committed(&mut self, group: &str, log: &Log, offset: Option<u64>) -> &mut Self {
        self.expected_commits.push((group.to_owned(), log.inner.clone(), offset));
        self
    }

    /// Requires that this node leads a table that the write changes in this epoch, so that no other leader has come between.
    #[doc(hidden)]
    pub fn expect_epoch(&mut self, table: &Table, epoch: u64) -> &mut Self {
        self.expected_epochs.push((table.inner.log().clone(), epoch));
        self
    }

    /// The logs that it changes or has conditions on, with repetitions.
    fn logs(&self) -> impl Iterator<Item = &strandline::Log> {
        let appended = self.appends.iter().map(|(log, _)| log);
        let tables = self.rows.iter().chain(&self.expected_rows).map(|(table, _)| table.log());
        let committed = self.commits.iter().map(|(_, log, _)| &log.inner);
        let expected_ends = self.expected_ends.iter().map(|(log, _)| log);
        let expected_commits = self.expected_commits.iter().map(|(_, log, _)| log);
        appended.chain(tables).chain(committed).chain(expected_ends).chain(expected_commits)
    }

    pub(crate) fn into_changes(self) -> Result<AtomicChanges> {
        let mut changes = AtomicChanges {
            rows: self.rows,
            expected_ends: self.expected_ends,
            expected_rows: self.expected_rows,
            expected_commits: self.expected_commits,
            expected_epochs: self.expected_epochs,
            receipts: self.receipts,
            ..AtomicChanges::default()
        };
        for (log, batch) in self.appends {
            changes.appends.push((log, batch.build()?));
        }
        for (group, log, offset) in self.commits {
            let offset = log.position(offset)?;
            changes.commits.push((group, log.inner, offset));
        }
        Ok(changes)
    }
}

impl Strandline {
    /// Durably makes all changes or none, also across a crash, and returns the offsets of the appends. Partitions with
    /// a [role](Log::role) must be leaders, and the call waits for their replicas.
    ///
    /// A reader can see one log's part a moment before another's. After
    /// [`Error::Unconfirmed`](crate::Error::Unconfirmed), a close or a cancellation, the write may still take effect,
    /// and an empty write waits until it has been tried. After any other error it never does.
    ///
    /// ```
    /// # use strandline_embed::{AtomicWrite, ErrorKind, Record, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// let seen = store.table("seen")?;
    /// let mut batch = log.batch();
    /// batch.push(&Record::new("placed"))?;
    /// let mut write = AtomicWrite::default();
    /// write.expect_row(&seen, "request-7", None).put(&seen, "request-7", "yes").append(&log, batch);
    /// assert_eq!(store.write(write.clone())?[0], 0..1);
    /// assert_eq!(store.write(write).unwrap_err().kind(), ErrorKind::Conflict);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`Conflict`](crate::ErrorKind::Conflict) if a condition does not hold, and
    /// [`Unconfirmed`](crate::ErrorKind::Unconfirmed) if a drive fails or the replicas do not confirm it in time. Its
    /// parts can be refused as in [`Log::append_batch`], [`Table::put`] and [`Strandline::commit`].
    #[inline]
    pub fn write(&self, write: AtomicWrite) -> Result<Vec<Range<u64>>> {
        block_on(self.write_async(write))
    }

    /// The non-blocking form of [`Strandline::write`]. Concurrent calls share their disk writes.
    pub async fn write_async(&self, write: AtomicWrite) -> Result<Vec<Range<u64>>> {
        let replica = write.logs().find(|log| log.check_leader().is_err()).cloned();
        let result = self.write_on_leader(write).await;
        match replica {
            Some(log) => result.map_err(|error| self.redirect(&log, error)),
            None => result,
        }
    }

    async fn write_on_leader(&self, write: AtomicWrite) -> Result<Vec<Range<u64>>> {
        let changes = write.into_changes()?;
        let (result, confirmation) = self.call(|node| async move { Ok(node.write(changes).await?) }).await?;
        confirmation.wait().await?;
        Ok(result?)
    }

    /// Starts a write that cannot be cancelled, and that a close waits for. The future ends once this node has tried it.
    pub(crate) fn write_in_background(&self, write: AtomicWrite) -> Result<BoxFuture<'static, ()>> {
        let changes = write.into_changes()?;
        let services = self.services()?;
        Ok(Box::pin(self.node()?.unblock(move || _ = block_on(services.node.write(changes)))))
    }
}
