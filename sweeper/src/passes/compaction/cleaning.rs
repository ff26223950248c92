//! Compacts one log.
//!
//! The first phase maps each key in the dirty part to its latest offset. The second rewrites segments oldest first, so
//! a tombstone is never removed before the values it deletes. An interrupted compaction keeps its progress.

use super::filters::{MapFilter, RetainFilter, Tombstones};
use crate::passes::decide::{
    Group, GroupLimits, KeyMap, Mapping, Prediction, Segment, State, Survivors, Terms, first_group,
};
use crate::passes::runtime::stopping::Stopping;
use antidote::Mutex;
use std::sync::Arc;
use std::time::Instant;
use strandline::id::Seq;
use strandline::{Cleaned, FilterCounts, Merge, Offset, OperationError, Rewritten, SharedFilter};

pub use super::filters::Tally;

/// Storage access to the log being compacted.
pub trait CleanerStorage {
    /// Feeds a segment's records to a filter, starting at `from`. Returns `None` if cancelled, or if the segment
    /// changed or is pinned.
    ///
    /// # Errors
    /// Fails on corruption or if the store is unavailable.
    fn sift(
        &mut self,
        segment: Seq,
        from: Offset,
        filter: &SharedFilter,
    ) -> Result<Option<FilterCounts>, OperationError>;

    /// Replaces `segments` with one segment of the records that the filter keeps.
    ///
    /// # Errors
    /// As [`CleanerStorage::sift`].
    fn rewrite(&mut self, segments: &[Seq], filter: &SharedFilter, merge: Merge) -> Result<Rewritten, OperationError>;

    /// The log's start offset, or `None` if the log is no longer available.
    fn start(&mut self) -> Option<Offset>;
}

/// The parameters of one compaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    /// The segments that can be compacted, oldest first.
    pub segments: Vec<Segment>,
    /// The checkpoint of the previous compaction.
    pub before: Cleaned,
    /// The current time and tombstone retention.
    pub terms: Terms,
    /// Limits on merging segments.
    pub groups: GroupLimits,
    /// Memory limit of the key map.
    pub map_bytes_max: u64,
    /// The secret for hashing keys.
    pub secret: [u8; 16],
}

/// How the compaction of a log ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Ended {
    /// Completed, with the new checkpoint.
    Through(Cleaned),
    /// The log was truncated or pinned. The next pass retries.
    #[default]
    Changed,
    /// Cancelled.
    Stopped,
    /// Made no progress, which indicates a bug.
    Stalled,
    /// Panicked.
    Panicked,
    /// Failed with an error.
    Failed(OperationError),
}

/// The result of compacting one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// How it ended.
    pub ended: Ended,
    /// Records kept and removed.
    pub tally: Tally,
    /// Bytes read.
    pub read_bytes: u64,
    /// Logical size of the rewritten segments before compaction.
    pub bytes_before: u64,
    /// Their logical size afterwards.
    pub bytes_after: u64,
    /// Segments merged into another.
    pub merged: u64,
    /// Corrupt segments, left unchanged.
    pub damaged: Vec<Seq>,
    /// The key map filled up before the end of the dirty part. The next pass continues.
    pub was_full: bool,
}

/// Compacts as much of a log as fits the key map. Polls `stopping` and reports progress to it.
pub fn clean(storage: &mut impl CleanerStorage, task: &Task, stopping: &Stopping) -> Outcome {
    clean_keeping(storage, task, stopping, Tombstones::default())
}

/// Like [`clean`], but can keep the last tombstone, and reports those that it drops.
pub(crate) fn clean_keeping(
    storage: &mut impl CleanerStorage,
    task: &Task,
    stopping: &Stopping,
    tombstones: Tombstones,
) -> Outcome {
    let damaged = task.segments.iter().filter(|segment| segment.state == State::Damaged).map(|segment| segment.seq);
    let outcome = Outcome { damaged: damaged.collect(), ..Outcome::default() };
    let mut cleaner = Cleaner {
        storage,
        tombstones,
        task,
        stopping,
        begun: Instant::now(),
        groups: task.groups,
        start: Offset(0),
        outcome,
    };
    let ended = cleaner.map().and_then(|survivors| cleaner.write(survivors));
    Outcome { ended: ended.unwrap_or_else(|ended| ended), ..cleaner.outcome }
}

struct Cleaner<'a, G> {
    storage: &'a mut G,
    tombstones: Tombstones,
    task: &'a Task,
    stopping: &'a Stopping,
    begun: Instant,
    /// The task's limits, reduced to single segments after running out of space.
    groups: GroupLimits,
    /// Retention is known to have deleted the records below this offset.
    start: Offset,
    outcome: Outcome,
}

impl<G: CleanerStorage> Cleaner<'_, G> {
    /// Maps the keys of the dirty part.
    fn map(&mut self) -> Result<Survivors, Ended> {
        let before = self.task.before;
        let (mut mapping, mut end) = self.scan_keys(Mapping::begin(self.keys(before.map_from), before))?;
        if mapping.meets_the_same_again() {
            drop(mapping); // Only one map fits the memory limit.
            (mapping, end) = self.scan_keys(Mapping::begin_above(self.keys(before.to), before))?;
        }
        if end <= mapping.from() && self.task.end() > mapping.from() {
            return Err(Ended::Changed);
        }
        self.outcome.was_full = mapping.is_full();
        Ok(mapping.end(end, self.task.terms))
    }

    fn keys(&self, from: Offset) -> KeyMap {
        KeyMap::new(self.task.map_bytes_max, (from, self.task.end()), &self.task.secret)
    }

    /// Maps keys until the map is full or hits the same unreadable data as last time. Returns the offset reached.
    fn scan_keys(&mut self, mapping: Mapping) -> Result<(Mapping, Offset), Ended> {
        let from = mapping.from();
        let filter = Arc::new(Mutex::new(MapFilter { mapping, progress: self.stopping.clone() }));
        let (shared, mut end): (SharedFilter, Offset) = (filter.clone(), from);
        for segment in self.task.segments.iter().filter(|segment| segment.end > from) {
            filter.lock().mapping.begin_segment(segment.base);
            let is_damaged = self.outcome.damaged.contains(&segment.seq)
                || match self.storage.sift(segment.seq, from, &shared) {
                    Ok(Some(sifted)) => {
                        self.outcome.read_bytes += sifted.bytes;
                        false
                    }
                    Ok(None) if self.stopping.is_asked() => return Err(Ended::Stopped),
                    Ok(None) => break,
                    Err(OperationError::Damaged { .. }) => true,
                    Err(error) => return Err(Ended::Failed(error)),
                };
            if is_damaged {
                filter.lock().mapping.pass_over(segment.base);
                self.outcome.note_damage(segment.seq);
            }
            end = segment.end;
            let mapping = &mut filter.lock().mapping;
            mapping.end_segment(segment.base, segment.end);
            if mapping.is_full() || mapping.meets_the_same_again() {
                break;
            }
        }
        let mapping = std::mem::take(&mut filter.lock().mapping);
        Ok((mapping, end))
    }

    /// Rewrites the segments group by group. Each replacement is durable before the next starts.
    fn write(&mut self, survivors: Survivors) -> Result<Ended, Ended> {
        let end = survivors.end();
        let filter = Arc::new(Mutex::new(RetainFilter::new(survivors, self.tombstones.clone(), self.stopping.clone())));
        let segments = &self.task.segments[..];
        let mut left = &segments[..segments.partition_point(|segment| segment.base < end || segment.end <= end)];
        while let Some(first) = left.first() {
            if self.outcome.damaged.contains(&first.seq) {
                if first.end > first.base {
                    filter.lock().survivors.pass_over(first.base);
                }
                left = &left[1..];
                continue;
            }
            let whole = left
                .iter()
                .take(self.groups.segments_max)
                .position(|segment| self.outcome.damaged.contains(&segment.seq));
            let group = first_group(&left[..whole.unwrap_or(left.len())], &self.groups);
            self.write_group(&mut left, group, &filter)?;
        }
        let cleaned = filter.lock().survivors.cleaned(self.task.end(), self.outcome.tally.waits_since_ms);
        let before = self.task.before;
        let is_stalled = self.task.end() > before.to && (cleaned.to, cleaned.map_from) == (before.to, before.map_from);
        if is_stalled { Err(Ended::Stalled) } else { Ok(Ended::Through(cleaned)) }
    }

    /// Rewrites the first group and removes the finished segments from `left`.
    fn write_group(
        &mut self,
        left: &mut &[Segment],
        group: Group,
        filter: &Arc<Mutex<RetainFilter>>,
    ) -> Result<(), Ended> {
        let inputs = left.get(..group.segments).unwrap_or_default();
        let seqs: Vec<Seq> = inputs.iter().map(|segment| segment.seq).collect();
        let merge = match predict(&filter.lock().survivors, inputs) {
            Some(Prediction::Stays(kept)) if !group.merges => {
                self.outcome.tally.kept += kept;
                *left = &left[group.segments..];
                return Ok(());
            }
            None if !group.merges => Merge::IfSomethingGoes,
            _ => Merge::Always,
        };
        let shared: SharedFilter = filter.clone();
        filter.lock().survivors.note_time(self.task.terms.now.ms + self.begun.elapsed().as_millis() as u64);
        self.assert_replaceable(inputs, &filter.lock().survivors);
        let rewritten = self.storage.rewrite(&seqs, &shared, merge);
        let tally = filter.lock().take_tally();
        let outcome = &mut self.outcome;
        match rewritten {
            Ok(Rewritten::Unchanged(sifted)) => {
                outcome.read_bytes += sifted.bytes;
                *left = &left[group.segments..];
            }
            Ok(Rewritten::Done { sifted, last, bytes_before, bytes_after, .. }) => {
                outcome.read_bytes += sifted.bytes;
                outcome.bytes_before += bytes_before;
                outcome.bytes_after += bytes_after;
                let done = seqs.iter().position(|seq| *seq == last.seq).unwrap_or_default() + 1;
                outcome.merged += done as u64 - 1;
                *left = &left[done..];
            }
            Ok(Rewritten::Stopped) => return Err(Ended::Stopped),
            Ok(Rewritten::Changed) => return self.skip_expired(left),
            Err(OperationError::Damaged { segment, .. }) if seqs.contains(&segment.seq) => {
                outcome.note_damage(segment.seq);
                return Ok(());
            }
            // Single segments need less space, and each frees some for the next.
            Err(OperationError::Disk(source)) if source.is_full() && seqs.len() > 1 => {
                self.groups.segments_max = 1;
                return Ok(());
            }
            Err(error) => return Err(Ended::Failed(error)),
        }
        outcome.tally = outcome.tally.and(tally);
        Ok(())
    }

    /// Panics unless corrupt segments stay unchanged, and the tombstones after them are kept. A dropped tombstone would
    /// let a repair resurrect a value.
    fn assert_replaceable(&self, inputs: &[Segment], survivors: &Survivors) {
        for seq in &self.outcome.damaged {
            assert!(inputs.iter().all(|input| input.seq != *seq), "corrupt segment {seq} is not rewritten");
            let Some(damaged) = self.task.segments.iter().find(|segment| segment.seq == *seq) else { continue };
            let has_records = damaged.end > damaged.base.max(self.start);
            if has_records && inputs.first().is_some_and(|first| first.seq > *seq) {
                let is_marked = survivors.skipped_from().is_some_and(|from| from <= damaged.base);
                assert!(is_marked, "the tombstones after corrupt segment {seq} are kept");
            }
        }
    }

    /// Drops the segments that retention has deleted in the meantime.
    fn skip_expired(&mut self, left: &mut &[Segment]) -> Result<(), Ended> {
        let start = self.storage.start().ok_or(Ended::Changed)?;
        self.start = self.start.max(start);
        let count = left.len();
        *left = &left[left.partition_point(|segment| segment.end <= start)..];
        if left.len() == count { Err(Ended::Changed) } else { Ok(()) }
    }
}

/// The outcome for a log that could not be opened.
impl From<OperationError> for Outcome {
    fn from(error: OperationError) -> Outcome {
        Outcome { ended: Ended::Failed(error), ..Outcome::default() }
    }
}

impl Outcome {
    pub(crate) fn panicked() -> Outcome {
        Outcome { ended: Ended::Panicked, ..Outcome::default() }
    }

    fn note_damage(&mut self, segment: Seq) {
        if !self.damaged.contains(&segment) {
            self.damaged.push(segment);
        }
    }
}

impl Task {
    /// One past the last offset that can be compacted.
    fn end(&self) -> Offset {
        self.segments.last().map(|segment| segment.end).unwrap_or_default()
    }
}

/// Predicts whether a group changes, if the key map suffices to tell.
fn predict(survivors: &Survivors, group: &[Segment]) -> Option<Prediction> {
    let mut predictions = group.iter().map(|segment| survivors.foresee(segment.base, segment.end));
    predictions.try_fold(Prediction::Stays(0), |all, one| match (all, one?) {
        (Prediction::Stays(all), Prediction::Stays(one)) => Some(Prediction::Stays(all + one)),
        _ => Some(Prediction::Changes),
    })
}
