//! The latest value of each key of a log, in memory. It follows appends, truncations and compaction.

use super::error;
use crate::internal::OFFSETS_TOPIC;
use antidote::{Mutex, RwLock};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, WeakShared};
use std::sync::Arc;
use strandline::{Log, Offset, ReadBatches, ReadError, ReadOptions, Rows, Stamp};

const READ: ReadOptions = ReadOptions { bytes: 1 << 20, past_durable: false };

#[derive(Debug, Default)]
pub(super) struct View<R> {
    pub rows: R,
    /// The next offset to apply.
    pub position: Offset,
    /// The log's history when the rows were read. `None` before they are loaded.
    stamp: Option<Stamp>,
    start: Offset,
    /// The highest readable end that has been seen.
    end: Offset,
}

type Step = WeakShared<BoxFuture<'static, Result<(), ReadError>>>;

#[derive(Debug)]
pub(super) struct Materialized<R> {
    pub log: Log,
    pub view: RwLock<View<R>>,
    /// The read that is running. Any of its waiters drives it, so a suspended one blocks no other.
    step: Mutex<Option<Step>>,
}

impl<R: Rows + Default + Send + Sync + 'static> Materialized<R> {
    /// Reads nothing yet.
    pub(crate) fn new(log: Log) -> Arc<Materialized<R>> {
        Arc::new(Materialized { log, view: RwLock::new(View::default()), step: Mutex::default() })
    }

    pub(crate) async fn load(log: Log) -> error::Result<Arc<Materialized<R>>> {
        let table = Materialized::new(log);
        table.catch_up().await.map(|()| table)
    }

    fn readable_end(&self) -> Offset {
        self.log.high_watermark().unwrap_or(self.log.latest())
    }

    fn is_valid(&self, view: &View<R>) -> bool {
        view.start == self.log.earliest()
            && self.log.high_watermark().is_none_or(|end| end >= view.position.min(view.end))
            && view.stamp.is_some_and(|stamp| !self.log.is_cut_below(view.position, &stamp))
    }

    /// Whether everything that is readable now was applied.
    pub(crate) fn is_current(&self) -> bool {
        self.has_reached(self.readable_end())
    }

    fn has_reached(&self, end: Offset) -> bool {
        let view = self.view.read();
        self.log.is_open()
            && self.log.is_end_known()
            && self.is_valid(&view)
            && view.position >= end.min(self.readable_end())
    }

    /// Applies everything that is durable now.
    pub(crate) async fn catch_up(self: &Arc<Self>) -> error::Result<()> {
        if self.log.is_deleted() {
            return Err(ReadError::Deleted { log: self.log.id().clone() }.into());
        }
        let end = self.readable_end();
        while !self.has_reached(end) {
            let before = self.view.read().position;
            let (step, is_own) = {
                let mut running = self.step.lock();
                match running.as_ref().and_then(WeakShared::upgrade) {
                    Some(step) => (step, false),
                    None => {
                        let step = self.clone().advance().boxed().shared();
                        *running = step.downgrade();
                        (step, true)
                    }
                }
            };
            step.await?;
            // The high watermark can lie inside a batch.
            if is_own && self.has_reached(before) && self.view.read().position == before {
                break;
            }
        }
        Ok(())
    }

    /// Applies everything that was submitted so far. Blocks.
    pub(crate) fn apply_submitted(self: &Arc<Self>) -> error::Result<()> {
        strandline::pending::block_on(self.log.flush())?;
        strandline::pending::block_on(self.catch_up())
    }

    async fn advance(self: Arc<Self>) -> Result<(), ReadError> {
        let result = self.read().await;
        *self.step.lock() = None;
        result
    }

    async fn read(&self) -> Result<(), ReadError> {
        let stamp = self.log.stamp();
        let from = Some(self.view.read()).filter(|view| self.is_valid(view)).map(|view| view.position);
        let Some(from) = from else { return self.reload().await };
        match self.log.read_when_room(from, READ).await {
            Ok(read) if self.apply(&read, stamp) => Ok(()),
            Ok(_) | Err(ReadError::OutOfRange { .. }) => self.reload().await,
            Err(error) => Err(error),
        }
    }

    /// Applies the records. Returns false if compaction has left a gap in the offsets, which may have held a tombstone.
    fn apply(&self, read: &ReadBatches, stamp: Stamp) -> bool {
        let mut view = self.view.write();
        view.stamp = Some(stamp);
        view.end = view.end.max(read.batches.last().map_or(Offset(0), |batch| batch.end()));
        for record in read.batches.iter().flat_map(|batch| batch.records().map_while(Result::ok)) {
            match (record.key, record.value) {
                _ if record.offset != view.position => continue,
                (Some(key), Some(_)) => view.rows.put(key, &record),
                (Some(key), None) => view.rows.remove(key),
                (None, _) => {}
            }
            view.position = record.offset.plus(1);
        }
        view.position >= read.next
    }

    async fn reload(&self) -> Result<(), ReadError> {
        loop {
            let stamp = self.log.stamp();
            let (start, end) = (self.log.earliest(), self.readable_end());
            let rewrites = self.log.rewrite_count();
            let mut reader = self.log.table();
            let mut rows = R::default();
            // The second read fails if recovery could not find the log's end.
            let read = async {
                reader.catch_up_async(&mut rows).await?;
                self.log.read_when_room(reader.position(), READ).await
            };
            match read.await {
                Err(ReadError::OutOfRange { .. }) if stamp != self.log.stamp() || start != self.log.earliest() => {
                    continue;
                }
                read => read?,
            };
            // Compaction drops a link's tombstone together with its row, which may have been read by then.
            if self.log.id().topic.as_bytes() == OFFSETS_TOPIC.as_bytes() && rewrites != self.log.rewrite_count() {
                continue;
            }
            let end = end.max(self.readable_end());
            *self.view.write() = View { rows, position: reader.position(), stamp: Some(stamp), start, end };
            return Ok(());
        }
    }
}
