//! Finds the records that have no timestamp. Under Kafka's retention rules they count from their store time.

use super::{Log, ReadOptions};
use crate::batch::StoredBatch;
use crate::error::ReadError;
use crate::id::Offset;
use std::ops::Range;

const READ_BYTES: usize = 1 << 20;

impl Log {
    /// The store time of the last record without a timestamp in a segment with these offsets. Each batch is read only
    /// once while the store is open, even if the future is dropped.
    pub async fn last_unstamped_ms(&self, offsets: Range<Offset>) -> Result<Option<u64>, ReadError> {
        let mut search = self.shared.unstamped.resume(offsets.start, self.shared.cuts());
        while let from = search.next.max(self.earliest())
            && from < offsets.end
        {
            let read = self.read_when_room(from, ReadOptions { bytes: READ_BYTES, past_durable: true }).await?;
            if read.next <= from {
                // The rest is not written yet, and may be anything.
                return Ok(Some(u64::MAX));
            }
            let own = read.batches.iter().filter(|batch| batch.first() < offsets.end);
            let found_ms = own.filter(|batch| has_unstamped(batch)).map(StoredBatch::store_time_ms).max();
            search.found_ms = search.found_ms.max(found_ms);
            search.next = read.next.min(offsets.end);
            self.shared.unstamped.save(offsets.start, search, self.earliest());
        }
        Ok(search.found_ms)
    }
}

/// Kafka writes -1 for no timestamp. Of a batch in an application's own layout, only the largest timestamp is known.
fn has_unstamped(batch: &StoredBatch) -> bool {
    let is_missing = |timestamp_ms: Option<i64>| timestamp_ms < Some(1);
    is_missing(batch.header().client_time_max_ms)
        || (!batch.is_foreign()
            && batch.records().any(|record| is_missing(record.ok().and_then(|record| record.timestamp_ms))))
}
