//! Trims a log, expires its oldest segment, or deletes it.

use super::edit::Change;
use super::runner::{Reply, Runner};
use crate::error::{AppendError, OperationError};
use crate::id::{Offset, Seq};
use crate::shard::protocol::OperationResult;
use crate::shard::segments::release::{ReleasedFile, remove_files};
use strandline_disk::Disk;

impl<D: Disk> Runner<'_, D> {
    pub(crate) fn trim(&mut self, requested: Offset, reply: Reply<Offset>) {
        let log = self.log();
        let (start, end) = (log.meta.start(), log.appends.durable_end());
        if requested > end {
            reply.give(Err(OperationError::OutOfRange { log: log.id.clone(), requested, start, end }));
        } else if requested > start {
            self.edit(Change::Trim(requested, reply));
        } else {
            reply.give(Ok(start));
            self.segments.release_trimmed(self.core, self.number); // An earlier trim may have left some.
        }
    }

    pub(crate) fn expire_records(&mut self, start: Offset, epoch: crate::id::Epoch, reply: Reply<Offset>) {
        let log = self.log();
        if epoch != log.meta.epoch() || log.may_follow(&self.core.cx.config) {
            return reply.give(Ok(log.meta.start()));
        }
        self.trim(log.held_from().map_or(start, |held| held.min(start)), reply);
    }

    pub(crate) fn shorten(&mut self, start: Offset, reply: Reply<Offset>) {
        let log = self.log();
        if log.is_pinned_below(start) || start > log.appends.durable_end() {
            reply.give(Ok(log.meta.start()));
        } else if start > log.meta.start() {
            self.edit(Change::Shorten(start, reply));
        } else {
            // A restart or an error may have prevented the rewrite.
            self.apply(Change::Shorten(log.meta.start(), reply));
        }
    }

    /// Trims the oldest segment away. Retention passes the end that it saw, since compaction may have merged it since.
    pub(crate) fn delete_segment(&mut self, seq: Seq, expected_end: Option<Offset>, reply: Reply<()>) {
        match self.check_deletion(seq, expected_end) {
            Ok(end) => {
                let (trimmed, pending) = crate::pending::pair();
                pending.on_ready(move |result: OperationResult<Offset>| reply.give(result.map(drop)));
                self.trim(end, trimmed);
            }
            Err(OperationError::NoSuchSegment { .. }) => reply.give(Ok(())),
            Err(error) => {
                if self.log().segments.get(seq).is_some_and(|closed| !closed.sealed) {
                    self.segments.retry(self.core, self.number);
                }
                reply.give(Err(error));
            }
        }
    }

    /// Returns the segment's end if it may be deleted. Advances pins that retain more than `pin_bytes_max`.
    fn check_deletion(&self, seq: Seq, expected_end: Option<Offset>) -> OperationResult<Offset> {
        let log = self.log();
        let (segment, start, end) = (log.segment_id(seq), log.meta.start(), log.sealed_segment(seq)?.end);
        if let Some(believed) = expected_end.filter(|expected| *expected != end) {
            return Err(OperationError::SegmentChanged { segment, end, believed });
        }
        if expected_end.is_some() && log.may_follow(&self.core.cx.config) {
            return Err(OperationError::Host { segment, reason: "only its leader expires records".to_owned() });
        }
        if let Some(watermark) =
            log.shared.replica.high_watermark().filter(|watermark| expected_end.is_some() && *watermark < end)
        {
            return Err(OperationError::Host {
                segment,
                reason: format!("the high watermark is at offset {watermark}"),
            });
        }
        // Only expiry respects pins. `Log::pin` registers before its own operation reads the bounds, so a pin that is
        // missed here sees the new start and fails.
        let pin = log.shared.pins.lowest().filter(|from| expected_end.is_some() && end > start && *from < end);
        // Trimmed segments that a pin or a shrink keeps on disk must not block expiry.
        let keeps_trimmed = pin.is_some() || (end > start && self.segments.shrinking(self.number).is_some());
        let live = || log.segments.closed().iter().skip_while(|older| keeps_trimmed && older.end <= start);
        if let Some(oldest) = live().next().filter(|oldest| oldest.id.seq != seq) {
            return Err(OperationError::NotOldest { segment, oldest: oldest.id.clone() });
        }
        if let Some(from) = pin {
            if live()
                .try_fold(self.core.cx.config.pin_bytes_max, |left, closed| left.checked_sub(closed.logical_bytes))
                .is_some()
            {
                return Err(OperationError::Host { segment, reason: format!("the log is pinned from offset {from}") });
            }
            tracing::warn!(%segment, %from, "pin exceeds pin_bytes_max; expiring its oldest segment");
            log.shared.pins.advance_to(end);
        }
        Ok(end)
    }

    /// Releases the files of a log whose deletion is durable, and fails everything that waits on it.
    pub(crate) fn apply_deletion(&mut self) {
        let (number, log) = (self.number, self.log_mut());
        let mut files: Vec<_> = log.segments.closed().iter().map(ReleasedFile::from).collect();
        files.extend(log.segments.active().map(ReleasedFile::from));
        files.extend(log.next.take_ready().as_ref().map(ReleasedFile::from));
        files.extend(log.next.parked().map(ReleasedFile::from));
        let id = log.id.clone();
        log.delete();
        self.invalidate_caches(None);
        self.core.cx.common.release_log_slot(&id.topic);
        self.core.cx.common.services.retained.forget_log(&id);
        remove_files(self.core, number, files);
        self.core.reject_queued(number, &AppendError::Deleted { log: id.clone() });
        while let Some(operation) = self.control.dequeue(&mut self.core.logs, number) {
            operation.refuse(OperationError::NoSuchLog { log: id.clone() });
        }
        self.core.logs.remove(number);
    }
}
