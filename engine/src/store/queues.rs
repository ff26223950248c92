//! What queues need from a log: its readable size, and the expiry of consumed records.

use super::log::{Log, ReadOptions};
use super::operations::PendingOperation;
use crate::error::ReadError;
use crate::format::segment::DATA_START;
use crate::id::{Epoch, Offset};
use crate::shard::protocol::{LogInfo, Operation};
use std::sync::atomic::Ordering;

impl Log {
    /// The store's count of created and deleted logs, once this one was created or recovered.
    #[must_use]
    pub fn changes_when_added(&self) -> u64 {
        self.shared.lineage.origin().map_or(0, |origin| origin.log_changes)
    }

    /// The bytes of `info` without its trimmed batches.
    pub async fn readable_bytes(&self, info: &LogInfo) -> Result<u64, ReadError> {
        self.bytes_from(info, info.bounds.start).await
    }

    /// The bytes of `info` from the batch that has the readable offset `start`.
    pub async fn bytes_from(&self, info: &LogInfo, start: Offset) -> Result<u64, ReadError> {
        let mut bytes = 0;
        for segment in info.segments.iter().filter(|segment| segment.end > start) {
            let mut trimmed = 0;
            if segment.base < start {
                let read = self.read_when_room(start, ReadOptions { bytes: 1, past_durable: true }).await?;
                let first = read.batches.first().filter(|batch| batch.first() < segment.end);
                trimmed = first.map_or(segment.byte_size, |batch| batch.position().since(DATA_START));
            }
            bytes += segment.byte_size.saturating_sub(trimmed);
        }
        Ok(bytes)
    }

    /// Trims up to `start` or a pin, unless the log was truncated since `epoch`. Returns the log's start.
    pub fn expire_records(&self, start: Offset, epoch: Epoch) -> PendingOperation<Offset> {
        self.request(|reply| Operation::ExpireRecords { start, epoch, reply })
    }

    /// Whether it was at half of its backlog limit when an append last measured it.
    pub fn has_long_backlog(&self) -> bool {
        self.shared.access.has_long_backlog.load(Ordering::SeqCst)
    }

    /// Whether the log was deleted.
    pub fn is_deleted(&self) -> bool {
        self.shared.access.is_deleted.load(Ordering::Acquire)
    }

    /// Closes the handles of a log that was deleted while its drive is offline.
    pub fn mark_deleted(&self) {
        self.shared.mark_deleted();
    }
}
