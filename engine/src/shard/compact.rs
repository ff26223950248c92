//! Compact: adjacent sealed segments become one. Their files are read, and the one is written, beside the shard; here is said what they are, and
//! the one takes their place in a single edit, unless one of them has changed meanwhile. Appends do not wait for that, verbs do.

use super::command::LogNumber;
use super::leave::Leaving;
use super::shard::{Event, Shard};
use super::verb::Verdict;
use super::verbs::Finish;
use crate::config::sabotaged;
use crate::error::VerbError;
use crate::format::manifest::{Edit, ReleaseReason};
use crate::format::segment::SegmentFooter;
use crate::id::{Cleaned, LogId, Offset, Seq};
use crate::manifest::ManifestError;
use crate::pending::Answer;
use crate::removal::workers::compactor::Written;
use crate::segment::closed::Closed;
use crate::segment::group::{Basis, Group};
use crate::segment::scrub::Target;
use crate::segment::time::Latest;
use std::time::Duration;
use strandline_disk::{Disk, transfer};

/// So long the manifest is kept waiting by a deliberate defect that removes files before it knows: by then they are gone.
const TURNS_OF_SABOTAGE: usize = 500;

/// One file took the place of a group of segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Swapped {
    /// The last of them.
    pub last: Seq,
    /// Their logical bytes.
    pub bytes_before: u64,
    /// Its logical bytes.
    pub bytes_after: u64,
}

impl<D: Disk> Shard<D> {
    /// What these segments are, when they are adjacent, sealed and held by nobody, and that by which they were chosen still holds.
    pub(super) fn group(&mut self, number: LogNumber, seqs: &[Seq], basis: Basis) -> Verdict<Option<Group>> {
        let failures = self.siblings.failures.count();
        let log = &mut self.logs[number.0];
        let pinned = log.shared.pins.lowest();
        let is_pinned = |end: Offset| pinned.is_some_and(|pinned| pinned < end);
        let first = seqs.first().and_then(|first| log.closed.iter().position(|closed| closed.id.seq == *first));
        let Some(place) = first.filter(|_| log.epoch == basis.epoch && !is_pinned(basis.to)) else { return Ok(None) };
        let inputs: Vec<&Closed> = log.closed.iter().skip(place).take(seqs.len()).collect();
        // One that holds nothing may stand right at the start.
        let is_kept = |closed: &Closed| closed.end > log.start || closed.base >= log.start;
        let may_go = |closed: &Closed| closed.sealed && is_kept(closed) && !is_pinned(closed.end);
        let are_these = inputs.iter().map(|closed| &closed.id.seq).eq(seqs);
        let (Some(first), Some(last)) = (inputs.first(), inputs.last()) else { return Ok(None) };
        if !are_these || !inputs.iter().all(|closed| may_go(closed)) {
            return Ok(None);
        }
        let group = Group {
            inputs: inputs.iter().map(|closed| Target::from(*closed)).collect(),
            bytes: inputs.iter().map(|closed| closed.logical_bytes).sum(),
            basis,
            opened_at_ms: first.opened_at_ms,
            sealed_at_ms: last.sealed_at_ms,
            failures,
        };
        log.compacting = group.inputs.iter().map(|input| input.uid).collect();
        Ok(Some(group))
    }

    /// Puts the file that was written of a group in its place. `None` when the group is not what it was: then the file goes.
    pub(super) fn swap(
        &mut self,
        number: LogNumber,
        group: &Group,
        written: Written,
        answer: Answer<Verdict<Option<Swapped>>>,
    ) {
        let inputs: Vec<Seq> = group.inputs.iter().take(written.inputs).map(|input| input.segment.seq).collect();
        let now = self.group(number, &inputs, group.basis).map(|now| now.map(|now| now.inputs));
        self.logs[number.0].compacting = Vec::new();
        // Cut shorter meanwhile is still the same file.
        let is_same = |(now, then): (&Target, &Target)| now.uid == then.uid && now.end == then.end;
        let are_same = matches!(&now, Ok(Some(now)) if !now.is_empty() && now.iter().zip(&group.inputs).all(is_same));
        // A flush that failed meanwhile, of whatever file, may have dropped what was written; the sync after it answers well all the same.
        let failed = self.siblings.failures.since(group.failures);
        if !are_same || failed.is_some() {
            return answer.give(failed.map_or(Ok(None), |(_, source)| Err(VerbError::Disk(source))));
        }
        let log = &self.logs[number.0];
        let old: Vec<Closed> = log.closed.iter().filter(|closed| inputs.contains(&closed.id.seq)).cloned().collect();
        let Some(next) = merged(&old, &written) else { return answer.give(Ok(None)) };
        // Their sizes say nothing of the new file.
        self.to_shrink.retain(|(of, seq, _)| *of != number || !inputs.contains(seq));
        let mut edits = vec![Edit::Gone { uid: next.uid }, replaced(&next, &written.footer)];
        edits.extend(first_gap(&log.id, log.cleaned));
        edits.extend(old.iter().map(|old| Edit::released(&old.id, old.uid, old.generation, ReleaseReason::Superseded)));
        let is_early = sabotaged!(self.config, ReleaseBeforeSwap);
        if is_early {
            let gone = old.iter().map(|old| Leaving::from((old.id.seq, old.uid, old.generation)));
            self.remove_files(number, gone);
        }
        let (manifest, disk) = (self.edits.clone(), self.disk.clone());
        self.spawn_background(number, async move {
            for _ in 0..if is_early { TURNS_OF_SABOTAGE } else { 0 } {
                let _ = transfer::sleep(&disk, Duration::from_millis(1)).await;
            }
            let result = manifest.submit(edits).await;
            let finish = move |shard: &mut Shard<D>| shard.settle_swapped(number, (old, next), written, result, answer);
            Event::Changed { log: number, finish: Box::new(finish) as Finish<D> }
        });
    }

    fn settle_swapped(
        &mut self,
        number: LogNumber,
        (old, next): (Vec<Closed>, Closed),
        written: Written,
        result: Result<(), ManifestError>,
        answer: Answer<Verdict<Option<Swapped>>>,
    ) {
        if let Err(error) = result {
            tracing::warn!(segment = %next.id, %error, "a segment that was written anew did not take its place");
            if !matches!(error, ManifestError::Full { .. }) {
                written.successor.keep(); // It may stand in its place durably: the next open sees.
            }
            self.latch_what_the_manifest_took_along(&error);
            return answer.give(Err(error.into()));
        }
        written.successor.keep();
        let swapped = Swapped {
            last: old.last().map_or(next.id.seq, |last| last.id.seq),
            bytes_before: old.iter().map(|old| old.logical_bytes).sum(),
            bytes_after: next.logical_bytes,
        };
        let log = &mut self.logs[number.0];
        let place = log.closed.iter().position(|closed| closed.id == next.id).unwrap_or_default();
        log.closed.retain(|closed| !old.iter().any(|old| old.id == closed.id));
        let (bytes, commits) = log.shared.tail.evict_below(next.end);
        self.tail_budget.forget(number, bytes, commits);
        log.closed.insert(place.min(log.closed.len()), next);
        log.cleaned.get_or_insert_default();
        self.ahead.forget(number);
        if !sabotaged!(self.config, ReleaseBeforeSwap) {
            self.remove_files(number, old.iter().map(Leaving::from));
        }
        answer.give(Ok(Some(swapped)));
    }
}

/// The segment that these have become.
fn merged(old: &[Closed], written: &Written) -> Option<Closed> {
    let (first, last) = (old.first()?, old.last()?);
    Some(Closed {
        uid: written.successor.uid,
        generation: written.successor.generation,
        size: written.size,
        look_ahead: old.iter().map(|old| old.look_ahead).max().unwrap_or_default(),
        anchored: false,
        end: last.end,
        logical_bytes: written.footer.logical_bytes(),
        // As it stands now: it may have been restamped meanwhile.
        sealed_at_ms: last.sealed_at_ms,
        latest: Latest::of(&written.footer),
        loaded: None,
        known: None,
        ..first.clone()
    })
}

/// What the manifest is told with the first file of a log that may hold gaps. A release that knows none does not know this edit either: it refuses the store,
/// and does not take them for damage.
pub(super) fn first_gap(log: &LogId, cleaned: Option<Cleaned>) -> Option<Edit> {
    cleaned.is_none().then(|| Edit::Cleaned { log: log.clone(), cleaned: Cleaned::default() })
}

/// What the manifest is told of a segment that has a new file. The old one is released behind it.
pub(super) fn replaced(next: &Closed, footer: &SegmentFooter) -> Edit {
    Edit::Replaced {
        segment: next.id.clone(),
        uid: next.uid,
        generation: next.generation,
        size: next.size,
        look_ahead: next.look_ahead,
        written: false,
        base: next.base,
        end: next.end,
        opened_at_ms: next.opened_at_ms,
        logical_bytes: next.logical_bytes,
        first_store_time_ms: footer.first_store_time_ms,
        last_store_time_ms: footer.last_store_time_ms,
        sealed_at_ms: next.sealed_at_ms,
    }
}
