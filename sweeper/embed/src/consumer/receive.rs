//! Delivers records, taking the partitions in turn.

use super::resume::{CHECK_INTERVAL, is_temporary};
use super::state::{Output, State};
use super::{Buffer, Consumer, ConsumerRecord};
use crate::{Entries, Result};
use futures_util::FutureExt;
use futures_util::future::{Either, select, try_join_all};
use std::future::{pending, poll_fn};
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
    /// - [`Corrupt`](crate::ErrorKind::Corrupt) at corrupt data, until that is repaired or the group commits past it.
    /// - [`OutOfRange`](crate::ErrorKind::OutOfRange) if the group has committed an offset past the log's end.
    /// - [`Closed`](crate::ErrorKind::Closed), [`Deleted`](crate::ErrorKind::Deleted) and
    ///   [`Fenced`](crate::ErrorKind::Fenced), which are final.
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

    /// Like [`Consumer::recv`], but also returns the following records of that partition which it has read already, up to
    /// `count_max` in all. It returns at least one.
    #[inline]
    pub fn recv_many(&mut self, count_max: usize) -> Result<Vec<ConsumerRecord>> {
        let received = block_on(self.recv_many_async(count_max));
        self.after_skipping(received)
    }

    /// The non-blocking form of [`Consumer::recv_many`]. Cancel-safe.
    pub async fn recv_many_async(&mut self, count_max: usize) -> Result<Vec<ConsumerRecord>> {
        let mut records = vec![self.recv_async().await?];
        records.extend(std::iter::from_fn(|| self.take_buffered()).take(count_max.saturating_sub(1)));
        Ok(records)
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
                self.output.note_returned();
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
                self.output.note_returned();
                return Ok(None);
            }
        }
    }

    /// A leader that was replaced without knowing it has read to ends that are outdated.
    async fn confirm_ends(&mut self) -> Result<()> {
        let led = self.partitions.values().filter(|position| position.state.is_read() && position.log.role().is_some());
        let logs = Vec::from_iter(led.map(|position| position.log.clone()));
        try_join_all(logs.iter().map(|log| log.await_current())).await.map(drop)
    }

    /// Sets a timer only if something has to be tried again.
    async fn until_ready(&mut self) -> Result<()> {
        let needs_check = self.has_any(State::Paused) || self.needs_listing()?;
        let has_replicas = self.has_any(State::Replica);
        let Consumer { store, claim, reader, .. } = self;
        let check = pin!(async {
            if needs_check {
                let sleeping = store.node()?.sleep(CHECK_INTERVAL);
                sleeping.await;
                Ok(())
            } else if has_replicas {
                // No read would notice a close.
                store
                    .call(|node| async move {
                        let _open = node;
                        pending().await
                    })
                    .await
            } else {
                pending().await
            }
        });
        let news = poll_fn(|context| claim.poll_news(context));
        match select(pin!(reader.ready_async()), select(news, check)).await {
            Either::Left((partitions, _)) => self.ready.extend(partitions),
            Either::Right((Either::Left(_), _)) => {}
            Either::Right((Either::Right((checked, _)), _)) => checked?,
        }
        Ok(())
    }

    /// The next record of the partitions that can be read now.
    async fn next_available(&mut self) -> Result<Option<ConsumerRecord>> {
        if self.output.is_unwritten() {
            self.rewind();
            self.output = Output::Void;
        }
        self.follow_news()?;
        self.settle().await?;
        // A partition whose read fails stays ready, so each gets one more turn at most.
        let mut has_refilled = false;
        loop {
            if let Some(record) = self.take_buffered() {
                self.output.note_returned();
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
        if !position.is_current() || position.next < position.log.inner.earliest().0 {
            self.pause(partition);
            return None;
        }
        let entry = loop {
            let Some(batch) = buffer.batches.front_mut() else { break None };
            if let Some(entry) = batch.next() {
                break Some(entry);
            }
            buffer.batches.pop_front();
        };
        position.next = entry.as_ref().map_or(position.next.max(buffer.end), |entry| entry.offset() + 1);
        let record = entry.map(|entry| ConsumerRecord { entry, log: position.log.clone() });
        if position.state != State::Advanced && position.has_uncommitted() {
            self.set_state(partition, State::Advanced);
        }
        self.buffer.take_if(|_| record.is_none());
        record
    }

    /// Fills the buffer from a partition. Returns whether that or the partition's position has changed anything.
    async fn read(&mut self, partition: u32) -> Result<bool> {
        if !self.state(partition).is_read() {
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
        let batches = self.reader.read_up_to(&partition, self.read_size.next(Instant::now())).await?;
        self.read_size.note_read(Instant::now());
        Ok(batches)
    }
}
