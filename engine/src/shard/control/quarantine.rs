//! Quarantines a log's oldest segment when the manifest lists it and the application does not.

use super::edit::Change;
use super::runner::{Blocks, Outcome, Runner};
use crate::error::{OperationError, OrphanError};
use crate::format::manifest::{Edit, ReleaseReason};
use crate::id::{Offset, Seq, Uid};
use crate::layout;
use crate::log::Meta;
use crate::manifest::state::ReleasedRecord;
use crate::pending::Answer;
use crate::removal::reclaim::pending::Outgoing;
use crate::removal::reclaim::release::FileRelease;
use crate::removal::reclaim::trash;
use crate::segment::closed::Closed;
use crate::shard::context::common::Claim;
use crate::shard::protocol::{OperationResult, OrphanResponse, QuarantineOutcome};
use strandline_disk::Disk;

pub(crate) struct Quarantine {
    outgoing: Outgoing,
    end: Offset,
    claim: Claim,
    reply: Answer<OrphanResponse<QuarantineOutcome>>,
}

impl Quarantine {
    pub(crate) fn edits(&self, meta: &Meta) -> Vec<Edit> {
        let FileRelease { uid, record: ReleasedRecord { segment, generation, reason, hold_until_ms }, .. } =
            self.outgoing.release.clone();
        let trim =
            Edit::StartOffset { log: segment.log.clone(), start: meta.start().max(self.end), epoch: meta.epoch() };
        vec![trim, Edit::Released { segment, uid, generation, reason, hold_until_ms }]
    }

    pub(crate) fn refuse(self, error: OperationError) {
        self.reply.give(Err(error.into()));
    }
}

impl<D: Disk> Runner<'_, D> {
    pub(crate) fn quarantine(
        &mut self,
        seq: Seq,
        uid: Uid,
        hold_until_ms: u64,
        reply: Answer<OrphanResponse<QuarantineOutcome>>,
    ) {
        let (closed, claim) = match self.claim_oldest(seq, uid) {
            Ok(Some(found)) => found,
            other => return reply.give(other.map(|_| QuarantineOutcome::Absent)),
        };
        let (segment, generation) = (closed.id.clone(), closed.generation);
        let record = ReleasedRecord { segment, generation, reason: ReleaseReason::Orphan, hold_until_ms };
        let outgoing = Outgoing::new(FileRelease::new(uid, record), &self.core.cx.common.services.pending);
        self.edit(Change::Quarantine(Box::new(Quarantine { outgoing, end: closed.end, claim, reply })));
    }

    /// `None` if the segment is already gone.
    fn claim_oldest(&self, seq: Seq, uid: Uid) -> OrphanResponse<Option<(&Closed, Claim)>> {
        let log = self.log();
        let (segment, name) = (log.segment_id(seq), log.segment_id(seq).to_string());
        let closed = match log.local_segment(seq) {
            Err(OperationError::NoSuchSegment { .. }) => {
                let newest = log.segments.active().map(|active| &active.id).or(log
                    .segments
                    .closed()
                    .back()
                    .map(|closed| &closed.id));
                let is_prepared = newest.is_none_or(|newest| seq > newest.seq);
                return if is_prepared { Err(OrphanError::Known { name, segment }) } else { Ok(None) };
            }
            found => found?,
        };
        if closed.uid != uid {
            return Err(OrphanError::Changed { name, reason: "its file was replaced".to_owned() });
        }
        if let Some(oldest) = log.segments.closed().front().filter(|oldest| oldest.id.seq != seq) {
            return Err(OperationError::NotOldest { segment, oldest: oldest.id.clone() }.into());
        }
        if log.is_pinned_below(closed.end) {
            return Err(OrphanError::Pinned { segment });
        }
        if self.segments.shrinking(self.number) == Some(seq) {
            return Err(OrphanError::Changed { name, reason: "its file is being shrunk".to_owned() });
        }
        let claim = self.core.cx.common.claim(vec![segment]).map_err(|segment| OrphanError::Known { name, segment })?;
        Ok(Some((closed, claim)))
    }

    /// The log forgets the segment before its directory moves, so that no read looks for it.
    pub(crate) fn move_to_trash(&mut self, quarantine: Quarantine) {
        let (env, uid) = (self.core.cx.env(), quarantine.outgoing.release.uid);
        self.log_mut().segments.remove([(quarantine.outgoing.release.record.segment.seq, uid)]);
        self.log_mut().trim(quarantine.end);
        self.invalidate_caches(Some(quarantine.end));
        let name = layout::directory_name(&quarantine.outgoing.release.record.segment);
        let moved = async move { trash::move_in(&env.disk, &trash::open(&env.disk).await?, (&name, uid)).await };
        self.spawn(Blocks::Nothing, async move {
            Outcome::Quarantined(quarantine, moved.await.map(drop).map_err(OperationError::from))
        });
    }

    pub(crate) fn complete_quarantine(
        &mut self,
        Quarantine { outgoing, claim, reply, .. }: Quarantine,
        result: OperationResult<()>,
    ) {
        self.core.fail_on_flush_error(&result);
        let (common, FileRelease { uid, record, .. }) = (&self.core.cx.common, outgoing.release.clone());
        drop(outgoing);
        match result {
            Ok(()) => _ = common.held.put(uid, None),
            // Its name stays reserved, and the next open moves it.
            Err(_) => common.services.pending.note(std::iter::once((uid, &record))),
        }
        drop(claim);
        reply.give(result.map(|()| QuarantineOutcome::Held(uid)).map_err(OrphanError::from));
    }
}
