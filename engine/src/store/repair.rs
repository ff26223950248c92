//! Repairs a corrupt segment by rebuilding it from its valid batches. The original file is kept.

use super::audited::{AuditEvent, Audited};
use super::store::Store;
use crate::error::OperationError;
use crate::format::object::Objects;
use crate::id::SegmentId;
use crate::outlined;
use crate::segment::salvage::Predecessors;
use crate::shard::protocol::{Loss, Operation, OperationResult, Repaired};

impl Store {
    /// Verifies a segment and, if it is corrupt, rebuilds it from its valid batches, sealing it first if it is active.
    /// Records keep their offsets and reads skip the lost ones. The original file is kept under `aside/`, where only
    /// `erase_within` deletes it. Damaged records of an uploaded segment are taken from the bucket, which must be
    /// reachable. Audited under `actor`.
    ///
    /// For a rewritten segment, `published` is the upload from before the rewrite, if the bucket's catalog lists it.
    ///
    /// # Errors
    /// [`OperationError::NoSuchLog`], [`OperationError::NoSuchSegment`], [`OperationError::LogFailed`],
    /// [`OperationError::Host`], or a disk or manifest error. The segment is either unchanged or fully repaired.
    pub fn repair_segment(
        &self,
        segment: &SegmentId,
        published: Option<Objects>,
        actor: &str,
    ) -> Result<Audited<Repaired>, OperationError> {
        let aside = |done: Option<&Repaired>| done.and_then(|repaired| repaired.aside.clone());
        let event =
            |done: Option<&Repaired>| AuditEvent::SegmentRepaired { segment: segment.clone(), aside: aside(done) };
        self.audited(actor, || self.repair(segment, published), |done, base| event(done).record(base))
    }

    /// For a rewritten segment that is not uploaded yet: the earlier uploads, pending deletion, that may have its
    /// records.
    fn predecessors(&self, segment: &SegmentId) -> OperationResult<Vec<Objects>> {
        if !self.tiers().is_used() || self.policies().stored().cleanup(&segment.log.topic).compacts() {
            return Ok(Vec::new());
        }
        let (_, state) = self.tiers().state().wait()?;
        let record = state.record(segment).filter(|record| !record.tier.location.is_uploaded());
        let mut all = Vec::from_iter(state.remote.deletions.values().map(|deletion| deletion.objects));
        all.retain(|objects| record.is_some_and(|record| objects.generation < record.generation));
        outlined::sort_by_key(&mut all, |objects| objects.generation); // A later upload may be incomplete.
        Ok(all)
    }

    fn repair(&self, segment: &SegmentId, published: Option<Objects>) -> OperationResult<Repaired> {
        let (log, seq) = (self.log_of(segment)?, segment.seq);
        let predecessors = Box::new(Predecessors { published, candidates: self.predecessors(segment)? });
        let request = || {
            log.request(|reply| Operation::Repair {
                seq,
                loss: Loss::Accepted,
                predecessors: predecessors.clone(),
                reply,
            })
            .wait()
        };
        match request() {
            Err(OperationError::NotSealed { .. }) => {
                // Sealing a corrupt segment may fail, but it stops taking appends either way.
                if !log.verify(Some(seq)).wait().is_ok_and(|verified| verified.corruption.is_empty()) {
                    let _ = log.seal().wait();
                    return request();
                }
                Ok(Repaired { corruption: Vec::new(), index: None, aside: None })
            }
            result => result,
        }
    }
}
