//! The shard's part of compaction: it describes a group of sealed segments, the compactor rewrites them on its own
//! thread, and the result replaces them in one manifest commit unless they changed meanwhile.

use super::inspect::state_of;
use super::runner::{Blocks, Outcome, Reply, Runner};
use crate::config::sabotaged;
use crate::format::manifest::{Edit, ReleaseReason};
use crate::format::segment::SegmentFooter;
use crate::id::{Cleaned, LogId, Seq};
use crate::log::Log;
use crate::manifest::ManifestError;
use crate::removal::workers::compactor::Written;
use crate::segment::closed::Closed;
use crate::segment::group::{Basis, Group};
use crate::segment::scrub::Target;
use crate::segment::time::Latest;
use crate::shard::protocol::{Admitted, SegmentState, Swapped};
use crate::shard::segments::release::{ReleasedFile, remove_files};
use std::time::Duration;
use strandline_disk::{Disk, transfer};

/// How long the `ReleaseBeforeSwap` defect delays its edit, so that the files are gone by then.
const SABOTAGE_DELAY_MS: usize = 500;

pub(crate) struct Swap {
    old: Vec<Closed>,
    next: Closed,
    written: Written,
    reply: Reply<Option<Swapped>>,
}

impl<D: Disk> Runner<'_, D> {
    /// Describes `seqs` if they are adjacent, sealed and unpinned, and `basis` still holds.
    pub(crate) fn group(&mut self, seqs: &[Seq], basis: Basis) -> Option<Group> {
        let (failures, log) = (self.core.cx.common.failures.count(), self.log_mut());
        let inputs = log.segments.closed().range(log.segments.index_of(*seqs.first()?)?..);
        let (inputs, start) = (inputs.take(seqs.len()).collect::<Vec<_>>(), log.meta.start());
        let (first, last) = (inputs.first()?, inputs.last()?);
        // An empty segment may sit exactly at the start.
        let is_live = |closed: &&Closed| closed.sealed && (closed.end > start || closed.base >= start);
        let are_valid = inputs.iter().map(|closed| &closed.id.seq).eq(seqs) && inputs.iter().all(is_live);
        if !are_valid || log.meta.epoch() != basis.epoch || log.is_pinned_below(basis.to.max(last.end)) {
            return None;
        }
        let group = Group {
            inputs: inputs.iter().map(|closed| Target::from(*closed)).collect(),
            bytes: inputs.iter().map(|closed| closed.logical_bytes).sum(),
            basis,
            opened_at_ms: first.opened_at_ms,
            sealed_at_ms: last.sealed_at_ms,
            failures,
        };
        log.segments.set_compacting(group.inputs.iter().map(|input| input.uid).collect());
        Some(group)
    }

    /// Replaces a group by the file written from it. Responds with `None`, and drops the file, if the group changed.
    pub(crate) fn swap(&mut self, group: &Group, written: Written, reply: Reply<Option<Swapped>>) {
        let seqs: Vec<Seq> = group.inputs.iter().take(written.inputs).map(|input| input.segment.seq).collect();
        // A shrunk file counts as unchanged.
        let is_same = |(now, then): (&Target, &Target)| now.uid == then.uid && now.end == then.end;
        let unchanged =
            self.group(&seqs, group.basis).is_some_and(|now| now.inputs.iter().zip(&group.inputs).all(is_same));
        self.log_mut().segments.set_compacting(Vec::new());
        let (log, env) = (self.log(), self.core.cx.env());
        if !written.successor.belongs_to(&env.common.services) {
            return reply.give(Ok(None));
        }
        if let Err(error) = env.check_flushes_since(group.failures) {
            return reply.give(Err(error));
        }
        let old: Vec<Closed> = seqs.iter().filter_map(|seq| log.segments.get(*seq)).cloned().collect();
        let Some(next) = merged(&old, &written).filter(|_| unchanged) else { return reply.give(Ok(None)) };
        let offsets = written.footer.base..written.footer.end;
        assert_eq!(offsets, next.base..next.end, "the new file of {} spans the segments that it replaces", next.id);
        let mut edits = vec![Edit::Gone { uid: next.uid }, replaced(&next, &written.footer)];
        edits.extend(first_gap(&log.id, log.meta.cleaned()));
        edits.extend(old.iter().map(|old| Edit::released(&old.id, old.uid, old.generation, ReleaseReason::Superseded)));
        self.segments.cancel_shrinks(self.number, |seq| seqs.contains(&seq));
        env.common.services.scheduler.note_overhead(next.size);
        let releases_early = sabotaged!(env.config, ReleaseBeforeSwap);
        if releases_early {
            remove_files(
                self.core,
                self.number,
                old.iter().map(|old| ReleasedFile::unrecyclable(old.id.seq, old.uid, old.generation)),
            );
        }
        self.spawn(Blocks::Operations, async move {
            for _ in 0..if releases_early { SABOTAGE_DELAY_MS } else { 0 } {
                let _ = transfer::sleep(&env.disk, Duration::from_millis(1)).await;
            }
            Outcome::Swapped(Swap { old, next, written, reply }, env.edits.submit(edits).await)
        });
    }

    pub(crate) fn complete_swap(
        &mut self,
        Swap { old, next, written, reply }: Swap,
        result: Result<(), ManifestError>,
    ) {
        if !matches!(result, Err(ManifestError::Full { .. })) {
            written.successor.keep(); // After any other error the edit may be durable; the next open decides.
        }
        if let Err(error) = result {
            tracing::warn!(segment = %next.id, %error, "cannot commit a compacted segment");
            self.core.fail_on_flush_error(&error);
            return reply.give(Err(error.into()));
        }
        let swapped = Swapped {
            last: old.last().unwrap_or(&next).id.seq,
            bytes_before: old.iter().map(|old| old.logical_bytes).sum(),
            bytes_after: next.logical_bytes,
        };
        // A trim may have released the first inputs meanwhile.
        if self.log().segments.get(next.id.seq).is_none() {
            self.log_mut().segments.push_front(next.clone());
        }
        self.install(next);
        self.log_mut().segments.remove(old.iter().map(|old| (old.id.seq, old.uid)));
        if !sabotaged!(self.core.cx.config, ReleaseBeforeSwap) {
            remove_files(self.core, self.number, old.iter().map(ReleasedFile::from));
        }
        reply.give(Ok(Some(swapped)));
    }

    /// Puts a rewritten segment, which may have gaps, in place of the one with its number.
    pub(crate) fn install(&mut self, next: Closed) {
        self.invalidate_caches(Some(next.end));
        let log = self.log_mut();
        log.shared.replica.rewrites.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
        log.meta.allow_gaps();
        log.segments.replace(next);
    }
}

/// Limits reported compaction progress to what can be true: sealed segments, below any truncation since the last report.
///
/// Example: a pass compacts up to 100 while the log is truncated to 50 and grows back to 120. Accepting 100 would let a
/// new tombstone at 70 be removed before the value at 60.
pub(crate) fn clamp_progress(log: &Log<Admitted>, cleaned: Cleaned) -> Cleaned {
    let is_done = |closed: &&Closed| matches!(state_of(log, closed), SegmentState::Sealed | SegmentState::Damaged);
    let sealed = log.segments.closed().iter().take_while(is_done).filter(|closed| closed.sealed);
    let sealed_end = sealed.last().map_or(log.meta.start(), |closed| closed.end);
    let cleaned = cleaned.below(log.meta.truncated_since_cleaned().map_or(sealed_end, |cut| cut.min(sealed_end)));
    // A key map that started after the clean part would skip the records in between.
    Cleaned { map_from: cleaned.map_from.min(cleaned.to), ..cleaned }
}

/// The segment that replaces `old`.
fn merged(old: &[Closed], written: &Written) -> Option<Closed> {
    let (first, last) = (old.first()?, old.last()?);
    Some(Closed {
        uid: written.successor.uid,
        generation: written.successor.generation,
        size: written.size,
        look_ahead: old.iter().map(|old| old.look_ahead).max().unwrap_or_default(),
        prewritten: false,
        end: last.end,
        logical_bytes: written.footer.logical_bytes(),
        // The current value, in case it was restamped meanwhile.
        sealed_at_ms: last.sealed_at_ms,
        latest: Latest::of(&written.footer),
        loaded: None,
        known: None,
        evicted: None,
        uploaded: None,
        ..first.clone()
    })
}

/// The edit to commit with a log's first offset gap. Releases without gap support do not know it, so they refuse to
/// open the store instead of reporting corruption.
pub(crate) fn first_gap(log: &LogId, cleaned: Option<Cleaned>) -> Option<Edit> {
    cleaned.is_none().then(|| Edit::Cleaned { log: log.clone(), cleaned: Cleaned::default() })
}

/// The edit that installs a new file. The old file's release must follow it.
pub(crate) fn replaced(next: &Closed, footer: &SegmentFooter) -> Edit {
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
