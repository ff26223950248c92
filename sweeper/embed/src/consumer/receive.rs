//! Delivers records, taking the partitions in turn.

use super::resume::{CHECK_INTERVAL, is_temporary};
use super::{Buffer, Consumer, ConsumerRecord, Output};
use crate::{Entries, Result};
use futures_util::FutureExt;
use futures_util::future::{Either, select, try_join_all};
use std::pin::pin;
use std::time::{Duration, Instant};
use strandline::pending::{block_on, block_until};

impl Consumer {
    /// Waits for the next record. It also waits while a partition's drive is offline or another node leads it, and
    /// delivers from the other partitions meanwhile.
    ///
    /// # Errors
    ///
    /// - [`Expired`](crate::ErrorKind::Expired) once for records that were deleted before the group read them.
    ///   [`Error::Expired`](crate::Error::Expired) has their offsets, and says whether the group has missed tombstones and
    ///   must reload. The next call continues after them, and so does a new consumer unless this one has earlier records
    ///   to commit.
    /// - [`Corrupt`](crate::ErrorKind::Corrupt) at corrupt data, until that is repaired.
    /// - [`OutOfRange`](crate::ErrorKind::OutOfRange) if the group has committed an offset past the log's end.
    /// - [`Closed`](crate::ErrorKind::Closed) and [`Deleted`](crate::ErrorKind::Deleted), which are final.
    #[inline]
    pub fn recv(&mut self) -> Result<ConsumerRecord> {
        let received = block_on(self.recv_async());
        self.after_skipping(received)
    }

    /// The non-blocking form of [`Consumer::recv`]. Cancel-safe.
    ///
    /// The commit past a gap starts when this returns the error. Dropping the consumer or closing the store waits for that
    /// commit. If the process ends first, the next consumer reports the gap again.
    pub async fn recv_async(&mut self) -> Result<ConsumerRecord> {
        loop {
            if let Some(record) = self.next_available().await? {
                return Ok(record);
            }
            self.until_ready().await?;
        }
    }

    /// Like [`Consumer::recv`], but returns `None` if no record arrives within `timeout`.
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Option<ConsumerRecord>> {
        let deadline = Instant::now().checked_add(timeout);
        loop {
            let received = block_on(self.next_available());
            if let Some(record) = self.after_skipping(received)? {
                return Ok(Some(record));
            }
            if block_until(self.until_ready(), deadline).transpose()?.is_none() {
                self.note_returned();
                return Ok(None);
            }
        }
    }

    /// Like [`Consumer::recv`], but returns `None` once the partitions that this node leads are read to their ends.
    ///
    /// # Errors
    ///
    /// Those of [`Consumer::recv`]. If there is no record and an end is unknown, it fails with
    /// [`Unavailable`](crate::ErrorKind::Unavailable): a drive is offline, or a leader's replicas take too long. If this
    /// node leads none of the partitions, it fails with [`NotLeader`](crate::ErrorKind::NotLeader).
    #[inline]
    pub fn try_recv(&mut self) -> Result<Option<ConsumerRecord>> {
        let received = block_on(self.try_recv_async());
        self.after_skipping(received)
    }

    /// The non-blocking form of [`Consumer::try_recv`]. Cancel-safe.
    pub async fn try_recv_async(&mut self) -> Result<Option<ConsumerRecord>> {
        self.read_error = None;
        loop {
            if let Some(record) = self.next_available().await? {
                return Ok(Some(record));
            }
            if let Some(error) = self.read_error.take() {
                return Err(error);
            }
            if !self.resume_any().await? {
                self.confirm_ends().await?;
                self.note_returned();
                return Ok(None);
            }
        }
    }

    /// A leader that was replaced without knowing it has read to ends that are outdated.
    async fn confirm_ends(&mut self) -> Result<()> {
        let led = self
            .partitions
            .iter()
            .filter(|(partition, position)| !self.paused.contains(partition) && position.log.role().is_some());
        let logs = Vec::from_iter(led.map(|(_, position)| position.log.clone()));
        try_join_all(logs.iter().map(|log| log.await_current())).await.map(drop)
    }

    /// The caller now knows that the consumer has rewound.
    fn note_returned(&mut self) {
        if self.output.is_unwritten || self.output.is_rewound {
            self.output = Output::default();
        }
    }

    async fn until_ready(&mut self) -> Result<()> {
        let ready = pin!(self.reader.ready_async());
        if self.only.is_some() && self.paused.is_empty() {
            self.ready.extend(ready.await);
            return Ok(());
        }
        let check = pin!(self.store.node()?.sleep(CHECK_INTERVAL));
        if let Either::Left((partitions, _)) = select(ready, check).await {
            self.ready.extend(partitions);
        }
        Ok(())
    }

    /// The next record of the partitions that can be read now.
    async fn next_available(&mut self) -> Result<Option<ConsumerRecord>> {
        if self.output.is_unwritten {
            self.rewind();
            self.output = Output { is_unwritten: true, is_outdated: true, is_rewound: true };
        }
        self.settle().await?;
        // A partition whose read fails stays ready, so each gets one more turn at most.
        let mut has_refilled = false;
        loop {
            if let Some(record) = self.take_buffered() {
                self.note_returned();
                return Ok(Some(record));
            }
            if Instant::now() >= self.check_at {
                has_refilled = false;
                self.resume_all().await?;
            }
            if self.ready.is_empty() && !has_refilled {
                has_refilled = true;
                self.ready.extend(self.reader.ready_async().now_or_never().unwrap_or_default());
            }
            let Some(partition) = self.ready.pop_front() else { return Ok(None) };
            has_refilled &= !self.read(partition).await?;
        }
    }

    fn take_buffered(&mut self) -> Option<ConsumerRecord> {
        let buffer = self.buffer.as_mut()?;
        let partition = buffer.partition;
        let position = self.partitions.get_mut(&partition).expect("partitions are never removed");
        if !position.is_current() {
            self.pause(partition);
            return None;
        }
        self.advanced.insert(partition);
        while let Some(batch) = buffer.batches.front_mut() {
            if let Some(entry) = batch.next() {
                position.next = entry.offset() + 1;
                return Some(ConsumerRecord { entry, log: position.log.clone() });
            }
            buffer.batches.pop_front();
        }
        position.next = position.next.max(buffer.end);
        self.buffer = None;
        None
    }

    /// Fills the buffer from a partition. Returns whether that or the partition's position has changed anything.
    async fn read(&mut self, partition: u32) -> Result<bool> {
        if self.paused.contains(&partition) {
            return Ok(false);
        }
        let from = self.position(partition).next;
        match self.read_batches(partition).await {
            Ok(batches) => {
                let position = self.position(partition);
                if position.is_current() && position.has_missed_tombstones() {
                    return Err(self.report_gap(partition, from));
                }
                let end = self.reader.position(&partition).unwrap_or(from);
                self.buffer = Some(Buffer { partition, batches: batches.into(), end });
                Ok(end != from)
            }
            Err(error) if error.is_out_of_range() => self.recover(partition, error).await.map(|()| true),
            Err(error) if is_temporary(&error) => {
                self.pause(partition);
                self.check_at = Instant::now() + CHECK_INTERVAL;
                self.read_error = Some(error);
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    async fn read_batches(&mut self, partition: u32) -> Result<Vec<Entries>> {
        self.load_clean_end(partition).await?;
        self.reader.read_async(&partition).await
    }
}
