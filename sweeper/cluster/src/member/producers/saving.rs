//! Opens and closes partitions, and moves the receipts of their tagged batches into the table.
//!
//! Each step can fail or be cancelled at any point. Memory changes only once the replicas have the rows, except where it
//! has to assume the worse outcome.

use super::group::{Group, Open, Phase, Term};
use crate::member::receipts::{Producer, Receipt, WriteId};
use futures_util::future::try_join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline::{Offset, ReadError, ReadOptions};
use strandline_embed::{AtomicWrite, Error, Log};
use tokio::sync::OwnedMutexGuard;

/// Starts the key of an open partition's row. That row's value is shorter than any receipt.
const OPEN_PREFIX: &[u8] = b"open:";
/// A partition without tagged batches for this long is closed, so that its other records need not be read.
const IDLE_TIME: Duration = Duration::from_secs(5);
/// A batch with rows of this size fits the smallest segment.
const BATCH_BYTES: usize = 8 << 10;
const READ: ReadOptions = ReadOptions { bytes: 1 << 20, past_durable: false };

/// The right to change the rows of open partitions.
pub(super) type Turn = OwnedMutexGuard<()>;

/// A key with its new value, or with `None` to delete it.
type Row = (Vec<u8>, Option<Vec<u8>>);

pub(super) fn row_key(log: &Log) -> Vec<u8> {
    [OPEN_PREFIX, &log.partition().to_be_bytes(), log.engine().id().topic.as_bytes()].concat()
}

/// Adds the receipts from an offset on, as far as the replicas have their batches. Returns the offset after those.
async fn scan(log: &Log, from: u64, receipts: &mut BTreeMap<Producer, Receipt>) -> Result<u64, Error> {
    let offsets = log.offsets();
    let mut next = from.max(offsets.start);
    while next < offsets.end {
        // The headers are enough, and a leader may lack the topic's key.
        let read = log.engine().unless_offline(log.engine().read_stored(Offset(next), READ)).await;
        let read = read.unwrap_or(Err(ReadError::ShardGone))?;
        for batch in &read.batches {
            if let Some(id) = WriteId::from_tag(batch.host_bytes())
                && receipts.get(&id.producer()).is_none_or(|known| known.sequence < id.sequence)
            {
                let offsets = vec![batch.first().0];
                receipts.insert(
                    id.producer(),
                    Receipt { sequence: id.sequence, written_ms: batch.store_time_ms(), offsets },
                );
            }
        }
        // The high watermark can lie inside a batch.
        if read.next.0 <= next {
            break;
        }
        next = read.next.0;
    }
    Ok(next)
}

impl Group {
    pub(super) async fn turn(&self) -> Turn {
        self.saving.clone().lock_owned().await
    }

    /// Does what is due in the background.
    pub(super) async fn catch_up(&self, turn: &Turn) -> Result<(), Error> {
        self.recover(turn).await?;
        let term = self.state.lock().term;
        self.find_idle(term).await?;
        self.save(turn, term).await
    }

    /// Lets a partition take tagged batches.
    pub(super) async fn open(&self, _: &Turn, term: Term, log: &Log) -> Result<(), Error> {
        let key = row_key(log);
        let from = {
            let mut state = self.state_in(term)?;
            if !state.open.get(&key).is_some_and(|open| open.log.engine().is_same(log.engine())) {
                let from = log.engine().high_watermark().unwrap_or(log.engine().latest()).0;
                self.keep_from(log, Some(from))?;
                state.open.insert(key.clone(), Open::new(log.replicated(), from));
            }
            if state.open[&key].has_row {
                return Ok(());
            }
            state.open[&key].from
        };
        self.write(term, &[(key.clone(), Some(from.to_be_bytes().to_vec()))]).await?;
        self.state_in(term)?.open.get_mut(&key).expect("only the holder of the turn closes it").has_row = true;
        Ok(())
    }

    /// Saves the receipts that earlier leaders have left, and closes all partitions.
    pub(super) async fn recover(&self, turn: &Turn) -> Result<(), Error> {
        let (term, logs) = {
            let state = self.state.lock();
            let Phase::Recovering(logs) = &state.phase else { return Ok(()) };
            (state.term, logs.clone())
        };
        // A replica's table could still grow.
        self.table.engine().check_leader()?;
        // A full replica may confirm nothing until records are deleted, so this does not wait for the replicas.
        let rows = self.open_rows().await?;
        for log in &logs {
            let _state = self.state_in(term)?;
            self.keep_from(log, rows.get(&row_key(log)).copied())?;
        }
        if self.table.engine().latest() > Offset(0) {
            // The table then shows all rows that it has inherited.
            self.flush(&self.table).await?;
        }
        let mut rows = self.open_rows().await?;
        for log in logs {
            let from = rows.remove(&row_key(&log));
            if let Some(from) = from {
                let end = if log.engine().is_deleted() { from } else { self.flush(&log).await? };
                self.state_in(term)?.open.insert(row_key(&log), Open { idle_end: Some(end), ..Open::new(log, from) });
            } else {
                let _state = self.state_in(term)?;
                self.keep_from(&log, None)?;
            }
        }
        // The other rows are those of deleted topics.
        self.write(term, &Vec::from_iter(rows.into_keys().map(|key| (key, None)))).await?;
        self.save(turn, term).await?;
        self.state_in(term)?.phase = Phase::Leading;
        Ok(())
    }

    /// Waits until the replicas have all that was submitted to a partition, and returns its end.
    pub(super) async fn flush(&self, log: &Log) -> Result<u64, Error> {
        // Unlike a flush, this resumes a log that has failed for lack of space.
        _ = log.engine().check_room().await;
        log.flush_async().await
    }

    /// The lowest offset that each open partition's row can have.
    async fn open_rows(&self) -> Result<BTreeMap<Vec<u8>, u64>, Error> {
        let mut rows = BTreeMap::<Vec<u8>, u64>::new();
        for (key, value) in self.rows.of_node().possible_rows(OPEN_PREFIX).await? {
            if let Ok(from) = value.try_into().map(u64::from_be_bytes) {
                rows.entry(key).and_modify(|lowest| *lowest = from.min(*lowest)).or_insert(from);
            }
        }
        Ok(rows)
    }

    /// Finds out where the tagged batches of the partitions end that have gone idle.
    async fn find_idle(&self, term: Term) -> Result<(), Error> {
        let mut idle = Vec::new();
        for (key, open) in &self.state_in(term)?.open {
            let is_unused = open.used_at.is_none_or(|at| at.elapsed() >= IDLE_TIME);
            if is_unused && Arc::strong_count(&open.users) == 1 && open.idle_end.is_none() {
                idle.push((key.clone(), open.log.local(), open.used_at));
            }
        }
        for (key, log, used_at) in idle {
            // A cancelled append may still be in flight. A log that has failed stays open, since it may yet show one.
            let Ok(end) = log.flush_async().await else { continue };
            if let Some(open) = self.state_in(term)?.open.get_mut(&key).filter(|open| open.used_at == used_at) {
                open.idle_end = Some(end);
            }
        }
        Ok(())
    }

    /// Saves the receipts of all batches that the replicas have confirmed, and closes the idle partitions.
    pub(super) async fn save(&self, _: &Turn, term: Term) -> Result<(), Error> {
        // In this order, the scans reach each of these writes.
        let (confirmed, partitions) = {
            let mut state = self.state_in(term)?;
            state.unsaved_bytes = 0;
            let confirmed = state.unsaved.iter().filter(|(_, write)| write.doubt.is_none());
            let confirmed = Vec::from_iter(confirmed.map(|(producer, write)| (*producer, write.sequence)));
            (confirmed, Vec::from_iter(state.open.iter().map(|(key, open)| (key.clone(), open.log.clone(), open.from))))
        };
        let mut receipts = BTreeMap::new();
        // Each partition's new offset, or `None` if it is closed.
        let mut moves = Vec::new();
        let mut scanned = Vec::new();
        for (key, log, from) in partitions {
            let is_deleted = log.engine().is_deleted();
            let next = if is_deleted { from } else { scan(&log, from, &mut receipts).await? };
            let mut state = self.state_in(term)?;
            let open = state.open.get_mut(&key).expect("only the holder of the turn closes it");
            scanned.push((key.clone(), Some(next)));
            if is_deleted || open.idle_end.is_some_and(|end| end <= next) {
                open.has_row = false;
                moves.push((key, None));
            } else if next > from {
                moves.push((key, Some(next)));
            }
        }
        let mut rows = self.later_receipts(receipts).await?;
        // A full disk or too few copies may refuse the rows, and only receipts are a reason to keep records.
        if rows.is_empty() {
            self.note_saved(term, scanned, Vec::new())?;
        }
        rows.extend(moves.iter().map(|(key, from)| (key.clone(), from.map(|from| from.to_be_bytes().to_vec()))));
        self.write_after_receipts(term, &rows, moves.len()).await?;
        self.note_saved(term, moves, confirmed)
    }

    /// A producer's later write may have gone to a partition that was saved first.
    async fn later_receipts(&self, receipts: BTreeMap<Producer, Receipt>) -> Result<Vec<Row>, Error> {
        let mut rows = Vec::new();
        for (producer, receipt) in receipts {
            let saved = self.rows.get_async(producer).await?;
            if saved.as_deref().and_then(Receipt::decode).is_none_or(|saved| saved.sequence < receipt.sequence) {
                rows.push((producer.to_vec(), Some(receipt.encode())));
            }
        }
        Ok(rows)
    }

    fn note_saved(
        &self,
        term: Term,
        moves: Vec<(Vec<u8>, Option<u64>)>,
        confirmed: Vec<(Producer, u64)>,
    ) -> Result<(), Error> {
        let mut state = self.state_in(term)?;
        for (key, from) in moves {
            let open = state.open.get_mut(&key).expect("only the holder of the turn closes it");
            self.keep_from(&open.log, from)?;
            match from {
                Some(from) => open.from = from,
                None => _ = state.open.remove(&key),
            }
        }
        for (producer, sequence) in confirmed {
            if state.unsaved.get(&producer).is_some_and(|write| write.sequence == sequence && write.doubt.is_none()) {
                state.unsaved.remove(&producer);
            }
        }
        Ok(())
    }

    /// The last rows are `moves`. They are stored only if all receipts are, so they share one batch with them or wait.
    async fn write_after_receipts(&self, term: Term, rows: &[Row], moves: usize) -> Result<(), Error> {
        let together = rows.iter().map(size).sum::<usize>() < BATCH_BYTES;
        let (first, then) = rows.split_at(if together { rows.len() } else { rows.len() - moves });
        self.write(term, first).await?;
        self.write(term, then).await
    }

    /// Returns once the replicas have the rows. Rows of less than `BATCH_BYTES` in all are one batch. These are atomic
    /// writes so that a snapshot pauses them.
    async fn write(&self, term: Term, mut rows: &[Row]) -> Result<(), Error> {
        let mut writes = Vec::new();
        while !rows.is_empty() {
            let mut write = AtomicWrite::default();
            write.expect_epoch(&self.rows, self.epoch_of(term)?);
            let mut bytes = 0;
            while bytes < BATCH_BYTES
                && let Some(row @ (key, value)) = rows.split_off_first()
            {
                match value {
                    Some(value) => write.put(&self.rows, key, value),
                    None => write.delete(&self.rows, key),
                };
                bytes += size(row);
            }
            writes.push(self.store.write_async(write));
        }
        try_join_all(writes).await.map(drop)
    }
}

fn size((key, value): &Row) -> usize {
    key.len() + value.as_ref().map_or(0, Vec::len)
}
