//! Leader epochs, the high watermark, and copying a log to a replica.

use super::{Appending, Log, PendingOperation, ReadOptions, ReplicaPosition, ReplicaUpdate};
use crate::batch::Batch;
use crate::error::{Overloaded, ReadError, ReplicationError};
use crate::format::batch::BatchHeader;
use crate::id::Offset;
use crate::log::{AppendPosition, Level};
use crate::pending::{Pending, pair};
use crate::shard::protocol::{Operation, ReplicaChange, Truncated};

impl Log {
    /// Like [`Log::append_with`], as the leader of `epoch`. A new epoch is recorded durably before its first batch.
    ///
    /// # Errors
    /// As [`Log::append`]. Resolves to [`AppendError::Fenced`](crate::AppendError::Fenced) if the log has seen a later
    /// epoch, and to [`AppendError::Host`](crate::AppendError::Host) if the epoch cannot be recorded.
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
    /// This does no I/O. The value is saved with each retention pass and at close, so a crash may lower it.
    pub fn advance_high_watermark(&self, offset: Offset) -> Option<Offset> {
        self.raise_high_watermark(offset);
        self.shared.wake_tailing_readers();
        self.high_watermark()
    }

    /// Like [`Log::advance_high_watermark`], without waking readers. Returns whether the watermark moved.
    #[doc(hidden)]
    pub fn raise_high_watermark(&self, offset: Offset) -> bool {
        self.shared.replica.with(|replica| {
            let old = replica.high_watermark;
            replica.high_watermark = old.map(|old| old.max(offset.min(self.latest())));
            replica.high_watermark != old
        })
    }

    /// Atomically drops all records and leader epochs, and makes the log start and end at `start`.
    pub fn reset(&self, start: Offset) -> PendingOperation<Truncated> {
        self.queue.faults.forget_unverified(self.id());
        self.request(|answer| Operation::Reset { start, answer })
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
        self.fetch_update(position, bytes, false).await
    }

    /// Like [`Log::fetch_for_replica`]. A replica that `is_verified` has had its records compared, and gets no
    /// fingerprint.
    #[doc(hidden)]
    pub async fn fetch_update(
        &self,
        position: ReplicaPosition,
        bytes: usize,
        is_verified: bool,
    ) -> Result<ReplicaUpdate, ReadError> {
        loop {
            let (truncations, start) = (self.shared.cuts(), self.earliest());
            let update = self.read_update(position, bytes, is_verified).await;
            if truncations == self.shared.cuts() && (update.is_ok() || start == self.earliest()) {
                return update;
            }
        }
    }

    async fn read_update(
        &self,
        position: ReplicaPosition,
        bytes: usize,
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
        let fingerprint = if compares { self.fingerprint(position.end).await? } else { None };
        // The end is read first: the epochs below it are final.
        let (from, durable_end) = (position.end.max(leader_start), self.latest());
        let (epoch, end) = self.shared.replica.with(|replica| replica.epoch_end(replica.epoch_at(from), durable_end));
        let mut read = self.read_stored(from, ReadOptions { bytes, past_durable: true }).await?;
        read.cut(from, end);
        Ok(ReplicaUpdate {
            epoch,
            end: read.next,
            fingerprint,
            keys: self.wrapped_keys(fingerprint.and_then(|fingerprint| fingerprint.proof), &read.batches),
            batches: read.batches,
            ..update
        })
    }

    /// On a replica: durably applies the leader's update, and adopts its start offset and high watermark. Records that
    /// the leader does not have are truncated. Nothing else may append meanwhile.
    ///
    /// ```no_run
    /// # async fn copy(leader: &strandline::Log, replica: &strandline::Log) -> Result<(), Box<dyn std::error::Error>> {
    /// loop {
    ///     let update = leader.fetch_for_replica(replica.replica_position(), 1 << 20).await?;
    ///     replica.replicate(&update).await?;
    ///     if update.is_caught_up() {
    ///         return Ok(());
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ReplicationError`]. After an error, a crash or cancellation, a part may be applied: fetch again. Only
    /// [`ReplicationError::Diverged`] needs a decision, such as [`Log::reset`].
    pub async fn replicate(&self, update: &ReplicaUpdate) -> Result<(), ReplicationError> {
        // A cancelled update, or an append from when this log was the leader, may still be in flight.
        self.flush().await?;
        self.apply_update(update).await
    }

    /// Like [`Log::replicate`], if nothing is in flight.
    #[doc(hidden)]
    pub async fn apply_update(&self, update: &ReplicaUpdate) -> Result<(), ReplicationError> {
        let refusals = self.refusals();
        if update.position != self.replica_position() {
            return Err(ReplicationError::StaleUpdate { end: self.latest() });
        }
        if update.leader_epoch < self.leader_epoch() {
            return Err(ReplicationError::StaleEpoch { epoch: update.leader_epoch, current: self.leader_epoch() });
        }
        self.set_replica(true);
        if let Some(end) = self.truncation_by(update) {
            let keeps_nothing = end < self.earliest().max(update.leader_start);
            if keeps_nothing { self.reset(update.leader_start) } else { self.truncate_to(end) }.await?;
            return Ok(());
        }
        if let Some(fingerprint) = update.fingerprint
            && self.contradicts(update.position.end, fingerprint).await?
        {
            return Err(ReplicationError::Diverged { end: update.position.end });
        }
        // The leader's start may be inside its first batch, which is copied whole.
        let from = update.position.end.max(update.leader_start);
        let from = update.batches.first().map_or(from, |first| first.first().min(from));
        let (copies, log) = (batches_with_gaps(update, from), self.for_stored_records());
        if let Some((_, copy)) = copies.iter().find(|(_, copy)| log.too_large(copy).is_some()) {
            // The error names the configured limit, which is the one to raise.
            self.too_large(copy).map_or(Ok(()), Err)?;
        }
        self.import_keys(&update.keys, &update.batches).await?;
        if update.high_watermark.is_some() != self.high_watermark().is_some() {
            self.set_high_watermark(update.high_watermark.map(|_| Offset(0))).await?;
        }
        if from < update.position.end && from >= self.earliest() {
            // The replica has a gap that ends inside the leader's batch.
            self.truncate_to(from).await?;
            return Ok(());
        }
        // Records below the leader's start cannot be compared, so they are dropped before any append.
        if from != update.position.end || (from <= update.leader_start && from > self.earliest()) {
            self.reset(from).await?;
        }
        if update.epoch != self.leader_epoch() || copies.iter().any(|(_, copy)| copy.span != copy.record_count) {
            self.change_replica(ReplicaChange::Copy(update.epoch, from)).await?; // This also checks the format.
        }
        let mut appends = Vec::with_capacity(copies.len());
        for (first, copy) in copies {
            appends.push(log.submit_when_room(copy, AppendPosition::AtBehind(first, refusals)).await);
        }
        for append in appends {
            append.await?;
        }
        if update.leader_start > self.earliest() {
            self.trim(update.leader_start).await?;
        }
        self.advance_high_watermark(update.high_watermark.unwrap_or_default());
        Ok(())
    }

    /// On a replica: where its records start to differ from the leader's, if the update says so.
    #[doc(hidden)]
    #[must_use]
    pub fn truncation_by(&self, update: &ReplicaUpdate) -> Option<Offset> {
        let own_end = || self.epoch_end(update.position.last_epoch.map_or(u64::MAX, |_| update.epoch)).1;
        update.has_diverged.then(|| update.end.min(own_end()))
    }

    /// The leader epoch of the record at `offset`.
    #[doc(hidden)]
    #[must_use]
    pub fn epoch_at(&self, offset: Offset) -> u64 {
        self.shared.replica.with(|replica| replica.epoch_at(offset))
    }

    fn change_replica(&self, change: ReplicaChange) -> Pending<Result<Offset, ReplicationError>> {
        let (answer, pending) = pair();
        self.submit_operation(Operation::Replica { change, answer });
        pending
    }
}

/// The batches of an update, and an empty batch for each gap in their offsets. Each comes with its first offset.
fn batches_with_gaps(update: &ReplicaUpdate, mut next: Offset) -> Vec<(Offset, Batch)> {
    let mut copies = Vec::new();
    for batch in update.batches.iter().map(Some).chain([None]) {
        let first = batch.map_or(update.end, |batch| batch.first());
        let gap = BatchHeader { first: next, end: first.min(next.plus(u32::MAX.into())), ..BatchHeader::default() };
        copies.extend((gap.end > next).then(|| (next, Batch::copy(&gap, &[]))));
        // The next update continues a longer gap.
        let Some(batch) = batch.filter(|_| gap.end == first) else { break };
        copies.push((first, Batch::copy(batch.header(), batch.payload())));
        next = batch.end();
    }
    copies
}
