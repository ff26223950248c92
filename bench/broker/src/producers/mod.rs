//! Tracks a partition's idempotent producers, and decides whether a batch is new, a duplicate or out of order.

mod refused;
#[cfg(test)]
mod retry_tests;
#[cfg(test)]
mod tests;

pub(crate) use refused::RefusedBatches;

use serde::{Deserialize, Serialize};
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicI64, Ordering};
use strandline::Offset;
use strandline_sweeper::clock;

/// Stored batches per producer that are recognised as duplicates, as in Kafka.
const REMEMBERED: usize = 5;

/// The maximum number of producers tracked per log. The least recently active one is evicted first, preferring those
/// without unresolved batches.
const PRODUCERS_MAX: usize = 1_000;

/// The fields that identify an idempotent producer's batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Numbered {
    pub(crate) producer: i64,
    pub(crate) epoch: i16,
    pub(crate) sequence: i32,
    pub(crate) records: i32,
}

/// The result of a batch's sequence check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Append the batch. The value is the log's refusal count from when the producer last had no batch in flight.
    Take(u64),
    /// The batch is a duplicate of the one at this offset.
    Stored(Offset),
    /// An earlier attempt is still in flight.
    Underway,
    /// An earlier attempt failed, but may be in the log. Search the log, then call [`Producers::looked`].
    InDoubt,
    /// An earlier batch must be retried first.
    TooEarly,
    /// Neither the next batch in sequence nor an exact duplicate.
    OutOfOrder,
    /// The producer has a newer epoch.
    OldEpoch,
}

/// The result of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Stored(Offset),
    /// The batch is not in the log.
    Refused,
    /// The write failed, and the batch may be in the log.
    Failed,
}

/// The state of a batch that has passed its sequence check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// Submitted, to be stored at or after this offset.
    Underway(Offset),
    /// The write failed, and the batch may be at or after this offset.
    InDoubt(Offset),
    /// The batch was in doubt, was not found, and has been submitted again.
    Again(Offset),
    Stored(Offset),
    Refused,
}

impl Fate {
    fn is_underway(self) -> bool {
        matches!(self, Fate::Underway(_) | Fate::Again(_))
    }

    /// Whether a write of the batch has failed with an outcome that is still unknown.
    fn is_in_doubt(self) -> bool {
        matches!(self, Fate::InDoubt(_) | Fate::Again(_))
    }

    /// The lowest offset at which an unacknowledged batch may be in the log.
    fn may_be_behind(&mut self) -> Option<&mut Offset> {
        match self {
            Fate::Underway(from) | Fate::InDoubt(from) | Fate::Again(from) => Some(from),
            Fate::Stored(_) | Fate::Refused => None,
        }
    }
}

/// The sequence numbers of a batch.
#[derive(Clone, Copy, Debug)]
struct Sequences {
    first: i32,
    count: i32,
}

#[derive(Clone, Debug)]
struct Known {
    epoch: i16,
    next: i32,
    /// The last [`REMEMBERED`] stored batches and all unresolved ones, oldest first.
    batches: VecDeque<(Sequences, Fate)>,
    /// The next batch was rejected or deferred and will be retried, so a later one is early and not a gap.
    is_awaited: bool,
    /// The log's refusal count from when this producer last had no batch in flight.
    refusals: u64,
    /// The log's batch counter at this producer's last batch.
    heard: u64,
}

impl Known {
    fn new(epoch: i16, next: i32) -> Known {
        Known { epoch, next, batches: VecDeque::new(), is_awaited: false, refusals: 0, heard: 0 }
    }

    /// The state of the batch that starts at `sequence`, if it is tracked.
    fn fate(&mut self, sequence: i32) -> Option<&mut Fate> {
        self.batches.iter_mut().find(|(range, _)| range.first == sequence).map(|(_, fate)| fate)
    }

    /// Whether any batch is unresolved. Evicting the producer then could store that batch twice.
    fn is_open(&self) -> bool {
        self.batches.iter().any(|(_, fate)| fate.is_underway() || fate.is_in_doubt())
    }

    fn remember(&mut self, sequence: i32, records: i32, fate: Fate) {
        (self.next, self.is_awaited) = (after(sequence, records), false);
        self.batches.push_back((Sequences { first: sequence, count: records }, fate));
    }

    /// Only stored batches count towards the limit: one in flight may still be rejected.
    fn evict_old_batches(&mut self) {
        let stored = self.batches.iter().take_while(|(_, fate)| matches!(fate, Fate::Stored(_))).count();
        self.batches.drain(..stored.saturating_sub(REMEMBERED));
    }
}

/// The producers of one log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Producers {
    known: HashMap<i64, Known>,
    /// Counts batches.
    heard: u64,
    /// The value of `heard` at the last snapshot, and the offset that the snapshot covered.
    kept: (u64, Offset),
}

impl Producers {
    /// Gets or creates the state of a batch's producer. Returns `None` if the producer has a newer epoch.
    fn producer(&mut self, Numbered { producer, epoch, sequence, .. }: Numbered) -> Option<&mut Known> {
        if self.known.len() >= PRODUCERS_MAX
            && !self.known.contains_key(&producer)
            && let Some(oldest) =
                self.known.iter().min_by_key(|(_, known)| (known.is_open(), known.heard)).map(|(id, _)| *id)
        {
            self.known.remove(&oldest);
        }
        self.heard += 1;
        let known = self.known.entry(producer).or_insert_with(|| Known::new(epoch, sequence));
        if epoch < known.epoch {
            return None;
        }
        if epoch > known.epoch {
            *known = Known::new(epoch, sequence);
        }
        known.heard = self.heard;
        Some(known)
    }
}

/// The saved state of one producer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Kept {
    id: i64,
    epoch: i16,
    next: i32,
    /// The first sequence number and the offset of its last batches.
    batches: Vec<(i32, u64)>,
    /// The record count of each batch. Absent in snapshots of version 0.1.
    #[serde(default)]
    counts: Vec<i32>,
}

/// Assigns producer IDs.
#[derive(Debug)]
pub(crate) struct ProducerIds(AtomicI64);

impl Default for ProducerIds {
    fn default() -> ProducerIds {
        // Each millisecond is worth a million IDs, so a restart never reuses one.
        ProducerIds(AtomicI64::new((clock::read().wall_ms as i64 & ((1 << 42) - 1)) << 20))
    }
}

impl ProducerIds {
    pub(crate) fn next(&self) -> i64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

/// Adds `records` to a sequence number, wrapping around to 0.
fn after(sequence: i32, records: i32) -> i32 {
    ((i64::from(sequence) + i64::from(records)) & i64::from(i32::MAX)) as i32
}

/// The number of steps forward from one sequence number to another, wrapping around.
fn distance(from: i32, to: i32) -> i32 {
    to.wrapping_sub(from) & i32::MAX
}

impl Producers {
    /// The producer of a batch, unless it has a newer epoch.
    fn current(&mut self, batch: Numbered) -> Option<&mut Known> {
        self.known.get_mut(&batch.producer).filter(|known| known.epoch == batch.epoch)
    }

    /// Notes a batch that was refused elsewhere and will be retried.
    pub(crate) fn expect(&mut self, batch: Numbered) {
        let is_valid =
            batch.sequence == 0 || self.known.get(&batch.producer).is_none_or(|known| batch.epoch <= known.epoch);
        if is_valid && let Some(known) = self.producer(batch) {
            known.is_awaited |= known.next == batch.sequence;
        }
    }

    /// Checks a batch's sequence number, given the log's end and refusal count. An accepted batch is in flight until
    /// [`Producers::end`].
    pub(crate) fn judge(&mut self, (end, refusals): (Offset, u64), batch: Numbered) -> Verdict {
        // A new epoch starts at 0. Checked first, so that an invalid batch does not fence the current epoch.
        if batch.sequence != 0 && self.known.get(&batch.producer).is_some_and(|known| batch.epoch > known.epoch) {
            return Verdict::OutOfOrder;
        }
        let Some(known) = self.producer(batch) else { return Verdict::OldEpoch };
        if !known.batches.iter().any(|(_, fate)| fate.is_underway()) {
            known.refusals = refusals;
        }
        // If an earlier batch is in doubt and turns out to be missing, this one would overtake it.
        let mut before = known.batches.iter().take_while(|(range, _)| range.first != batch.sequence);
        let is_early = before.any(|(_, fate)| fate.is_in_doubt());
        if let Some((range, fate)) = known.batches.iter_mut().find(|(range, _)| range.first == batch.sequence) {
            let overlaps = range.count != batch.records;
            return match *fate {
                // The sequence numbers may yet become free, as when a client splits a rejected batch.
                Fate::Underway(_) | Fate::Refused if overlaps => Verdict::TooEarly,
                _ if overlaps => Verdict::OutOfOrder,
                Fate::Underway(_) | Fate::Again(_) => Verdict::Underway,
                Fate::Stored(offset) => Verdict::Stored(offset),
                _ if is_early => Verdict::TooEarly,
                Fate::InDoubt(_) => Verdict::InDoubt,
                // Later batches are still in flight. The store will refuse them, and this retry too.
                Fate::Refused => {
                    *fate = Fate::Underway(end);
                    Verdict::Take(known.refusals)
                }
            };
        }
        // A client reacts to a gap with a new epoch, under which it would store the batches in doubt again.
        known.is_awaited |= is_early;
        if batch.sequence != known.next {
            let is_ahead = distance(known.next, batch.sequence) <= i32::MAX / 2;
            return if known.is_awaited && is_ahead { Verdict::TooEarly } else { Verdict::OutOfOrder };
        }
        if is_early {
            return Verdict::TooEarly;
        }
        known.remember(batch.sequence, batch.records, Fate::Underway(end));
        Verdict::Take(known.refusals)
    }

    /// Decides on a batch in doubt after its log was searched. `refusals` is the log's count from before the search.
    pub(crate) fn looked(&mut self, refusals: u64, batch: Numbered) -> Verdict {
        // If the batch was evicted meanwhile, the client's next retry is checked afresh.
        let Some(known) = self.current(batch) else { return Verdict::Underway };
        let Some(fate) = known.fate(batch.sequence) else { return Verdict::Underway };
        match *fate {
            Fate::Stored(offset) => Verdict::Stored(offset),
            Fate::InDoubt(from) => {
                *fate = Fate::Again(from);
                known.refusals = refusals;
                Verdict::Take(refusals)
            }
            // A retry on another connection was faster.
            _ => Verdict::Underway,
        }
    }

    /// The offset from which to search the log for batches in doubt, or `None` if there are none.
    pub(crate) fn doubts_begin(&mut self) -> Option<Offset> {
        let batches = self.known.values_mut().flat_map(|known| &mut known.batches);
        let in_doubt = batches.filter(|(_, fate)| fate.is_in_doubt());
        in_doubt.filter_map(|(_, fate)| fate.may_be_behind().copied()).min()
    }

    /// Records that a batch was found in the log, which overrides the result of its append.
    pub(crate) fn find(&mut self, batch: Numbered, at: Offset) {
        let fate = self.current(batch).and_then(|known| known.fate(batch.sequence));
        if let Some(fate) = fate.filter(|fate| fate.is_underway() || fate.is_in_doubt()) {
            *fate = Fate::Stored(at);
        }
    }

    /// Records that the log was searched up to `end`. The durable part only grows, so a missing batch can only appear
    /// after that.
    pub(crate) fn looked_up_to(&mut self, end: Offset) {
        let batches = self.known.values_mut();
        for from in batches.flat_map(|known| &mut known.batches).filter_map(|(_, fate)| fate.may_be_behind()) {
            *from = end.max(*from);
        }
    }

    /// Records the result of an accepted batch's append.
    pub(crate) fn end(&mut self, batch: Numbered, end: End) {
        let Some(known) = self.current(batch) else { return };
        if let Some(fate) = known.fate(batch.sequence) {
            *fate = match (end, *fate) {
                (End::Stored(offset), _) | (_, Fate::Stored(offset)) => Fate::Stored(offset),
                // The log may resume only now, and still recover the first attempt.
                (_, Fate::Again(from)) | (End::Failed, Fate::Underway(from)) => Fate::InDoubt(from),
                _ => Fate::Refused,
            };
        }
        // Rewind the expected sequence number once all later batches have been refused too.
        while let Some((range, _)) = known.batches.pop_back_if(|(_, fate)| *fate == Fate::Refused) {
            (known.next, known.is_awaited) = (range.first, true);
        }
        known.evict_old_batches();
    }

    /// Records a batch that is found in the log at startup.
    pub(crate) fn learn(&mut self, batch: Numbered, at: Offset) {
        let Some(known) = self.producer(batch) else { return };
        let is_known = known.batches.back().is_some_and(|(_, fate)| matches!(fate, Fate::Stored(last) if *last >= at));
        if !is_known {
            known.remember(batch.sequence, batch.records, Fate::Stored(at));
            known.evict_old_batches();
        }
    }

    /// Returns a snapshot of the producers and the offset up to which it is complete, or `None` if nothing has changed.
    /// A log without idempotent producers gets one too, so that startup need not scan it.
    pub(crate) fn changed_state(&mut self, end: Offset) -> Option<(Offset, Vec<Kept>)> {
        let batches = self.known.values_mut().flat_map(|known| &mut known.batches);
        // A batch whose result has not arrived yet may already be stored, at or after this offset.
        let from = batches.filter_map(|(_, fate)| fate.may_be_behind().copied()).min();
        let until = from.map_or(end, |from| from.min(end));
        let known = (self.heard, until);
        if std::mem::replace(&mut self.kept, known) == known {
            return None;
        }
        let kept = self.known.iter().map(|(id, known)| {
            // A batch that was acknowledged before it was durable may still be lost.
            let stored = known.batches.iter().map_while(|(range, fate)| match fate {
                Fate::Stored(offset) if *offset < end => Some(((range.first, offset.0), range.count)),
                _ => None,
            });
            let (batches, counts): (Vec<_>, _) = stored.unzip();
            // Any other batch is either missing or will be found by the replay from `until`.
            let next = known.batches.get(batches.len()).map_or(known.next, |(range, _)| range.first);
            Kept { id: *id, epoch: known.epoch, next, batches, counts }
        });
        Some((until, kept.collect()))
    }

    /// Forces the next snapshot, even if nothing changes.
    pub(crate) fn not_kept(&mut self) {
        self.kept = (u64::MAX, Offset::default());
    }

    /// Loads a snapshot.
    pub(crate) fn take_over(&mut self, until: Offset, kept: Vec<Kept>) {
        self.kept = (self.heard, until);
        for Kept { id, epoch, next, batches, counts } in kept.into_iter().take(PRODUCERS_MAX) {
            let batches = batches.iter().enumerate().map(|(index, &(first, offset))| {
                let end = batches.get(index + 1).map_or(next, |(first, _)| *first);
                let count = counts.get(index).copied().unwrap_or(distance(first, end));
                (Sequences { first, count }, Fate::Stored(Offset(offset)))
            });
            self.known.insert(id, Known { batches: batches.collect(), ..Known::new(epoch, next) });
        }
    }
}
