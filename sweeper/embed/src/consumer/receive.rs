//! Delivers records, taking the partitions in turn.

use super::resume::{CHECK_INTERVAL, Patience, is_temporary};
use super::{Buffer, Consumer, ConsumerRecord, Output};
use crate::{Error, Result};
use futures_util::FutureExt;
use futures_util::future::{Either, select};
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
    ///   [`Error::Expired`] has their offsets. The next call continues after them, and so does a new consumer unless
    ///   this one has earlier records to commit.
    /// - [`Corrupt`](crate::ErrorKind::Corrupt) at corrupt data, until that is repaired.
    /// - [`OutOfRange`](crate::ErrorKind::OutOfRange) if the group has committed an offset past the log's end.
    /// - [`Closed`](crate::ErrorKind::Closed) and [`Deleted`](crate::ErrorKind::Deleted), which are final.
    #[inline]
    pub fn recv(&mut self) -> Result<ConsumerRecord> {
        block_on(self.recv_async())
    }

    /// The non-blocking form of [`Consumer::recv`]. Cancel-safe.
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
            if let Some(record) = block_on(self.next_available())? {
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
    /// [`Unavailable`](crate::ErrorKind::Unavailable): a drive is offline, or a new leader's replicas take too long. If this
    /// node leads none of the partitions, it fails with [`NotLeader`](crate::ErrorKind::NotLeader).
    #[inline]
    pub fn try_recv(&mut self) -> Result<Option<ConsumerRecord>> {
        block_on(self.try_recv_async())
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
                self.note_returned();
                return Ok(None);
            }
        }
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
            if let Some(error) = self.expired.take() {
                return Err(error);
            }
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
        match self.reader.read_async(&partition).await {
            Ok(batches) => {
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

    /// Moves a position back into its log.
    async fn recover(&mut self, partition: u32, error: Error) -> Result<()> {
        let was_current = self.position(partition).is_current();
        let from = self.position(partition).next;
        // Another consumer or an operator may have committed past the missing records.
        self.pause(partition);
        match self.resume(partition, Patience::Skip).await {
            Err(error) if is_temporary(&error) => return Ok(()),
            resumed => resumed?,
        }
        let position = self.position(partition);
        let log = position.log.clone();
        let offsets = position.next..log.offsets().start;
        if offsets.is_empty() {
            let is_stuck = was_current && position.next == from;
            return if is_stuck { Err(error) } else { Ok(()) };
        }
        let had_uncommitted = position.has_uncommitted();
        position.next = offsets.end;
        self.reader.insert(partition, &log, offsets.end);
        self.advanced.insert(partition);
        self.expired =
            Some(Error::Expired { group: self.group.clone(), topic: self.topic.clone(), partition, offsets });
        if !had_uncommitted {
            // Otherwise a program that exits on the error would never get past it. The next commit repeats a failed one.
            _ = self.commit_partitions(vec![partition], None).await;
        }
        Ok(())
    }
}
