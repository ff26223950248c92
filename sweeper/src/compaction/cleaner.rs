//! Cleaner: one log is compacted. Its dirty part goes by first, for the newest offset of each key; then its segments are written anew, the oldest
//! first, so that no tombstone goes before what it deletes.
//!
//! Whatever ends it early, what was done stays done, and the next pass over the log does the rest.

use super::filters::{MapFilter, RetainFilter};
use crate::decide::{Foreseen, Group, GroupLimits, KeyMap, Mapping, Segment, State, Survivors, Terms, first_group};
use crate::runtime::stopping::Stopping;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use strandline::id::Seq;
use strandline::{Cleaned, Merge, Offset, Rewritten, SharedSieve, Sifted, VerbError};

pub use super::filters::Tally;

/// The log that is compacted, as whoever keeps it lets it be worked on.
pub trait Ground {
    /// Shows the records of a segment from `from` on to a sieve. `None` when it was told to stop, or the segment is not what it was, or is held.
    ///
    /// # Errors
    /// What is damaged, or does not answer.
    fn sift(&mut self, segment: Seq, from: Offset, sieve: &SharedSieve) -> Result<Option<Sifted>, VerbError>;

    /// Writes what a sieve keeps of these segments into one, which takes their place.
    ///
    /// # Errors
    /// As [`Ground::sift`].
    fn rewrite(&mut self, segments: &[Seq], sieve: &SharedSieve, merge: Merge) -> Result<Rewritten, VerbError>;

    /// Where the log begins now. `None` when it is not what it was.
    fn start(&mut self) -> Option<Offset>;
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    /// The segments that can be compacted, oldest first.
    pub segments: Vec<Segment>,
    /// How far the log was compacted.
    pub before: Cleaned,
    /// What the pass goes by.
    pub terms: Terms,
    /// Which segments may become one file.
    pub groups: GroupLimits,
    /// The most that the map of keys may take, in bytes.
    pub map_bytes_max: u64,
    /// What the keys are hashed with.
    pub secret: [u8; 16],
}

/// How a pass over a log ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Ended {
    /// It went through, and the log is compacted so far now.
    Through(Cleaned),
    /// The log was cut, or what was to be compacted is held: the next pass sees.
    #[default]
    Changed,
    /// It was told to stop.
    Stopped,
    /// It got nowhere, which cannot be, and would get nowhere again.
    Stalled,
    /// It panicked.
    Panicked,
    /// It failed.
    Failed(VerbError),
}

/// What came of a pass over a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// How it ended.
    pub ended: Ended,
    /// What was seen of the records, and went.
    pub tally: Tally,
    /// Bytes that were read.
    pub read_bytes: u64,
    /// Logical bytes that were there before, of what was written anew.
    pub bytes_before: u64,
    /// And behind it.
    pub bytes_after: u64,
    /// Segments that became part of another one.
    pub merged: u64,
    /// Segments that are damaged, and stay as they are.
    pub damaged: Vec<Seq>,
    /// The map of keys was full before the dirty part was at its end: the next pass goes on.
    pub was_full: bool,
}

/// Compacts a log as far as the map of keys reaches, unless it is told to stop; says on the way that it gets on.
pub fn clean(ground: &mut impl Ground, task: &Task, stopping: &Stopping) -> Outcome {
    let damaged = task.segments.iter().filter(|segment| segment.state == State::Damaged).map(|segment| segment.seq);
    let outcome = Outcome { damaged: damaged.collect(), ..Outcome::default() };
    let mut cleaning = Cleaner { ground, task, stopping, begun: Instant::now(), groups: task.groups, outcome };
    let ended = cleaning.map().and_then(|survivors| cleaning.write(survivors));
    Outcome { ended: ended.unwrap_or_else(|ended| ended), ..cleaning.outcome }
}

struct Cleaner<'a, G> {
    ground: &'a mut G,
    task: &'a Task,
    stopping: &'a Stopping,
    begun: Instant,
    /// As the task has it; one by one as soon as there was no room for several in one file.
    groups: GroupLimits,
    outcome: Outcome,
}

impl<G: Ground> Cleaner<'_, G> {
    /// Notes the keys of the dirty part.
    fn map(&mut self) -> Result<Survivors, Ended> {
        let before = self.task.before;
        let (mut mapping, mut end) = self.sift(Mapping::begin(self.keys(before.map_from), before))?;
        if mapping.meets_the_same_again() {
            drop(mapping); // There is memory for one map.
            (mapping, end) = self.sift(Mapping::begin_above(self.keys(before.to), before))?;
        }
        if end <= mapping.from() && self.task.end() > mapping.from() {
            return Err(Ended::Changed);
        }
        self.outcome.was_full = mapping.is_full();
        Ok(mapping.end(end, self.task.terms))
    }

    /// A map for the keys that can come from here on.
    fn keys(&self, from: Offset) -> KeyMap {
        KeyMap::new(self.task.map_bytes_max, (from, self.task.end()), &self.task.secret)
    }

    /// Shows what is dirty to a map, until that is full or meets what the last one met. Says how far it came.
    fn sift(&mut self, mapping: Mapping) -> Result<(Mapping, Offset), Ended> {
        let from = mapping.from();
        let sieve = Arc::new(Mutex::new(MapFilter { mapping, progress: self.stopping.clone() }));
        let (shared, mut end): (SharedSieve, Offset) = (sieve.clone(), from);
        for segment in self.task.segments.iter().filter(|segment| segment.end > from) {
            lock(&sieve).mapping.begin_segment(segment.base);
            let is_damaged = self.outcome.damaged.contains(&segment.seq)
                || match self.ground.sift(segment.seq, from, &shared) {
                    Ok(Some(sifted)) => {
                        self.outcome.read_bytes += sifted.bytes;
                        false
                    }
                    Ok(None) if self.stopping.is_asked() => return Err(Ended::Stopped),
                    Ok(None) => break,
                    Err(VerbError::Damaged { .. }) => true,
                    Err(error) => return Err(Ended::Failed(error)),
                };
            if is_damaged {
                lock(&sieve).mapping.pass_over(segment.base);
                self.outcome.note_damage(segment.seq);
            }
            end = segment.end;
            let mapping = &mut lock(&sieve).mapping;
            mapping.end_segment(segment.base, segment.end);
            if mapping.is_full() || mapping.meets_the_same_again() {
                break;
            }
        }
        let mapping = std::mem::take(&mut lock(&sieve).mapping);
        Ok((mapping, end))
    }

    /// Has the segments written anew, group by group. Each stands in its place durably before the next is begun.
    fn write(&mut self, survivors: Survivors) -> Result<Ended, Ended> {
        let end = survivors.end();
        let sieve = Arc::new(Mutex::new(RetainFilter::new(survivors, self.stopping.clone())));
        let mut left: Vec<Segment> =
            self.task.segments.iter().filter(|segment| segment.base < end || segment.end <= end).cloned().collect();
        while let Some(first) = left.first() {
            if self.outcome.damaged.contains(&first.seq) {
                if first.end > first.base {
                    lock(&sieve).survivors.pass_over(first.base);
                }
                left.remove(0);
                continue;
            }
            let whole = left.iter().position(|segment| self.outcome.damaged.contains(&segment.seq));
            let group = first_group(&left[..whole.unwrap_or(left.len())], &self.groups);
            self.write_group(&mut left, group, &sieve)?;
        }
        let cleaned = lock(&sieve).survivors.cleaned(self.task.end(), self.outcome.tally.waits_since_ms);
        let before = self.task.before;
        let is_stalled = self.task.end() > before.to && (cleaned.to, cleaned.map_from) == (before.to, before.map_from);
        if is_stalled { Err(Ended::Stalled) } else { Ok(Ended::Through(cleaned)) }
    }

    /// Has the first of these segments written anew, and takes away those that are done.
    fn write_group(
        &mut self,
        left: &mut Vec<Segment>,
        group: Group,
        sieve: &Arc<Mutex<RetainFilter>>,
    ) -> Result<(), Ended> {
        let inputs = left.get(..group.segments).unwrap_or_default();
        let seqs: Vec<Seq> = inputs.iter().map(|segment| segment.seq).collect();
        let merge = match foresee(&lock(sieve).survivors, inputs) {
            Some(Foreseen::Stays(kept)) if !group.merges => {
                self.outcome.tally.kept += kept;
                left.drain(..group.segments);
                return Ok(());
            }
            None if !group.merges => Merge::IfSomethingGoes,
            _ => Merge::Always,
        };
        let shared: SharedSieve = sieve.clone();
        lock(sieve).survivors.note_time(self.task.terms.now.ms + self.begun.elapsed().as_millis() as u64);
        let rewritten = self.ground.rewrite(&seqs, &shared, merge);
        let tally = lock(sieve).take_tally();
        let outcome = &mut self.outcome;
        match rewritten {
            Ok(Rewritten::Unchanged(sifted)) => {
                outcome.read_bytes += sifted.bytes;
                left.drain(..group.segments);
            }
            Ok(Rewritten::Done { sifted, last, bytes_before, bytes_after, .. }) => {
                outcome.read_bytes += sifted.bytes;
                outcome.bytes_before += bytes_before;
                outcome.bytes_after += bytes_after;
                let done = seqs.iter().position(|seq| *seq == last.seq).unwrap_or_default() + 1;
                outcome.merged += done as u64 - 1;
                left.drain(..done);
            }
            Ok(Rewritten::Stopped) => return Err(Ended::Stopped),
            Ok(Rewritten::Changed) => return self.skip_what_expired(left),
            Err(VerbError::Damaged { segment, .. }) if seqs.contains(&segment.seq) => {
                outcome.note_damage(segment.seq);
                return Ok(());
            }
            // Each of them alone needs less, and leaves room for the next.
            Err(VerbError::Disk(source)) if source.is_full() && seqs.len() > 1 => {
                self.groups.segments_max = 1;
                return Ok(());
            }
            Err(error) => return Err(Ended::Failed(error)),
        }
        outcome.tally = outcome.tally.and(tally);
        Ok(())
    }

    /// Retention may have taken the oldest segments meanwhile. That is in nobody's way.
    fn skip_what_expired(&mut self, left: &mut Vec<Segment>) -> Result<(), Ended> {
        let start = self.ground.start().ok_or(Ended::Changed)?;
        let count = left.len();
        left.retain(|segment| segment.end > start);
        if left.len() == count { Err(Ended::Changed) } else { Ok(()) }
    }
}

/// Of a log that could not even be looked at.
impl From<VerbError> for Outcome {
    fn from(error: VerbError) -> Outcome {
        Outcome { ended: Ended::Failed(error), ..Outcome::default() }
    }
}

impl Outcome {
    /// Of a log about which something panicked.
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

/// What becomes of a group of segments: each of them may be known to stay as it is, or one to change.
fn foresee(survivors: &Survivors, group: &[Segment]) -> Option<Foreseen> {
    let mut foreseen = group.iter().map(|segment| survivors.foresee(segment.base, segment.end));
    foreseen.try_fold(Foreseen::Stays(0), |all, one| match (all, one?) {
        (Foreseen::Stays(all), Foreseen::Stays(one)) => Some(Foreseen::Stays(all + one)),
        _ => Some(Foreseen::Changes),
    })
}

fn lock<T>(sieve: &Mutex<T>) -> MutexGuard<'_, T> {
    sieve.lock().unwrap_or_else(PoisonError::into_inner)
}
