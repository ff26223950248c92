//! A log's administrative operations, which replicas, operators and retention use.

use super::log::Log;
use crate::error::OperationError;
use crate::id::{Offset, Seq};
use crate::pending::block_on;
use crate::pending::{Answer, Pending, pair};
use crate::shard::protocol::{Class, Command, LogInfo, Operation, OperationResult, Sealed, Truncated, Verified};

/// A pending administrative operation.
pub type PendingOperation<T> = Pending<OperationResult<T>>;

impl Log {
    /// Durably fences the log, rejecting queued and future appends. [`Log::follow`] may still repair it up to `until`
    /// (by default its end). Returns that repair limit.
    pub fn fence(&self, until: Option<Offset>) -> PendingOperation<Offset> {
        self.request(|reply| Operation::Fence { until, reply })
    }

    /// Durably removes the fence.
    pub fn unfence(&self) -> PendingOperation<()> {
        self.request(|reply| Operation::Unfence { reply })
    }

    /// Flushes and seals the active segment; the next append starts a new one. If already sealed, reports that seal.
    pub fn seal(&self) -> PendingOperation<Sealed> {
        self.request(|reply| Operation::Seal { at: None, reply })
    }

    /// Truncates the log at `end`, fences it there and seals it. Reports how much was dropped.
    ///
    /// After an error, the log may be truncated but not fenced, and then accepts appends. Repeating the call drops
    /// those that reach past `end`.
    pub fn seal_at(&self, end: Offset) -> PendingOperation<Sealed> {
        self.request(|reply| Operation::Seal { at: Some(end), reply })
    }

    /// Permanently drops all records at or after `end`. The new end and a higher epoch are made durable first. A batch
    /// containing `end` is dropped whole, so the log may end earlier. Appends are rejected during truncation.
    pub fn truncate_to(&self, end: Offset) -> PendingOperation<Truncated> {
        self.request(|reply| Operation::Truncate { end, reply })
    }

    /// Durably advances the log's start offset to `start` and returns the new start. Earlier records become unreadable.
    /// Segments entirely below it are deleted in the background unless pinned.
    ///
    /// ```
    /// # use strandline::{Config, RangeNumber, Record, Store, Topic};
    /// # let directory = tempfile::tempdir()?;
    /// # let config = Config { segment_bytes: 4 << 20, ..Config::new(directory.path().join("store")) };
    /// # let store = Store::open(config)?;
    /// # let log = store.log(&Topic::new("events")?, RangeNumber::default())?;
    /// # for value in ["one", "two", "three"] {
    /// #     let mut batch = log.batch();
    /// #     batch.push(&Record { value: Some(value.as_bytes()), ..Record::default() })?;
    /// #     log.append(batch.build()?)?.wait()?;
    /// # }
    /// use strandline::{Offset, ReadError};
    ///
    /// assert_eq!(log.trim(Offset(2)).wait()?, Offset(2));
    /// let gone = log.read(Offset(0), 1).wait();
    /// assert!(matches!(gone, Err(ReadError::OutOfRange { .. })));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn trim(&self, start: Offset) -> PendingOperation<Offset> {
        self.request(|reply| Operation::Trim { start, reply })
    }

    /// Durably deletes segment `seq`, if it exists. It must be the oldest.
    pub fn delete_segment(&self, seq: Seq) -> PendingOperation<()> {
        self.request(|reply| Operation::DeleteSegment { seq, end: None, reply })
    }

    /// Like [`Log::delete_segment`], but keeps the segment if compaction has since extended it beyond `end`.
    ///
    /// A pinned segment is refused with [`OperationError::Host`], unless it and the later closed segments exceed
    /// `pin_bytes_max`. It then expires and the pin moves past it.
    pub fn expire_segment(&self, seq: Seq, end: Offset) -> PendingOperation<()> {
        self.request(|reply| Operation::DeleteSegment { seq, end: Some(end), reply })
    }

    /// Trims the log unless it is pinned, and then rewrites its oldest segment without the trimmed batches.
    pub fn shorten(&self, start: Offset) -> PendingOperation<Offset> {
        self.request(|reply| Operation::Shorten { start, reply })
    }

    /// Makes all earlier appends durable, unless the log has failed, and returns the durable end.
    ///
    /// # Errors
    /// [`OperationError`].
    pub async fn flush(&self) -> Result<Offset, OperationError> {
        // Every operation waits for earlier appends to be durable, and this one has no other effect.
        self.segment_bytes().await.map(|_| self.latest())
    }

    /// Flushes, then returns the state of the log and its segments.
    pub fn stats(&self) -> PendingOperation<LogInfo> {
        self.request(|reply| Operation::Stats { reply })
    }

    /// The size at which this log's current segment rolls. Its file may be smaller, since it grows with the data.
    pub fn segment_bytes(&self) -> PendingOperation<u64> {
        self.request(|reply| Operation::SegmentBytes { reply })
    }

    /// Verifies the log's local segments, or any one segment, and reports corruption. Appends wait until it finishes.
    pub fn verify(&self, seq: Option<Seq>) -> PendingOperation<Verified> {
        self.request(|reply| Operation::Verify { seq, reply })
    }

    /// Rebuilds and rewrites a sealed segment's index from its data.
    pub fn rebuild_index(&self, seq: Seq) -> PendingOperation<()> {
        self.request(|reply| Operation::RebuildIndex { seq, reply })
    }

    /// Protects records at or after `from` from retention and compaction until the pin is dropped.
    ///
    /// Retention keeps up to `pin_bytes_max` logical bytes of otherwise expired segments per log; beyond that the
    /// oldest expire. [`Log::trim`] and [`Log::delete_segment`] still make pinned records unreadable, but their files
    /// are kept, up to the same limit.
    ///
    /// ```
    /// # use strandline::{Config, RangeNumber, Record, Store, Topic};
    /// # let directory = tempfile::tempdir()?;
    /// # let config = Config { segment_bytes: 4 << 20, ..Config::new(directory.path().join("store")) };
    /// # let store = Store::open(config)?;
    /// # let log = store.log(&Topic::new("events")?, RangeNumber::default())?;
    /// # for value in ["one", "two", "three"] {
    /// #     let mut batch = log.batch();
    /// #     batch.push(&Record { value: Some(value.as_bytes()), ..Record::default() })?;
    /// #     log.append(batch.build()?)?.wait()?;
    /// # }
    /// use strandline::Offset;
    ///
    /// let pin = log.pin(Offset(1))?;
    /// // Hold this while copying the records elsewhere.
    /// drop(pin);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`OperationError::PinTooLarge`] above `pin_bytes_max`, [`OperationError::OutOfRange`], or an error from [`Log::stats`].
    pub fn pin(&self, from: Offset) -> Result<Pin, OperationError> {
        block_on(self.pin_async(from))
    }

    /// The non-blocking form of [`Log::pin`].
    ///
    /// # Errors
    /// As [`Log::pin`].
    pub async fn pin_async(&self, from: Offset) -> Result<Pin, OperationError> {
        // Register first: an expiry that misses the pin finishes before `stats`, which then shows the new start.
        let pin = Pin { number: self.shared.pins.hold(from), log: self.clone() };
        let info = self.stats().await?;
        let held = info.segments.iter().filter(|segment| segment.end > from);
        let (bytes, limit) = (held.map(|segment| segment.file_bytes).sum::<u64>(), self.pin_bytes_max);
        if bytes > limit {
            return Err(OperationError::PinTooLarge { offset: from, bytes, limit });
        }
        let bounds = info.bounds;
        if from < bounds.start || from > bounds.end {
            let (log, requested) = (self.id().clone(), from);
            return Err(OperationError::OutOfRange { log, requested, start: bounds.start, end: bounds.end });
        }
        Ok(pin)
    }

    pub(super) fn request<T>(
        &self,
        operation: impl FnOnce(Answer<OperationResult<T>>) -> Operation,
    ) -> PendingOperation<T> {
        let (reply, pending) = pair();
        self.submit_operation(operation(reply));
        pending
    }

    /// Queues an operation, or completes it with an error if the queue is full or closed.
    pub(super) fn submit_operation(&self, operation: Operation) {
        match self.queue.try_admit(operation.class()) {
            Ok(admitted) => self.queue.push(Command::Operation { log: self.number, operation, admitted }),
            Err(refused) => operation.refuse(refused),
        }
    }
}

/// A guard from [`Log::pin`] that protects records from deletion until dropped.
#[derive(Debug)]
#[must_use = "the pin is released when dropped"]
pub struct Pin {
    number: u64,
    log: Log,
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.log.shared.pins.release(self.number);
        // The pinned segments may be deleted now. If the queue is full or closed, the next trim does that.
        if let Ok(admitted) = self.log.queue.admit(Class::Maintenance) {
            self.log.queue.push(Command::Unpinned { log: self.log.number, admitted });
        }
    }
}

impl super::Store {
    /// The configured limit for [`Log::pin`], in bytes.
    #[must_use]
    pub fn pin_bytes_max(&self) -> u64 {
        self.config().pin_bytes_max
    }
}
