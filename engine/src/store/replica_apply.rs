//! Applies a leader's update to a replica.

use super::replication::OFFSETS_OF_ONE_DRIVE;
use super::{Log, PendingOperation, ReplicaUpdate};
use crate::batch::Batch;
use crate::error::{AppendError, ReplicationError};
use crate::format::batch::BatchHeader;
use crate::id::Offset;
use crate::log::AppendPosition;
use crate::shard::protocol::ReplicaChange;

impl Log {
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
        if self.is_offsets_of_one_drive() {
            return Err(AppendError::Internal { log: self.id().clone(), reason: OFFSETS_OF_ONE_DRIVE }.into());
        }
        // A cancelled update, or an append from when this log was the leader, may still be in flight.
        self.flush().await?;
        if update.position != self.replica_position() {
            return Err(ReplicationError::StaleUpdate { end: self.latest() });
        }
        self.check_update(update, true).await?;
        let applied = self.apply_update(update, Offset(0)).await;
        let trimmed = match self.trim_for(update) {
            Some(trimming) => trimming.await.map(drop),
            None => Ok(()),
        };
        applied.and(trimmed.map_err(Into::into))
    }

    /// Refuses an update that does not fit the log. It `compares` the last records too, if the update allows that.
    pub async fn check_update(&self, update: &ReplicaUpdate, compares: bool) -> Result<(), ReplicationError> {
        if update.position.end != self.latest() {
            return Err(ReplicationError::StaleUpdate { end: self.latest() });
        }
        if update.leader_epoch < self.leader_epoch() {
            return Err(ReplicationError::StaleEpoch { epoch: update.leader_epoch, current: self.leader_epoch() });
        }
        self.set_replica(true);
        if compares
            && let Some(fingerprint) = update.fingerprint
            && Box::pin(self.contradicts(update.position.end, fingerprint)).await?
        {
            return Err(ReplicationError::Diverged { end: update.position.end });
        }
        Ok(())
    }

    /// Starts to trim what the leader has trimmed. Do so even if the update has failed, since it may lack that space.
    pub fn trim_for(&self, update: &ReplicaUpdate) -> Option<PendingOperation<Offset>> {
        let start = update.leader_start.min(self.latest());
        (start > self.earliest()).then(|| self.trim(start))
    }

    /// Applies a [checked](Log::check_update) update, except for its trim. Nothing else may be in flight. The records
    /// below `worker_end` may use the workers' share of a full disk.
    pub async fn apply_update(&self, update: &ReplicaUpdate, worker_end: Offset) -> Result<(), ReplicationError> {
        let refusals = self.refusals() as u32;
        let from = update.first();
        let reset = || self.reset_in_epoch(from, update.prior_epoch.unwrap_or(0));
        if let Some(end) = self.truncation_by(update) {
            let keeps_nothing = end < self.earliest().max(update.leader_start);
            if keeps_nothing { reset() } else { self.truncate_to(end) }.await?;
            return Ok(());
        }
        let copies = batches_with_gaps(update, from);
        let log = self.for_stored_records();
        if let Some(copy) = copies.iter().find(|copy| log.too_large(&copy.batch).is_some()) {
            // The error names the configured limit, which is the one to raise.
            self.too_large(&copy.batch).map_or(Ok(()), Err)?;
        }
        self.import_keys(&update.keys, &update.batches).await?;
        if update.high_watermark.is_some() != self.high_watermark().is_some() {
            self.set_high_watermark(update.high_watermark).await?;
        }
        if from < update.position.end && from >= self.earliest() {
            // The replica has a gap that ends inside the leader's batch.
            self.truncate_to(from).await?;
            return Ok(());
        }
        if from != update.position.end || (from <= update.leader_start && self.may_differ_below(from, update)) {
            reset().await?;
        }
        if update.epoch != self.leader_epoch() || copies.iter().any(|copy| copy.batch.span != copy.batch.record_count) {
            self.change_replica(ReplicaChange::Copy(update.epoch, from)).await?; // This also checks the format.
        }
        let mut appends = Vec::with_capacity(copies.len());
        for Copied { offset, store_time_ms, batch } in copies {
            let place = AppendPosition::Copy { offset, refusals, store_time_ms, is_for_worker: offset < worker_end };
            appends.push(log.submit_when_room(batch, place).await);
        }
        for append in appends {
            append.await?;
        }
        self.advance_high_watermark(update.high_watermark.unwrap_or_default());
        Ok(())
    }

    /// Records below the leader's start cannot be compared, except by the epoch of the last one.
    fn may_differ_below(&self, from: Offset, update: &ReplicaUpdate) -> bool {
        match update.prior_epoch {
            Some(epoch) => epoch != self.epoch_before(from),
            None => from > self.earliest(),
        }
    }

    /// On a replica: where its records start to differ from the leader's, if the update says so.
    #[must_use]
    pub fn truncation_by(&self, update: &ReplicaUpdate) -> Option<Offset> {
        let own_end = || self.epoch_end(update.position.last_epoch.map_or(u64::MAX, |_| update.epoch)).1;
        update.has_diverged.then(|| update.end.min(own_end()))
    }
}

struct Copied {
    offset: Offset,
    store_time_ms: u64,
    batch: Batch,
}

/// The batches of an update, and an empty batch for each gap in their offsets.
fn batches_with_gaps(update: &ReplicaUpdate, mut next: Offset) -> Vec<Copied> {
    let mut copies = Vec::with_capacity(update.batches.len());
    for batch in update.batches.iter().map(Some).chain([None]) {
        let first = batch.map_or(update.end, |batch| batch.first());
        let store_time_ms = batch.map_or(0, |batch| batch.store_time_ms());
        let gap = BatchHeader { first: next, end: first.min(next.plus(u32::MAX.into())), ..BatchHeader::default() };
        if gap.end > next {
            copies.push(Copied { offset: next, store_time_ms, batch: Batch::copy(&gap, &[]) });
        }
        // The next update continues a longer gap.
        let Some(batch) = batch.filter(|_| gap.end == first) else { break };
        copies.push(Copied { offset: first, store_time_ms, batch: Batch::copy(batch.header(), batch.payload()) });
        next = batch.end();
    }
    copies
}
