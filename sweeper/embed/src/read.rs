//! Reads a bounded number of records, and measures what is left to read.

use crate::cursors::Read;
use crate::entry::{Entries, Entry};
use crate::error::Result;
use crate::log::Log;
use crate::records::READ_BYTES;

use strandline::pending::block_on;
use strandline::{Offset, OperationError, ReadError};

impl Log {
    /// Up to `count` records from exactly `from`, with up to `bytes` of keys and values. The first is returned even if
    /// it is larger. The result is empty at the log's end. Unlike [`Log::records`], this reads little more from the
    /// disk than it returns.
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// for value in ["a", "b", "c"] {
    ///     log.append(value)?;
    /// }
    /// let records = log.read(0, 2, 64 << 10)?;
    /// assert_eq!(records.len(), 2);
    /// assert_eq!(records[1].value(), Some(&b"b"[..]));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`OutOfRange`](crate::ErrorKind::OutOfRange) if `from` is before the log's start or past its end, and
    /// [`Corrupt`](crate::ErrorKind::Corrupt) if the first batch is corrupt.
    /// [`Unavailable`](crate::ErrorKind::Unavailable) if the drive or the bucket is away, or a leader's replicas take
    /// too long. [`NotLeader`](crate::ErrorKind::NotLeader) on a replica, unless the handle is [local](Log::local).
    #[inline]
    pub fn read(&self, from: u64, count: usize, bytes: usize) -> Result<Vec<Entry>> {
        block_on(self.read_async(from, count, bytes))
    }

    /// The non-blocking form of [`Log::read`].
    pub async fn read_async(&self, from: u64, count: usize, bytes: usize) -> Result<Vec<Entry>> {
        let cuts = self.inner.cuts();
        let entries = self.read_entries(from, count, bytes).await?;
        if let Some(last) = entries.last() {
            self.cursors.note_read(&self.inner, from, Read { cuts, end: last.offset() + 1 });
        }
        Ok(entries)
    }

    async fn read_entries(&self, from: u64, count: usize, bytes: usize) -> Result<Vec<Entry>> {
        // Records that are readable never change, so only a read that reaches the end can be outdated.
        let may_reach_end = from.saturating_add(count as u64) > self.offsets().end;
        if may_reach_end || self.inner.check_leader().is_err() {
            self.await_current().await?;
        }
        if self.inner.is_deleted() {
            return Err(ReadError::Deleted { log: self.inner.id().clone() }.into());
        }
        // The end of a log whose drive is offline may be outdated.
        if !self.inner.is_available() {
            return Err(ReadError::ShardGone.into());
        }
        let offsets = from..self.offsets().end;
        let mut follower = self.inner.follower(Offset(from));
        let mut entries = Vec::new();
        let mut used = 0;
        // The first read shows the size of a record.
        let mut record_bytes = 32;
        while entries.len() < count {
            let position = follower.position();
            let wanted = (count - entries.len()).saturating_mul(record_bytes).min(bytes.saturating_sub(used));
            let read = match follower.next_available(wanted.min(READ_BYTES)).await {
                // The next call reports it.
                Err(ReadError::Corrupt { .. }) if !entries.is_empty() => break,
                read => read?,
            };
            for batch in read.batches {
                record_bytes = batch.payload().len().div_ceil(batch.record_count().max(1) as usize);
                for entry in Entries::decode(batch, &offsets)? {
                    used += entry.key().unwrap_or_default().len() + entry.value().unwrap_or_default().len();
                    if entries.len() == count || (used > bytes && !entries.is_empty()) {
                        return Ok(entries);
                    }
                    entries.push(entry);
                }
            }
            if read.next == position || read.next.0 >= offsets.end || (used >= bytes && !entries.is_empty()) {
                break;
            }
        }
        Ok(entries)
    }

    /// The stored size of the batches from the log's start to its durable end, with their headers. Trimmed ones do not
    /// count.
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// log.append("job")?;
    /// assert!(log.readable_bytes()? > 0);
    /// log.trim(1)?;
    /// assert_eq!(log.readable_bytes()?, 0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// It reads one batch of a partly trimmed segment, which can fail as in [`Log::read`].
    #[inline]
    pub fn readable_bytes(&self) -> Result<u64> {
        block_on(self.readable_bytes_async())
    }

    /// The non-blocking form of [`Log::readable_bytes`].
    pub async fn readable_bytes_async(&self) -> Result<u64> {
        self.await_current().await?;
        loop {
            let info = self.inner.unless_offline(self.inner.stats()).await.unwrap_or(Err(OperationError::ShardGone))?;
            match self.inner.readable_bytes(&info).await {
                Err(ReadError::OutOfRange { .. }) if self.inner.earliest() != info.bounds.start => {}
                bytes => return Ok(bytes?),
            }
        }
    }
}
