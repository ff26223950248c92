//! Appends records one at a time.

use crate::{Follow, Records, Result, Strandline};
use strandline::{AppendError, Appending, Batch, BatchError, Overloaded, Record};

/// One partition of a topic. Cheap to clone. Concurrent appends share their disk writes.
#[derive(Clone, Debug)]
pub struct Log {
    pub(crate) inner: strandline::Log,
    pub(crate) _store: Option<Strandline>,
}

impl From<strandline::Log> for Log {
    fn from(inner: strandline::Log) -> Log {
        Log { inner, _store: None }
    }
}

impl Log {
    /// Durably appends a value, and returns its offset.
    pub fn append(&self, value: impl AsRef<[u8]>) -> Result<u64> {
        self.append_record(&Record { value: Some(value.as_ref()), ..Record::default() })
    }

    /// The non-blocking form of [`Log::append`].
    pub async fn append_async(&self, value: impl AsRef<[u8]>) -> Result<u64> {
        self.append_record_async(&Record { value: Some(value.as_ref()), ..Record::default() }).await
    }

    /// Like [`Log::append`], with a key, timestamp or headers. A record without a value is a tombstone.
    pub fn append_record(&self, record: &Record<'_>) -> Result<u64> {
        Ok(self.inner.append_blocking(self.batch(record)?)?.first.0)
    }

    /// The non-blocking form of [`Log::append_record`].
    pub async fn append_record_async(&self, record: &Record<'_>) -> Result<u64> {
        Ok(self.inner.append_when_room(self.batch(record)?).await?.first.0)
    }

    /// Starts an append, for pipelining. Fails with [`AppendError::Overloaded`] if too many are in flight.
    #[inline]
    pub fn submit(&self, record: &Record<'_>) -> Result<Appending> {
        self.inner
            .append(self.batch(record)?)
            .map_err(|Overloaded { outstanding, limit, .. }| AppendError::Overloaded { outstanding, limit }.into())
    }

    /// The records from exactly `from` to the log's current end. The iterator blocks on reads.
    pub fn records(&self, from: u64) -> Records {
        Records(self.records_async(from))
    }

    /// The non-blocking form of [`Log::records`].
    pub fn records_async(&self, from: u64) -> Follow {
        Follow::new(self, from, Some(self.offsets().end))
    }

    /// A stream of the records from exactly `from` on, which waits for new ones.
    pub fn follow(&self, from: u64) -> Follow {
        Follow::new(self, from, None)
    }

    /// The readable offsets.
    #[must_use]
    pub fn offsets(&self) -> std::ops::Range<u64> {
        self.inner.earliest().0..self.inner.high_watermark().unwrap_or(self.inner.latest()).0
    }

    /// The engine's log, for batches, trimming and replication.
    #[must_use]
    pub fn engine(&self) -> &strandline::Log {
        &self.inner
    }

    #[inline]
    fn batch(&self, record: &Record<'_>) -> std::result::Result<Batch, BatchError> {
        let mut batch = self.inner.batch();
        batch.push(record)?;
        batch.build()
    }
}
