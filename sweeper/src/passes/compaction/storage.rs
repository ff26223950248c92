//! Connects the cleaner to a log in a store.

use super::cleaning::CleanerStorage;
use crate::internal::OFFSETS_TOPIC;
use crate::passes::inputs::approval::Approval;
use crate::passes::inputs::deregistration::Deregistration;
use crate::passes::inputs::reply::Refused;
use crate::passes::runtime::stopping::Stopping;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use strandline::format::provenance::ProvenanceChange;
use strandline::id::{SegmentId, Seq};
use strandline::pending::block_on;
use strandline::{
    Compacting, FilterCounts, Log, Merge, Offset, OperationError, ReplicationError, Rewritten, SharedFilter, Store,
};

pub(crate) struct LogStorage<'a> {
    pub(crate) store: &'a Store,
    pub(crate) log: &'a Log,
    /// The offset after the last tombstone that a rewrite has dropped.
    pub(crate) dropped_end: Arc<AtomicU64>,
    /// The lowest floor to record, if the log has none yet.
    pub(crate) initial_floor: Option<Offset>,
    pub(crate) compacting: &'a Compacting<'a>,
    pub(crate) stopping: &'a Stopping,
    /// Nothing is written.
    pub(crate) dry: bool,
    /// The registry timeout, or `None` if the application has no segment registry.
    pub(crate) registry_timeout: Option<Duration>,
}

impl LogStorage<'_> {
    /// The registry must report each segment as known, or as unknown after an interrupted merge.
    fn check_registry(&self, segments: &[Seq], timeout: Duration) -> Result<(), OperationError> {
        let ids: Vec<SegmentId> =
            segments.iter().map(|seq| SegmentId { log: self.log.id().clone(), seq: *seq }).collect();
        let approval = Approval::request(self.store, &ids, Instant::now() + timeout);
        check_all(&ids, |segment| approval.check(segment))
    }

    /// Precedes the swap, so that no replica can copy the log without a tombstone and not be told. A log without a role
    /// records them too, since it may get one later, and a replica that starts from an older backup of it.
    pub(super) fn record_dropped_tombstones(&self) -> Result<(), OperationError> {
        // Consumer offsets are replicated with their partitions, and whole at the start of each session.
        if self.log.id().topic.as_bytes() == OFFSETS_TOPIC.as_bytes() {
            return Ok(());
        }
        let floor = Offset(self.dropped_end.load(Ordering::Relaxed)).max(self.initial_floor.unwrap_or_default());
        block_on(self.log.change_provenance(ProvenanceChange::RaiseTombstoneFloor(floor))).map_err(
            |error| match error {
                ReplicationError::Operation(error) => error,
                error => unreachable!("only the commit can fail: {error}"),
            },
        )
    }

    /// Deregisters the merged segments. The merge is abandoned unless all succeed.
    fn deregister(&self, merged: &[SegmentId]) -> Result<(), OperationError> {
        let Some(timeout) = self.registry_timeout else { return Ok(()) };
        if merged.is_empty() {
            return Ok(());
        }
        let deregistration = Deregistration::of(self.store, merged.to_vec(), Instant::now() + timeout);
        check_all(merged, |segment| deregistration.check(segment))
    }
}

/// Turns the first refusal into an error.
fn check_all(segments: &[SegmentId], check: impl Fn(&SegmentId) -> Result<(), Refused>) -> Result<(), OperationError> {
    segments.iter().try_for_each(|segment| {
        check(segment).map_err(|refused| OperationError::Host { segment: segment.clone(), reason: refused.to_string() })
    })
}

impl CleanerStorage for LogStorage<'_> {
    fn sift(
        &mut self,
        segment: Seq,
        from: Offset,
        filter: &SharedFilter,
    ) -> Result<Option<FilterCounts>, OperationError> {
        self.compacting.sift_while(&[segment], from, filter, || !self.stopping.is_asked())
    }

    fn rewrite(&mut self, segments: &[Seq], filter: &SharedFilter, merge: Merge) -> Result<Rewritten, OperationError> {
        let should_continue = || !self.stopping.is_asked();
        if !self.dry {
            self.registry_timeout.map_or(Ok(()), |timeout| self.check_registry(segments, timeout))?;
            let mut prepared = Ok(());
            let may_swap = |merged: &[SegmentId]| {
                prepared = self.record_dropped_tombstones().and_then(|()| self.deregister(merged));
                prepared.is_ok()
            };
            let rewritten = self.compacting.rewrite_if(segments, filter, merge, should_continue, may_swap);
            return prepared.and(rewritten);
        }
        let sifted = self.compacting.sift_while(segments, Offset(0), filter, should_continue)?;
        let ended = if should_continue() { Rewritten::Changed } else { Rewritten::Stopped };
        Ok(sifted.map_or(ended, Rewritten::Unchanged))
    }

    fn start(&mut self) -> Option<Offset> {
        let found = self.store.find(&self.log.id().topic, self.log.id().partition).ok()?;
        found.map(|log| log.bounds().start)
    }
}
