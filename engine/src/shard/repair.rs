//! Repair: what verifies of a damaged segment takes its place, in a file of a newer generation. The damaged file gets another name first, and is kept as it is.
//!
//! Appends do not wait for it, verbs do. A crash at any step leaves the segment in the one file or in the other, and never the damaged one without a name.

use super::command::LogNumber;
use super::compact::{first_gap, replaced};
use super::descriptors::Descriptors;
use super::leave::Leaving;
use super::shard::{Event, Shard};
use super::siblings::Siblings;
use super::verb::{Repaired, Rot, Verdict};
use super::verbs::Finish;
use crate::error::{ManifestError, VerbError};
use crate::format::manifest::{Edit, ReleaseReason};
use crate::format::segment::{SegmentFooter, SegmentHeader, SegmentState};
use crate::host::{Refusal, SharedHost};
use crate::id::{Epoch, SegmentId, Seq, StoreId};
use crate::manifest::Edits;
use crate::pending::Answer;
use crate::removal::workers::successor::Successor;
use crate::segment::aside;
use crate::segment::closed::Closed;
use crate::segment::rewrite::NotRewritten;
use crate::segment::salvage::{self, Diagnosis};
use crate::segment::time::Latest;
use std::cell::Cell;
use std::sync::Arc;
use strandline_disk::{BLOCK, Disk, File, transfer};

/// A segment that stands in another file from now on.
struct Mended {
    next: Closed,
    found: Diagnosis,
    aside: String,
}

impl<D: Disk> Shard<D> {
    /// Looks through a closed segment, and puts what verifies of it in its place where not all does.
    pub(super) fn repair(&mut self, number: LogNumber, seq: Seq, answer: Answer<Verdict<Repaired>>) {
        let closed = match self.may_be_repaired(number, seq) {
            Ok(closed) => closed,
            Err(error) => return answer.give(Err(error)),
        };
        // Its size says nothing of the new file.
        self.to_shrink.retain(|(of, other, _)| (*of, *other) != (number, seq));
        self.logs[number.0].files_in_use = true;
        let mending = Mending {
            disk: self.disk.clone(),
            edits: self.edits.clone(),
            store: self.store,
            siblings: self.siblings.clone(),
            host: self.config.host.clone(),
            descriptors: self.descriptors.clone(),
            epoch: self.logs[number.0].epoch,
            now_ms: self.siblings.clock.latest_ms(self.now),
            first_gap: first_gap(&self.logs[number.0].id, self.logs[number.0].cleaned),
            fenced: Cell::new(false),
        };
        self.spawn_background(number, async move {
            let result = mending.run(&closed).await;
            let fenced = mending.fenced.get();
            let finish = move |shard: &mut Shard<D>| {
                let log = &mut shard.logs[number.0];
                log.files_in_use = false;
                if let Some(closed) = log.closed_at_mut(seq) {
                    closed.fenced |= fenced;
                }
                shard.settle_repaired(number, closed, result, answer);
            };
            Event::Changed { log: number, finish: Box::new(finish) as Finish<D> }
        });
    }

    fn may_be_repaired(&self, number: LogNumber, seq: Seq) -> Verdict<Closed> {
        let log = &self.logs[number.0];
        let segment = SegmentId { log: log.id.clone(), seq };
        let is_head = log.active.as_ref().is_some_and(|active| active.id.seq == seq)
            || log.dormant.as_ref().is_some_and(|dormant| dormant.seq == seq);
        if is_head {
            return Err(VerbError::NotSealed { segment });
        }
        // What lies before the start is on its way out.
        let closed = log.closed_at(seq).filter(|closed| closed.end > log.start);
        closed.map(Closed::unopened).ok_or(VerbError::NoSuchSegment { segment })
    }

    fn settle_repaired(
        &mut self,
        number: LogNumber,
        old: Closed,
        result: Verdict<Option<Mended>>,
        answer: Answer<Verdict<Repaired>>,
    ) {
        self.heed_failure(&result);
        let mended = match result {
            Ok(Some(mended)) => mended,
            Ok(None) => return answer.give(Ok(Repaired { rot: Vec::new(), index: None, aside: None })),
            Err(error) => return answer.give(Err(error)),
        };
        let Mended { next, found: Diagnosis { damage, index, .. }, aside } = mended;
        let rot = damage.into_iter().map(|damage| Rot::of(&old.id, damage)).collect();
        let log = &mut self.logs[number.0];
        let (bytes, commits) = log.shared.tail.evict_below(next.end);
        self.tail_budget.forget(number, bytes, commits);
        log.cleaned.get_or_insert_default();
        if let Some(closed) = log.closed_at_mut(old.id.seq) {
            *closed = next;
        }
        self.seals.failed.remove(&(number, old.id.seq)); // It has its footer.
        self.ahead.forget(number);
        self.remove_files(number, [Leaving::from(&old)]);
        answer.give(Ok(Repaired { rot, index, aside: Some(aside) }));
    }
}

/// What a repair needs, owned.
struct Mending<D> {
    disk: D,
    edits: Edits,
    store: StoreId,
    siblings: Arc<Siblings>,
    host: Option<SharedHost>,
    descriptors: Descriptors,
    epoch: Epoch,
    now_ms: u64,
    /// For the manifest: what is damaged is a gap from then on.
    first_gap: Option<Edit>,
    /// The manifest was told that the segment is damaged.
    fenced: Cell<bool>,
}

impl<D: Disk> Mending<D> {
    /// `None` where the segment is whole.
    async fn run(&self, closed: &Closed) -> Verdict<Option<Mended>> {
        // The damaged file, the new one, and the directories of both names.
        let _room = self.descriptors.room(5).await?;
        let found = salvage::diagnose(&self.disk, closed).await?;
        if found.is_well() {
            return Ok(None);
        }
        self.register(&closed.id).await?;
        let beside = (closed.uid, closed.generation);
        let removal = &self.siblings.removal;
        let (made, file, directory) = Successor::begin((&self.disk, &self.edits, removal), &closed.id, beside).await?;
        let failures = self.siblings.failures.count();
        let (next, footer) = self.write(closed, &found, (&made, file)).await?;
        // Without its name the file could be gone when the manifest knows it.
        transfer::sync_directory(&self.disk, &directory).await?;
        self.fence(closed, &found).await?;
        let aside = aside::keep(&self.disk, &closed.id, closed.generation, closed.uid).await?;
        // A flush that failed meanwhile, of whatever file, may have dropped what was written here; the sync after it answers well all the same.
        if let Some((_, source)) = self.siblings.failures.since(failures) {
            return Err(VerbError::Disk(source));
        }
        let mut edits = taking_its_place(closed, &next, &footer);
        edits.extend(self.first_gap.clone());
        let taken = self.edits.submit(edits).await;
        if !matches!(taken, Err(ManifestError::Full { .. })) {
            made.keep(); // After another error it may stand in its place durably: the next open sees.
        }
        taken?;
        Ok(Some(Mended { next, found, aside }))
    }

    /// Has the manifest know of a segment without a footer that it is damaged. Else the next open would mean to write into its file, which nobody does once
    /// that has two names, and would take its log for failed.
    async fn fence(&self, closed: &Closed, found: &Diagnosis) -> Verdict<()> {
        if !closed.sealed && !closed.fenced {
            let (segment, end_position) = (closed.id.clone(), found.data_end());
            self.edits.submit(vec![Edit::Fenced { segment, end: closed.end, end_position }]).await?;
            self.fenced.set(true);
        }
        Ok(())
    }

    /// Retention may have struck it out in the host's list: what is written then would be an orphan.
    async fn register(&self, segment: &SegmentId) -> Verdict<()> {
        let Some(host) = &self.host else { return Ok(()) };
        let (answer, answered) = crate::pending::pair();
        host.0.register(segment, answer);
        answered.await.map_err(|Refusal { reason }| VerbError::Host { segment: segment.clone(), reason })
    }

    async fn write(
        &self,
        closed: &Closed,
        found: &Diagnosis,
        (made, file): (&Successor, File),
    ) -> Verdict<(Closed, SegmentFooter)> {
        let Successor { uid, generation, .. } = *made;
        let bytes = found.data_end().0 + found.data_end().0 / 64 + 4 * BLOCK as u64;
        transfer::allocate(&self.disk, &file, bytes.next_multiple_of(BLOCK as u64)).await?;
        let header = |size| SegmentHeader {
            uid,
            store: self.store,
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
        let written = salvage::salvage(&self.disk, (closed, found), (file, uid), sealed_at_ms, header).await;
        let (footer, size) = written.map_err(|error| match error {
            NotRewritten::Disk(source) => VerbError::from(source),
            NotRewritten::Damaged(position) => VerbError::Damaged { segment: closed.id.clone(), position },
        })?;
        let next = Closed {
            uid,
            generation,
            size,
            anchored: false,
            sealed: true,
            fenced: false,
            logical_bytes: footer.logical_bytes(),
            sealed_at_ms,
            latest: Latest::of(&footer),
            loaded: None,
            known: None,
            ..closed.clone()
        };
        Ok((next, footer))
    }
}

/// What the manifest is told when the segment has its new file. One that had no footer is begun and sealed once more: only what is sealed can be replaced.
fn taking_its_place(old: &Closed, next: &Closed, footer: &SegmentFooter) -> Vec<Edit> {
    let free = Edit::Gone { uid: next.uid };
    let released = Edit::released(&old.id, old.uid, old.generation, ReleaseReason::Superseded);
    if old.sealed {
        return vec![free, replaced(next, footer), released];
    }
    let segment = next.id.clone();
    let (uid, generation, size, look_ahead) = (next.uid, next.generation, next.size, next.look_ahead);
    let prepared = Edit::Prepared { segment: segment.clone(), uid, generation, size, look_ahead, written: false };
    let live = Edit::Live { segment: segment.clone(), base: next.base, opened_at_ms: next.opened_at_ms };
    let sealed = Edit::Sealed {
        segment,
        end: next.end,
        logical_bytes: next.logical_bytes,
        first_store_time_ms: footer.first_store_time_ms,
        last_store_time_ms: footer.last_store_time_ms,
        sealed_at_ms: next.sealed_at_ms,
    };
    vec![free, released, prepared, live, sealed]
}
