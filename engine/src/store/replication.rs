//! Leader epochs, the high watermark, and reading the updates for a replica.

use super::{Appending, Log, PendingOperation, ReadOptions, ReplicaPosition, ReplicaUpdate};
use crate::batch::Batch;
use crate::error::{Overloaded, ReadError, ReplicationError};
use crate::id::Offset;
use crate::log::{AppendPosition, Level};
use crate::pending::{Pending, pair};
use crate::shard::protocol::{Command, Operation, ReplicaChange, Truncated};
use std::sync::atomic::Ordering;

pub(super) const OFFSETS_OF_ONE_DRIVE: &str =
    "a copy of one drive's consumer offsets lacks those of the other drives (replicate through roles instead)";

impl Log {
    /// Like [`Log::append_with`], as the leader of `epoch`. A new epoch is recorded durably before its first batch.
    ///
    /// # Errors
    /// As [`Log::append`]. Resolves to [`AppendError::Fenced`](crate::AppendError::Fenced) if the log has seen a later
    /// epoch, and to [`AppendError::Replication`](crate::AppendError::Replication) if the epoch cannot be recorded.
    pub fn append_in_epoch(&self, batch: Batch, level: Level, epoch: u64) -> Result<Appending, Overloaded> {
        self.submit_append(batch, level, AppendPosition::Epoch(epoch))
    }

    /// Durably starts a leader epoch without an append. Resolves to the log's end. If it fails, so do queued appends.
    ///
    /// A new leader awaits this before it serves replicas, which reject updates from an earlier epoch than theirs.
    pub fn begin_epoch(&self, epoch: u64) -> Pending<Result<Offset, ReplicationError>> {
        self.set_replica(false);
        self.change_replica(ReplicaChange::Lead(epoch))
    }

    /// The latest leader epoch, to which plain appends belong too. It starts at 0.
    #[must_use]
    pub fn leader_epoch(&self) -> u64 {
        self.shared.replica.epoch()
    }

    /// The highest known epoch up to `epoch` and its end offset, as in Kafka's OffsetForLeaderEpoch. Epochs that were
    /// trimmed away count as epoch 0, which may end below [`Log::earliest`].
    #[must_use]
    pub fn epoch_end(&self, epoch: u64) -> (u64, Offset) {
        self.shared.replica.with(|replica| replica.epoch_end(epoch, self.latest()))
    }

    /// The offset at which reads, retention and compaction stop, if one is set.
    #[must_use]
    pub fn high_watermark(&self) -> Option<Offset> {
        self.shared.replica.high_watermark()
    }

    /// Durably sets the high watermark, clamped to the log's bounds, or turns it off. Resolves to the log's end. If it
    /// fails, so do queued appends.
    pub fn set_high_watermark(&self, offset: Option<Offset>) -> Pending<Result<Offset, ReplicationError>> {
        self.change_replica(ReplicaChange::HighWatermark(offset))
    }

    /// Raises the high watermark, at most to the durable end, and returns it. Does nothing if none is set.
    ///
    /// This does not wait for I/O. The value is saved within about a second, so a crash may lower it.
    pub fn advance_high_watermark(&self, offset: Offset) -> Option<Offset> {
        self.raise_high_watermark(offset);
        self.shared.wake_tailing_readers();
        self.high_watermark()
    }

    /// Like [`Log::advance_high_watermark`], without waking readers. Returns whether the watermark moved.
    pub fn raise_high_watermark(&self, offset: Offset) -> bool {
        let has_moved = self.shared.replica.with(|replica| {
            let old = replica.high_watermark;
            replica.high_watermark = old.map(|old| old.max(offset.min(self.latest())));
            replica.high_watermark != old
        });
        if has_moved && !self.shared.replica.is_save_due.swap(true, Ordering::AcqRel) {
            self.queue.push(Command::WatermarkRaised { log: self.number });
        }
        has_moved
    }

    /// Atomically drops all records and leader epochs, and makes the log start and end at `start`.
    pub fn reset(&self, start: Offset) -> PendingOperation<Truncated> {
        self.reset_in_epoch(start, 0)
    }

    /// Like [`Log::reset`], but keeps `epoch` as that of the record before `start`.
    pub(super) fn reset_in_epoch(&self, start: Offset, epoch: u64) -> PendingOperation<Truncated> {
        self.queue.faults.forget_unverified(self.id());
        self.request(|reply| Operation::Reset { start, epoch, reply })
    }

    /// On a replica: the request for its leader's [`Log::fetch_for_replica`].
    #[must_use]
    pub fn replica_position(&self) -> ReplicaPosition {
        let bounds = self.bounds();
        let last_epoch = (bounds.end > bounds.start).then(|| self.epoch_at(Offset(bounds.end.0 - 1)));
        ReplicaPosition { end: bounds.end, last_epoch }
    }

    /// On a leader: the next step for a replica at `position`, with about `bytes` of durable batches, including those
    /// above the high watermark. Does not wait for new records.
    ///
    /// # Errors
    /// As [`Log::read`].
    pub async fn fetch_for_replica(&self, position: ReplicaPosition, bytes: usize) -> Result<ReplicaUpdate, ReadError> {
        if self.is_offsets_of_one_drive() {
            return Err(ReadError::Internal { log: self.id().clone(), reason: OFFSETS_OF_ONE_DRIVE });
        }
        self.try_update(position, bytes, Offset(u64::MAX), false).await
    }

    /// Whether it holds the consumer offsets of one of several drives.
    pub(super) fn is_offsets_of_one_drive(&self) -> bool {
        self.queue.may_hang() && self.id().topic.as_bytes() == b"__consumer_offsets"
    }

    /// Like [`Log::fetch_for_replica`], for the records below `limit`. A replica that `is_verified` has had its records
    /// compared, and gets no fingerprint.
    pub async fn try_update(
        &self,
        position: ReplicaPosition,
        bytes: usize,
        limit: Offset,
        is_verified: bool,
    ) -> Result<ReplicaUpdate, ReadError> {
        loop {
            let (truncations, start) = (self.shared.cuts(), self.earliest());
            let update = self.read_update(position, bytes, limit, is_verified).await;
            if truncations == self.shared.cuts() && (update.is_ok() || start == self.earliest()) {
                return update;
            }
        }
    }

    async fn read_update(
        &self,
        position: ReplicaPosition,
        bytes: usize,
        limit: Offset,
        is_verified: bool,
    ) -> Result<ReplicaUpdate, ReadError> {
        let leader_start = self.earliest();
        let update = ReplicaUpdate {
            position,
            leader_start,
            leader_epoch: self.leader_epoch(),
            high_watermark: self.high_watermark(),
            ..ReplicaUpdate::default()
        };
        let (epoch, end) = self.epoch_end(position.last_epoch.unwrap_or(u64::MAX));
        if position.end > leader_start && (end < position.end || position.last_epoch.is_some_and(|last| last != epoch))
        {
            // A log that is unreadable or deleted has no true end, and must not truncate its replicas.
            self.read_stored(self.latest(), ReadOptions { bytes: 1, past_durable: true }).await?;
            return Ok(ReplicaUpdate { has_diverged: true, epoch, end, ..update });
        }
        let compares = position.end > leader_start && !is_verified;
        let fingerprint = if compares { Box::pin(self.fingerprint(position.end)).await? } else { None };
        // The end is read first: the epochs below it are final.
        let from = position.end.max(leader_start);
        let durable_end = self.latest().min(limit.max(from));
        let (epoch, end) = self.shared.replica.with(|replica| replica.epoch_end(replica.epoch_at(from), durable_end));
        let mut read = self.read_stored(from, ReadOptions { bytes, past_durable: true }).await?;
        read.cut(from, end);
        let keys = self.wrapped_keys(fingerprint.and_then(|fingerprint| fingerprint.proof), &read.batches);
        let lacks_key = |id| keys.iter().all(|wrapped| wrapped.id != id);
        if read.batches.iter().filter_map(|batch| batch.key()).any(lacks_key) {
            // This fails if the topic was deleted since the read, which destroys its keys.
            self.read_stored(self.latest(), ReadOptions { bytes: 1, past_durable: true }).await?;
        }
        Ok(ReplicaUpdate { epoch, end: read.next, fingerprint, keys, batches: read.batches, ..update })
    }

    /// The leader epoch of the record at `offset`.
    #[must_use]
    pub fn epoch_at(&self, offset: Offset) -> u64 {
        self.shared.replica.with(|replica| replica.epoch_at(offset))
    }

    /// The leader epoch of the record before `end`, even if that was the last to be trimmed. 0 if there is none.
    #[must_use]
    pub fn epoch_before(&self, end: Offset) -> u64 {
        end.0.checked_sub(1).map_or(0, |last| self.epoch_at(Offset(last)))
    }

    pub(super) fn change_replica(&self, change: ReplicaChange) -> Pending<Result<Offset, ReplicationError>> {
        let (reply, pending) = pair();
        self.submit_operation(Operation::Replica { change, reply });
        pending
    }
}
