//! Rebuilds a corrupt segment from its valid batches and its copy in the bucket, in a file of the next generation.
//!
//! The corrupt file is kept under a hard link first. After a crash at any step the segment is in one file or the other.

use super::compact::{first_gap, replaced};
use super::runner::{Blocks, Outcome, Reply, Runner};
use crate::error::OperationError;
use crate::format::manifest::{Edit, PolicyEdit, ReleaseReason};
use crate::format::provenance::{Provenance, ProvenanceChange};
use crate::format::segment::{SegmentFooter, SegmentHeader, SegmentState};
use crate::host::Refusal;
use crate::id::{Epoch, Offset, Seq};
use crate::manifest::ManifestError;
use crate::removal::workers::successor::Successor;
use crate::role::StoredRole;
use crate::segment::aside;
use crate::segment::closed::Closed;
use crate::segment::salvage::{Diagnosis, Predecessors, find_predecessor};
use crate::segment::time::Latest;
use crate::segment::writer::SegmentWriter;
use crate::shard::context::Env;
use crate::shard::protocol::{Corruption, Loss, OperationResult, Repaired};
use crate::shard::segments::release::{ReleasedFile, remove_files};
use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use strandline_disk::{BLOCK, Disk, File, files, transfer};

struct Rebuilt {
    next: Closed,
    found: Diagnosis,
    aside: Option<String>,
    /// Set if the log is now marked as damaged.
    provenance: Option<Provenance>,
}

pub(crate) struct RepairDone {
    old: Closed,
    fenced: bool,
    result: OperationResult<Option<Rebuilt>>,
    reply: Reply<Repaired>,
}

impl<D: Disk> Runner<'_, D> {
    pub(crate) fn repair(&mut self, seq: Seq, loss: Loss, predecessors: Predecessors, reply: Reply<Repaired>) {
        let (log, cx) = (self.log(), &self.core.cx);
        if log.segments.is_active(seq) || log.segments.is_idle(seq) {
            return reply.give(Err(OperationError::NotSealed { segment: log.segment_id(seq) }));
        }
        let Some(old) = log.segments.get(seq).filter(|closed| closed.end > log.meta.start()).map(Closed::unopened)
        else {
            return reply.give(Err(OperationError::NoSuchSegment { segment: log.segment_id(seq) }));
        };
        // Corruption in transit looks the same, and a repair would permanently delete those records.
        if let Some(Err(error)) = old.evicted.as_ref().map(|_| log.local_segment(seq)) {
            return reply.give(Err(error));
        }
        if loss == Loss::Refused && old.uploaded.is_none() && predecessors.iter().next().is_none() {
            return reply.give(Ok(Repaired { corruption: Vec::new(), index: None, aside: None }));
        }
        let (epoch, first_gap) = (log.meta.epoch(), first_gap(&log.id, log.meta.cleaned()));
        let has_role = log.meta.fence().and_then(StoredRole::from_fence).is_some();
        let repair = RepairTask {
            provenance: has_role.then(|| log.shared.replica.with(|replica| replica.provenance())),
            env: cx.env(),
            loss,
            predecessors,
            start: log.meta.start(),
            epoch,
            now_ms: cx.seal_time_ms(),
            first_gap,
            fenced: Cell::new(false),
        };
        self.segments.cancel_shrinks(self.number, |other| other == seq);
        self.log_mut().gate.set_linking(true);
        self.spawn(Blocks::Operations, async move {
            let result = repair.run(&old).await;
            Outcome::Repaired(RepairDone { old, fenced: repair.fenced.get(), result, reply })
        });
    }

    pub(crate) fn complete_repair(&mut self, RepairDone { old, fenced, result, reply }: RepairDone) {
        self.log_mut().gate.set_linking(false);
        if let Some(closed) = self.log_mut().segments.get_mut(old.id.seq) {
            closed.fenced |= fenced;
        }
        self.core.fail_on_flush_error(&result);
        let Rebuilt { next, found: Diagnosis { damage, index, .. }, aside, provenance } = match result {
            Ok(Some(rebuilt)) => rebuilt,
            other => return reply.give(other.map(|_| Repaired { corruption: Vec::new(), index: None, aside: None })),
        };
        // Before the hole can be read, so that no replica copies it.
        if let Some(provenance) = provenance {
            let shared = &self.log().shared;
            shared.replica.with(|replica| replica.set_provenance(provenance));
            shared.access.is_leading.store(false, Ordering::SeqCst);
            shared.wake_tailing_readers();
        }
        self.install(next);
        self.segments.clear_seal_error(self.number, old.id.seq);
        remove_files(self.core, self.number, [ReleasedFile::from(&old)]);
        let corruption = damage.into_iter().map(|damage| Corruption::of(&old.id, damage)).collect();
        reply.give(Ok(Repaired { corruption, index, aside }));
    }
}

struct RepairTask<D> {
    env: Rc<Env<D>>,
    loss: Loss,
    predecessors: Predecessors,
    start: Offset,
    epoch: Epoch,
    now_ms: u64,
    /// Records in the manifest that the log may have gaps from now on.
    first_gap: Option<Edit>,
    /// That of a log with a role.
    provenance: Option<Provenance>,
    /// Set once the manifest records the segment as corrupt.
    fenced: Cell<bool>,
}

impl<D: Disk> RepairTask<D> {
    /// `None` if the segment is intact.
    async fn run(&self, closed: &Closed) -> OperationResult<Option<Rebuilt>> {
        // The old file, the new one, and the directories of both links.
        let _permit = self.env.descriptors.reserve(5).await?;
        let mut found = Diagnosis::of(&self.env.disk, closed).await?;
        if found.is_intact() {
            return Ok(None);
        }
        // Retention may have removed it from the application's list.
        self.env
            .register(&closed.id)
            .await
            .map_err(|Refusal { reason }| OperationError::Host { segment: closed.id.clone(), reason })?;
        let (successor, file, directory) =
            Successor::begin(&self.env.disk, &self.env.edits, &self.env.common.services, closed).await?;
        let failures = self.env.common.failures.count();
        let (next, footer) = self.write(closed, &mut found, (&successor, file)).await?;
        // A file that cannot be opened may yet be intact.
        let may_lose = self.loss == Loss::Accepted && found.has_file();
        if let Some(lost) = found.damage.iter().find(|damage| damage.from < damage.to && !may_lose) {
            return Err(OperationError::Damaged { segment: closed.id.clone(), position: lost.position });
        }
        // The directory entry must be durable before the manifest refers to the file.
        transfer::sync_directory(&self.env.disk, &directory).await?;
        self.fence(closed, &found).await?;
        let keep = aside::keep(&self.env.disk, &closed.id, closed.generation, closed.uid);
        let aside = if may_lose { Some(keep.await?) } else { None };
        self.env.await_other_flushes().await;
        self.env.check_flushes_since(failures)?;
        let mut edits = replacement_edits(closed, &next, &footer);
        edits.extend(self.first_gap.clone());
        // In the same commit, so that no crash leaves the remaining rows looking complete.
        if found.damage.iter().any(|damage| damage.from < damage.to)
            && let Some(policies) = &self.env.common.policies
            && let Some(name) = policies.read().loss_marker(&closed.id.log.topic)
        {
            edits.push(Edit::Policy(PolicyEdit::Defined { name, policy: Default::default() }));
        }
        let provenance = self.provenance_after(&found);
        edits.extend(provenance.map(|provenance| Edit::Provenance { log: closed.id.log.clone(), provenance }));
        let committed = self.env.edits.submit(edits).await;
        if !matches!(committed, Err(ManifestError::Full { .. })) {
            successor.keep(); // The edit may be durable despite the error; the next open decides.
        }
        committed?;
        Ok(Some(Rebuilt { next, found, aside, provenance }))
    }

    /// The mark of a replicated log that loses records.
    fn provenance_after(&self, found: &Diagnosis) -> Option<Provenance> {
        let loses_records = found.damage.iter().any(|damage| damage.from.max(self.start) < damage.to);
        if !loses_records {
            return None;
        }
        Some(self.provenance?.changed(ProvenanceChange::Damaged, self.start))
    }

    /// Records an unsealed segment as damaged. Otherwise the next open would try to write to the now hard-linked file
    /// and fail the log.
    async fn fence(&self, closed: &Closed, found: &Diagnosis) -> OperationResult<()> {
        if !closed.sealed && !closed.fenced {
            let (segment, end_position) = (closed.id.clone(), found.data_end());
            self.env.edits.submit(vec![Edit::Fenced { segment, end: closed.end, end_position }]).await?;
            self.fenced.set(true);
        }
        Ok(())
    }

    async fn write(
        &self,
        closed: &Closed,
        found: &mut Diagnosis,
        (successor, file): (&Successor, File),
    ) -> OperationResult<(Closed, SegmentFooter)> {
        let Successor { uid, generation, .. } = *successor;
        let bytes = found.data_end().0 + found.data_end().0 / 64 + 4 * BLOCK as u64;
        files::allocate(&self.env.disk, &file, bytes.next_multiple_of(BLOCK as u64)).await?;
        let header = |size| SegmentHeader {
            uid,
            store: self.env.store,
            state: SegmentState::Live,
            segment: closed.id.clone(),
            generation,
            base: closed.base,
            opened_at_ms: closed.opened_at_ms,
            epoch: self.epoch,
            size,
            look_ahead: closed.look_ahead,
        };
        let sealed_at_ms = if closed.sealed { closed.sealed_at_ms } else { self.now_ms };
        let mut writer = SegmentWriter::new(self.env.disk.clone(), file, uid, closed.base);
        let predecessor = find_predecessor(&self.env.disk, &self.env.common.remote, closed, &self.predecessors).await?;
        found
            .salvage(&self.env.disk, closed, predecessor.or(closed.remote_copy()), self.start, &mut writer)
            .await
            .map_err(|error| error.in_segment(&closed.id))?;
        let (footer, size) = writer.finish((closed.end, sealed_at_ms), None, header).await?;
        let next = Closed {
            uid,
            generation,
            size,
            prewritten: false,
            sealed: true,
            fenced: false,
            logical_bytes: footer.logical_bytes(),
            sealed_at_ms,
            latest: Latest::of(&footer),
            loaded: None,
            known: None,
            uploaded: None,
            ..closed.clone()
        };
        Ok((next, footer))
    }
}

/// The edits that install the new file. An unsealed segment is reopened and sealed first, as `Replaced` requires.
fn replacement_edits(old: &Closed, next: &Closed, footer: &SegmentFooter) -> Vec<Edit> {
    let free = Edit::Gone { uid: next.uid };
    let released = Edit::released(&old.id, old.uid, old.generation, ReleaseReason::Superseded);
    if old.sealed {
        return vec![free, replaced(next, footer), released];
    }
    let segment = next.id.clone();
    let (uid, generation, size, look_ahead) = (next.uid, next.generation, next.size, next.look_ahead);
    let prepared = Edit::Prepared { segment: segment.clone(), uid, generation, size, look_ahead, written: false };
    let live = Edit::Live { segment, base: next.base, opened_at_ms: next.opened_at_ms };

    vec![free, released, prepared, live, next.sealed_edit(footer)]
}
