//! Operations that are one manifest commit. Memory changes, and the caller gets its response, once that is durable.

use super::quarantine::Quarantine;
use super::runner::{Blocks, Outcome, Reply, Runner};
use crate::error::{AppendError, OperationError};
use crate::format::manifest::Edit;
use crate::id::{Cleaned, Offset, SegmentId, Seq};
use crate::log::STAMP_AHEAD_MAX_MS;
use crate::manifest::ManifestError;
use crate::shard::context::timers::Timer;
use crate::shard::protocol::{Restamped, SealAge, Sealed, Truncated};
use crate::shard::segments::release::schedule_erasure;
use std::time::Duration;
use strandline_disk::Disk;

const BACKDATES_PER_COMMIT: usize = 64;

pub(crate) enum Change {
    Fence(Offset, Reply<Offset>),
    Unfence(Reply<()>),
    /// The fence between the truncation and the seal of `seal_at`.
    FenceAndSeal(Truncated, Reply<Sealed>),
    Trim(Offset, Reply<Offset>),
    Shorten(Offset, Reply<Offset>),
    Restamp(Seq, Restamped, Reply<Restamped>),
    Backdate(Vec<(Seq, u64)>, Reply<bool>),
    Cleaned(Cleaned, Reply<()>),
    Quarantine(Box<Quarantine>),
    Delete(Reply<()>),
}

impl<D: Disk> Runner<'_, D> {
    pub(crate) fn edit(&mut self, change: Change) {
        let (log, meta) = (self.log().id.clone(), &self.log().meta);
        let durable = self.core.cx.edits.submit(match &change {
            Change::Fence(end, _) | Change::FenceAndSeal(Truncated { end, .. }, _) => {
                vec![Edit::LogFenced { log, until: Some(*end) }]
            }
            Change::Unfence(_) => vec![Edit::LogFenced { log, until: None }],
            Change::Trim(start, _) | Change::Shorten(start, _) => {
                vec![Edit::StartOffset { log, start: *start, epoch: meta.epoch() }]
            }
            &Change::Restamp(seq, Restamped { sealed_at_ms, .. }, _) => {
                vec![Edit::SealRestamped { segment: SegmentId { log, seq }, sealed_at_ms }]
            }
            Change::Backdate(times, _) => {
                let restamp = |&(seq, sealed_at_ms): &(Seq, u64)| Edit::SealRestamped {
                    segment: SegmentId { log: log.clone(), seq },
                    sealed_at_ms,
                };
                times.iter().map(restamp).collect()
            }
            Change::Cleaned(cleaned, _) => vec![Edit::Cleaned { log, cleaned: *cleaned }],
            Change::Quarantine(quarantine) => quarantine.edits(meta),
            Change::Delete(_) => vec![Edit::LogDeleted { log }],
        });
        let blocks =
            if matches!(change, Change::Cleaned(..)) { Blocks::Operations } else { Blocks::AppendsAndOperations };
        let base = self.log().active_in_manifest().map(|active| active.base);
        let trims_closed = matches!(change, Change::Trim(start, _) if Some(start) <= base);
        self.spawn(blocks, async move { Outcome::Edited(change, durable.await.map_err(OperationError::from)) });
        if trims_closed {
            self.log_mut().gate.admit_appends();
        }
    }

    pub(crate) fn apply(&mut self, change: Change) {
        match change {
            Change::Fence(until, reply) => {
                self.apply_fence(until);
                reply.give(Ok(until));
            }
            Change::Unfence(reply) => {
                self.log_mut().set_fence(None);
                reply.give(Ok(()));
            }
            Change::FenceAndSeal(Truncated { end, dropped, .. }, reply) => {
                self.apply_fence(end);
                self.segments.seal_newest(self.core, self.number, dropped, reply);
            }
            Change::Trim(start, reply) => {
                self.log_mut().trim(start);
                let log = self.log();
                // The next append measures its backlog again.
                log.next_limit_check.update(|(changes, _)| (changes, 0));
                if start == log.appends.end() && (log.segments.active().is_some() || log.segments.idle().is_some()) {
                    self.core.cx.common.services.scheduler.sweeps.note_consumption();
                }
                self.invalidate_caches(Some(start));
                reply.give(Ok(start));
                schedule_erasure(self.core, self.number);
                self.segments.release_trimmed(self.core, self.number);
            }
            Change::Shorten(start, reply) => {
                self.core.cx.set_timer(self.number, Timer::Erase, Duration::ZERO);
                self.apply(Change::Trim(start, reply));
            }
            Change::Restamp(seq, restamped, reply) => {
                if let Some(closed) = self.log_mut().segments.get_mut(seq) {
                    closed.sealed_at_ms = restamped.sealed_at_ms;
                }
                reply.give(Ok(restamped));
            }
            Change::Backdate(times, reply) => {
                for &(seq, sealed_at_ms) in &times {
                    if let Some(closed) = self.log_mut().segments.get_mut(seq) {
                        closed.sealed_at_ms = sealed_at_ms;
                    }
                }
                reply.give(Ok(times.len() == BACKDATES_PER_COMMIT));
            }
            Change::Cleaned(cleaned, reply) => {
                self.log_mut().meta.set_cleaned(cleaned);
                reply.give(Ok(()));
            }
            Change::Quarantine(quarantine) => self.move_to_trash(*quarantine),
            Change::Delete(reply) => {
                self.apply_deletion();
                reply.give(Ok(()));
            }
        }
    }

    pub(crate) fn abort(&mut self, change: Change, error: OperationError) {
        self.core.fail_on_flush_error(&error);
        match change {
            Change::Fence(_, reply) => reply.give(Err(error)),
            Change::Trim(_, reply) | Change::Shorten(_, reply) => {
                reply.give(Err(error));
                self.segments.release_trimmed(self.core, self.number);
            }
            Change::Unfence(reply) | Change::Cleaned(_, reply) => reply.give(Err(error)),
            Change::FenceAndSeal(_, reply) => {
                self.fail_if_uncertain(&error);
                reply.give(Err(error));
            }
            Change::Restamp(.., reply) => reply.give(Err(error)),
            Change::Backdate(_, reply) => reply.give(Err(error)),
            Change::Quarantine(quarantine) => quarantine.refuse(error),
            Change::Delete(reply) => {
                self.log_mut().meta.is_being_deleted = false;
                // The deletion may be durable all the same, so nothing more may be acknowledged.
                if let OperationError::Manifest(ManifestError::Disk(source)) = &error {
                    self.core.fail_log(self.number, source);
                }
                reply.give(Err(error));
            }
        }
    }

    /// Queued replicated batches that the fence allows stay, up to the first batch that it does not.
    fn apply_fence(&mut self, until: Offset) {
        let log = self.log_mut();
        log.set_fence(Some(until));
        let kept =
            log.appends.queued().iter().take_while(|queued| queued.repairs && queued.receipt.end <= until).count();
        let error = AppendError::Fenced { log: log.id.clone(), until };
        self.core.logs.reject_queued(&self.core.cx, self.number, kept, &error);
    }

    /// Gives each sealed segment the age of the leader's segment that holds its last record, if that is older.
    pub(crate) fn backdate(&mut self, ages: &[SealAge], reply: Reply<bool>) {
        let now_ms = self.core.cx.seal_time_ms();
        let log = self.log();
        let mut times = Vec::new();
        for closed in log.segments.closed().iter() {
            let Some(age) = ages.iter().find(|age| age.end >= closed.end) else { break };
            // A time of 0 means unknown.
            let sealed_at_ms = now_ms.saturating_sub(age.age_ms).max(1);
            let is_late = closed.sealed_at_ms > sealed_at_ms.saturating_add(SealAge::TOLERANCE_MS);
            if closed.sealed && closed.end > log.meta.start() && is_late {
                times.push((closed.id.seq, sealed_at_ms));
            }
            if times.len() == BACKDATES_PER_COMMIT {
                break;
            }
        }
        if times.is_empty() {
            return reply.give(Ok(false));
        }
        self.edit(Change::Backdate(times, reply));
    }

    /// Replaces a seal time that is far ahead of a trusted clock. The footer is not rewritten: the manifest's value
    /// takes precedence.
    pub(crate) fn restamp(&mut self, seq: Seq, reply: Reply<Restamped>) {
        let (segment, sealed_at_ms) = match self.log().sealed_segment(seq) {
            Ok(closed) => (closed.id.clone(), closed.sealed_at_ms),
            Err(error) => return reply.give(Err(error)),
        };
        let now_ms = self.core.cx.now().wall_ms;
        if !self.core.cx.common.clock.believes(self.core.cx.now()) {
            return reply.give(Err(OperationError::ClockHeld { segment, sealed_at_ms, now_ms }));
        }
        if sealed_at_ms <= now_ms.saturating_add(STAMP_AHEAD_MAX_MS) {
            return reply.give(Err(OperationError::SealTimeNotAhead { segment, sealed_at_ms, now_ms }));
        }
        self.edit(Change::Restamp(
            seq,
            Restamped { before_ms: sealed_at_ms, sealed_at_ms: now_ms, unaudited: None },
            reply,
        ));
    }
}
