//! The compaction API. It passes sealed segments through a filter, replaces them with the records that the filter
//! keeps, and persists the compaction checkpoint.

use super::log::Log;
use super::store::Store;
use super::wait::wait_while;
use crate::error::OperationError;
use crate::host::Refusal;
use crate::id::{Cleaned, LogId, Offset, SegmentId, Seq};
use crate::pending::pair;
use crate::removal::workers::compactor::{CompactRequest, Compacted, CompactionTask, Written};
use crate::segment::filter::{FilterCounts, Merge, Rewritten, SharedFilter};
use crate::segment::group::{Basis, Group, INPUTS_MAX};
use crate::shard::protocol::{LogInfo, Operation, OperationResult};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A handle for compacting one log. Truncating or recreating the log invalidates it.
#[derive(Debug)]
pub struct Compacting<'a> {
    store: &'a Store,
    log: Log,
    basis: Basis,
}

impl Store {
    /// Starts compacting a log. Also returns the log's current state.
    ///
    /// # Errors
    /// [`OperationError::NoSuchLog`].
    pub fn compacting(&self, log: &LogId) -> Result<(Compacting<'_>, LogInfo), OperationError> {
        let found =
            self.find(&log.topic, log.partition)?.ok_or_else(|| OperationError::NoSuchLog { log: log.clone() })?;
        let info: LogInfo = found.request(|reply| Operation::Stats { reply }).wait()?;
        let basis = Basis { epoch: info.epoch, to: info.bounds.end };
        Ok((Compacting { store: self, log: found, basis }, info))
    }
}

impl Compacting<'_> {
    /// Declares that only records below `end` (by default the log's end) determine what is removed. A [`Log::pin`]
    /// below that offset stops the compaction, because the log may be truncated back to the pin.
    #[must_use]
    pub fn up_to(mut self, end: Offset) -> Self {
        self.basis.to = end;
        self
    }

    /// Feeds the batches of adjacent sealed segments to `filter`, starting at `from`, while `keep_going` returns true.
    /// Read-only and rate-limited. Returns `None` if cancelled, or if the segments were deleted, pinned or truncated.
    ///
    /// # Errors
    /// [`OperationError::Damaged`] if a segment is corrupt, or a disk error.
    pub fn sift_while(
        &self,
        segments: &[Seq],
        from: Offset,
        filter: &SharedFilter,
        keep_going: impl Fn() -> bool,
    ) -> Result<Option<FilterCounts>, OperationError> {
        let Some(group) = self.group(segments)? else { return Ok(None) };
        match self.compact(&group, CompactionTask::Sift(group.inputs.clone(), from), filter, &keep_going)? {
            Some(Compacted::FilterCounts(sifted)) => Ok(Some(sifted)),
            _ => Ok(None),
        }
    }

    /// Replaces up to 64 adjacent sealed segments with one that holds the records `filter` keeps. The result is the next
    /// generation of the first segment, with the seal time of the last. Offsets and readers are unaffected.
    ///
    /// With a [`Host`](crate::Host), the first segment is re-registered before anything is written. Just before the
    /// swap, `before_swap` receives the other merged segments and can return false to abort. If the swap does not
    /// happen, they are re-registered too.
    ///
    /// # Errors
    /// As [`Compacting::sift_while`], or [`OperationError::Host`] if registration is rejected. The segments are unchanged.
    pub fn rewrite_while(
        &self,
        segments: &[Seq],
        filter: &SharedFilter,
        merge: Merge,
        keep_going: impl Fn() -> bool,
        before_swap: impl FnOnce(&[SegmentId]) -> bool,
    ) -> Result<Rewritten, OperationError> {
        self.rewrite_if(segments, filter, merge, keep_going, |merged| merged.is_empty() || before_swap(merged))
    }

    /// Like [`Compacting::rewrite_while`], but calls `before_swap` even if no segment is merged away.
    pub fn rewrite_if(
        &self,
        segments: &[Seq],
        filter: &SharedFilter,
        merge: Merge,
        keep_going: impl Fn() -> bool,
        before_swap: impl FnOnce(&[SegmentId]) -> bool,
    ) -> Result<Rewritten, OperationError> {
        let Some(group) = self.group(segments.get(..INPUTS_MAX).unwrap_or(segments))? else {
            return Ok(Rewritten::Changed);
        };
        let Some(first) = group.first() else { return Ok(Rewritten::Changed) };
        if !self.register(first, &keep_going)? {
            return Ok(Rewritten::Stopped);
        }
        let written = match self.compact(&group, CompactionTask::Rewrite(group.clone(), merge), filter, &keep_going)? {
            Some(Compacted::Written(written)) => written,
            Some(Compacted::FilterCounts(sifted)) => return Ok(Rewritten::Unchanged(sifted)),
            Some(Compacted::Stopped) => return Ok(Rewritten::Stopped),
            None => return Ok(Rewritten::Changed),
        };
        let inputs = group.inputs.iter().take(written.inputs);
        let merged: Vec<SegmentId> = inputs.skip(1).map(|input| input.segment.clone()).collect();
        let may_swap = before_swap(&merged);
        let swapped = if may_swap { self.swap(group, written) } else { Ok(Rewritten::Changed) };
        if !matches!(swapped, Ok(Rewritten::Done { .. })) {
            for segment in &merged {
                if let Err(error) = self.register(segment, &keep_going) {
                    tracing::warn!(%segment, %error, "cannot re-register segment; the application may no longer list it");
                }
            }
        }
        swapped
    }

    /// Persists the compaction checkpoint reported by [`LogInfo::cleaned`]. It is clamped to the sealed segments and to
    /// any truncation since compaction began.
    ///
    /// # Errors
    /// [`OperationError::Manifest`].
    pub fn keep_cleaned(&self, cleaned: Cleaned) -> Result<(), OperationError> {
        self.log.request(|reply| Operation::KeepCleaned { cleaned, reply }).wait()
    }

    fn swap(&self, group: Group, written: Box<Written>) -> Result<Rewritten, OperationError> {
        let (sifted, first) = (written.sifted, group.first().cloned());
        // The shard rejects the file if a flush failed while it was written, so wait for the flushes in flight.
        self.store.common().flushes.wait_blocking();
        let swapped = self.log.request(|reply| Operation::Swap { group, written, reply }).wait()?;
        let (Some(swapped), Some(segment)) = (swapped, first) else { return Ok(Rewritten::Changed) };
        let last = SegmentId { seq: swapped.last, ..segment.clone() };
        let (bytes_before, bytes_after) = (swapped.bytes_before, swapped.bytes_after);
        Ok(Rewritten::Done { sifted, segment, last, bytes_before, bytes_after })
    }

    fn group(&self, segments: &[Seq]) -> OperationResult<Option<Group>> {
        let (seqs, basis) = (segments.to_vec(), self.basis);
        self.log.request(|reply| Operation::Group { seqs, basis, reply }).wait()
    }

    /// Runs a request on the compaction thread. Returns `None` instead of an error if the segments have changed
    /// meanwhile, since that explains the error.
    fn compact(
        &self,
        group: &Group,
        wanted: CompactionTask,
        filter: &SharedFilter,
        keep_going: &impl Fn() -> bool,
    ) -> OperationResult<Option<Compacted>> {
        if !keep_going() {
            return Ok(Some(Compacted::Stopped)); // A small segment would finish before the first cancellation check.
        }
        let (stops, filter) = (Arc::new(AtomicBool::new(false)), filter.clone());
        let (layout, (reply, pending)) = (self.store.config().layout.clone(), pair());
        let compaction = CompactRequest { wanted, filter, layout, stops: stops.clone(), reply };
        self.store.common().services.compactions.put([compaction]);
        // Wait even after cancellation, so that the filter is no longer in use when this returns.
        let result = wait_while(pending, || {
            stops.fetch_or(!keep_going(), Ordering::Relaxed);
            true
        });
        match result.unwrap_or(Err(OperationError::Closed)) {
            Ok(compacted) => Ok(Some(compacted)),
            Err(error) => {
                let seqs: Vec<Seq> = group.inputs.iter().map(|input| input.segment.seq).collect();
                let now = self.group(&seqs)?;
                let is_same = now.is_some_and(|now| {
                    now.inputs.iter().map(|input| input.uid).eq(group.inputs.iter().map(|input| input.uid))
                });
                if is_same { Err(error) } else { Ok(None) }
            }
        }
    }

    /// Registers the surviving segment with the application again. Retention may have unlisted it, which would make the
    /// new file an orphan. Returns false if cancelled.
    fn register(&self, segment: &SegmentId, keep_going: &impl Fn() -> bool) -> OperationResult<bool> {
        let Some(host) = &self.store.config().host else { return Ok(true) };
        let (reply, pending) = pair();
        host.0.register(segment, reply);
        match wait_while(pending, keep_going) {
            Some(Ok(())) => Ok(true),
            Some(Err(Refusal { reason })) => Err(OperationError::Host { segment: segment.clone(), reason }),
            None => Ok(false),
        }
    }
}
