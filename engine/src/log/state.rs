//! A log's parts, and the transitions that involve more than one of them.

use super::acks::Ledger;
use super::backlog::Backlog;
use super::gate::OperationGate;
use super::health::Health;
use super::meta::Meta;
use super::pipeline::Pipeline;
use super::segments::SegmentList;
use super::successor::NextSegment;
use super::{Flight, Queued, SharedLog};
use crate::claimant::Claimant;
use crate::config::{CheckedConfig, LogOptions, grade};
use crate::error::{AppendError, OperationError};
use crate::id::{Cut, LogId, Offset, SegmentId, Seq};
use crate::segment::closed::Closed;
use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use strandline_disk::Position;
use strandline_disk::prefetch::prefetch;

/// One log, owned by its shard. `A` is the admission permit that a waiter for durability holds.
pub(crate) struct Log<A> {
    pub id: LogId,
    /// Overrides of the store's segment size and age.
    pub options: LogOptions,
    pub meta: Meta,
    pub segments: SegmentList,
    pub next: NextSegment,
    pub appends: Pipeline<A>,
    /// The active segment's batches that await write-back.
    pub backlog: Backlog,
    pub rolled: Option<Box<super::Rolled>>,
    pub health: Health,
    pub gate: OperationGate,
    /// Whether all its pages are listed in the tail cache. Until a log is first read, its backlog is enough.
    pub is_cached: Cell<bool>,
    /// Its backlog is within its limit at this count of policy changes, until it has accepted this many bytes.
    pub next_limit_check: Cell<(u64, u64)>,
    /// What other threads see.
    pub shared: Arc<SharedLog>,
}

impl<A> Log<A> {
    /// A log without segments.
    pub(crate) fn new(id: LogId, meta: Meta, next_seq: Option<Seq>) -> Log<A> {
        let (options, segments, backlog, health, gate, is_cached) = Default::default();
        let (shared, next) = (Arc::new(SharedLog::new(id.clone())), NextSegment::new(next_seq));
        let mut log = Log {
            id,
            options,
            meta,
            segments,
            next,
            appends: Pipeline::new(),
            backlog,
            rolled: None,
            health,
            gate,
            is_cached,
            next_limit_check: Cell::default(),
            shared,
        };
        log.appends.reset_to(log.meta.start());
        log.shared.access.set_fence(log.meta.fence());
        log.publish_bounds();
        log
    }

    /// Call it once the manifest edit is durable.
    pub(crate) fn set_fence(&mut self, until: Option<Offset>) {
        self.meta.set_fence(until);
        self.shared.access.set_fence(until);
    }

    /// Prefetches the memory outside this struct that an append touches.
    pub(crate) fn prefetch_for_append(&self) {
        // Following a pointer in it would wait for this very prefetch.
        self.segments.active().inspect(|active| prefetch(*active));
    }

    pub(crate) fn segment_id(&self, seq: Seq) -> SegmentId {
        SegmentId { log: self.id.clone(), seq }
    }

    /// The sealed segment `seq`, or why there is none.
    pub(crate) fn sealed_segment(&self, seq: Seq) -> Result<&Closed, OperationError> {
        match self.segments.get(seq) {
            Some(closed) if closed.sealed => Ok(closed),
            None if !self.segments.is_active(seq) => {
                Err(OperationError::NoSuchSegment { segment: self.segment_id(seq) })
            }
            _ => Err(OperationError::NotSealed { segment: self.segment_id(seq) }),
        }
    }

    /// Like [`Log::sealed_segment`], for a change to its file.
    pub(crate) fn local_segment(&self, seq: Seq) -> Result<&Closed, OperationError> {
        match self.sealed_segment(seq)? {
            closed @ Closed { evicted: None, .. } => Ok(closed),
            Closed { id, .. } => {
                Err(OperationError::Host { segment: id.clone(), reason: "it is only in the bucket".to_owned() })
            }
        }
    }

    /// Whether a pin or the high watermark protects an offset below `end` from deletion.
    pub(crate) fn is_pinned_below(&self, end: Offset) -> bool {
        self.held_from().is_some_and(|held| held < end)
    }

    /// The lower of the lowest pin and the high watermark.
    pub(crate) fn held_from(&self) -> Option<Offset> {
        self.shared.pins.lowest().into_iter().chain(self.shared.replica.high_watermark()).min()
    }

    /// Who needs the space for its next append.
    pub(crate) fn claimant(&self) -> Claimant {
        if self.appends.queued().front().is_some_and(|first| first.is_reserved) {
            return Claimant::Bookkeeping;
        }
        Claimant::of(&self.id.topic)
    }

    /// Whether it has a role and does not lead, so that only its leader may move its start.
    pub(crate) fn may_follow(&self, config: &CheckedConfig) -> bool {
        if crate::config::sabotaged!(config, ExpireWithoutLeading) {
            return false;
        }
        self.meta.fence().is_some_and(|until| {
            crate::role::StoredRole::from_fence(until).is_some() && !self.shared.access.is_exempt_from(until)
        })
    }

    /// The age at which its segments are rolled.
    pub(crate) fn segment_max_age(&self, config: &CheckedConfig) -> Option<Duration> {
        self.options.segment_max_age.unwrap_or(config.segment_max_age)
    }

    /// The size of its next segment.
    pub(crate) fn next_segment_bytes(&self, config: &CheckedConfig) -> u64 {
        grade(self.options.segment_bytes.unwrap_or(config.segment_bytes))
    }

    /// Whether a batch or durable marker is written and not durable.
    pub(crate) fn has_unflushed(&self) -> bool {
        self.segments.active().is_some_and(|active| active.unflushed_bytes() > 0)
    }

    /// Whether everything staged is durable, possibly only in the journal. Batches may still be queued.
    pub(crate) fn is_settled(&self) -> bool {
        !self.appends.has_io() && !self.has_unflushed()
    }

    /// Whether a write straight to the segment is not durable yet.
    pub(crate) fn has_direct_writes(&self) -> bool {
        self.appends.is_flushing()
            || self.has_unflushed()
            || self.appends.flights().front().is_some_and(|flight| flight.entry.is_none())
    }

    /// Whether everything staged is durable in the segment itself.
    pub(crate) fn is_written_back(&self) -> bool {
        self.is_settled() && !self.has_backlog()
    }

    /// How many queued batches come before the next control operation.
    pub(crate) fn batches_before_operation(&self) -> usize {
        self.gate.batches_ahead(self.appends.accepted_batches() - self.appends.queued().len() as u64)
    }

    /// The error for appends, if the log has failed.
    pub(crate) fn failure_error(&self) -> Option<AppendError> {
        self.health
            .failure()
            .map(|failure| AppendError::Latched { log: self.id.clone(), failure: Box::new(failure.clone()) })
    }

    pub(crate) fn publish_bounds(&self) {
        self.store_bounds();
        self.shared.wake_tailing_readers();
    }

    /// Like [`Log::publish_bounds`], for a caller that wakes the tailing readers later.
    #[inline]
    pub(crate) fn store_bounds(&self) {
        self.shared.store_bounds(self.meta.start(), self.appends.durable_end(), self.appends.written_end());
    }

    /// Takes the oldest write if it has completed, and says whether the log is now durable up to its end.
    pub(crate) fn pop_completed_write(&mut self) -> Option<(Flight, bool)> {
        let flight = self.appends.pop_completed()?;
        let durable = flight.durable && !self.has_unflushed();
        if durable {
            self.advance_durable(flight.end_offset, flight.end);
        } else if let Some(active) = self.segments.active_mut() {
            active.note_written(flight.end);
        }
        Some((flight, durable))
    }

    pub(crate) fn advance_durable(&mut self, end: Offset, position: Position) {
        if let Some(active) = self.segments.active_mut() {
            active.note_durable(position);
        }
        self.appends.advance_durable(end);
    }

    /// Responds to callers waiting for an append that is now durable or never will be.
    pub(crate) fn notify_waiters(&mut self) {
        if self.appends.has_waiters() {
            self.appends.notify_waiters(&self.id, self.health.failure());
        }
    }

    /// Rejects the queued batches after the first `kept`. Counts in `lost` those already acknowledged as accepted.
    pub(crate) fn reject_queued(&mut self, kept: usize, error: &AppendError, lost: &AtomicU64, ledger: &mut Ledger) {
        let rejected = self.appends.unqueue(kept);
        if !rejected.is_empty() {
            self.shared.note_refusal();
        }
        self.gate.rewind(self.appends.accepted_batches());
        lost.fetch_add(rejected.iter().filter(|queued| queued.ticket.is_none()).count() as u64, Ordering::Relaxed);
        for Queued { batch, ticket, .. } in rejected {
            ledger.reject(ticket, batch.payload().len(), error);
        }
        self.notify_waiters();
    }

    pub(crate) fn trim(&mut self, start: Offset) {
        self.meta.trim(start);
        self.shared.replica.with(|replica| replica.trim(start));
        self.publish_bounds();
    }

    /// Applies a durable truncation, after the segments were updated.
    pub(crate) fn truncate(&mut self, cut: Cut) {
        self.meta.truncate(cut);
        self.shared.eviction.truncate(cut.end);
        self.appends.set_marked_end(Offset(0));
        self.rewind(cut.end);
        self.shared.lineage.set_epoch(cut.epoch);
        // This follows the update of the bounds, which limit a concurrent advance of the high watermark.
        self.shared.replica.with(|replica| {
            let latest = replica.latest_epoch();
            replica.truncate(cut.end);
            replica.begin_epoch(latest, cut.end);
            replica.trim(self.meta.start());
        });
        // A tailing reader that waits at the old high watermark has seen no change so far.
        self.shared.wake_tailing_readers();
    }

    /// Clears a transient failure. `end` is where the active segment was found to end.
    pub(crate) fn resume(&mut self, end: Offset) {
        self.health.resume();
        self.rewind(end);
        self.appends.cancel_flushes();
        // After the new bounds: a producer that looked for its failed batch earlier may have missed it.
        self.shared.note_refusal();
    }

    /// Moves a recovered log into the shared state that callers still hold from before the store was reopened.
    pub(crate) fn continue_from(&mut self, shared: Arc<SharedLog>) {
        let recovered = std::mem::replace(&mut self.shared, shared);
        let shared = &*self.shared;
        let end = self.appends.durable_end();
        let is_end_known = self.health.unreadable().is_none();
        let has_shrunk = !shared.is_end_known() || end < shared.bounds().written_end;
        shared.set_end_known(is_end_known);
        shared.access.set_fence(self.meta.fence());
        self.store_bounds();
        if is_end_known {
            self.appends.void_receipts(end);
        }
        if is_end_known && has_shrunk {
            shared.note_cut(end);
        }
        recovered.lineage.origin().inspect(|origin| shared.lineage.begin(*origin, recovered.lineage.epoch()));
        shared.eviction.truncate(end);
        shared.eviction.note_evicted(recovered.eviction.evicted_end());
        shared.replica.is_save_due.store(false, Ordering::Release);
        shared.replica.with(|replica| {
            // The manifest's high watermark lags.
            let known = replica.high_watermark.unwrap_or_default().min(end);
            *replica = recovered.replica.with(|record| record.clone());
            replica.high_watermark = replica.high_watermark.map(|saved| saved.max(known));
        });
        shared.access.note_revision();
    }

    /// Moves the end to `end`. Later offsets will be assigned again, so their receipts are void.
    fn rewind(&mut self, end: Offset) {
        self.shared.invalidate(None);
        self.appends.void_receipts(end);
        self.appends.reset_to(end);
        // A dropped timestamp far ahead of the clock must not let the next one fall below those that remain.
        self.appends.restore_store_time(self.segments.last_store_time_ms().unwrap_or(0));
        self.publish_bounds();
        self.shared.note_cut(end);
    }

    /// Marks the log deleted and forgets its files.
    pub(crate) fn delete(&mut self) {
        self.meta.delete();
        self.shared.mark_deleted();
        self.segments.clear();
        self.next.clear();
        self.appends.void_receipts(Offset(0));
    }
}
