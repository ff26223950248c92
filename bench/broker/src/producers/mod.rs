//! The idempotent producers of one partition: decides whether a batch is new, a duplicate or out of order.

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

/// How many producers of one log are remembered. Whoever was heard of longest ago is forgotten first, of those whose batches are all answered.
const PRODUCERS_MAX: usize = 1_000;

/// A batch by which a producer is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Numbered {
    pub(crate) producer: i64,
    pub(crate) epoch: i16,
    pub(crate) sequence: i32,
    pub(crate) records: i32,
}

/// What is to be done with a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// It comes next: behind what its log had refused when none of the producer's batches was on its way.
    Take(u64),
    /// It is stored from this offset on.
    Stored(Offset),
    /// It is on its way into the store.
    Underway,
    /// Its write failed, and it may be in the log: a search and then [`Producers::looked`] say more.
    InDoubt,
    /// One before it was refused, and comes first.
    TooEarly,
    /// Neither the next batch in sequence nor an exact duplicate.
    OutOfOrder,
    /// A newer life of the producer was seen.
    OldEpoch,
}

/// How the store answered a batch that was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Stored(Offset),
    /// It is not there.
    Refused,
    /// Its write failed: it may be there.
    Failed,
}

/// What has become of a batch that was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    /// It is going into the store, behind this offset.
    Underway(Offset),
    /// Its write failed: it may be there, behind this offset.
    InDoubt(Offset),
    /// It was in doubt, was not found, and is going into the store again.
    Again(Offset),
    Stored(Offset),
    Refused,
}

impl Fate {
    fn is_underway(self) -> bool {
        matches!(self, Fate::Underway(_) | Fate::Again(_))
    }

    /// Whether a write of it has failed and nobody knows yet what became of that.
    fn is_in_doubt(self) -> bool {
        matches!(self, Fate::InDoubt(_) | Fate::Again(_))
    }

    /// Behind which offset it may be found although nobody was told that it is there.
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
    /// How often its log had refused something when none of its batches was on its way last.
    refusals: u64,
    /// When it was heard of last, in batches of its log.
    heard: u64,
}

impl Known {
    fn new(epoch: i16, next: i32) -> Known {
        Known { epoch, next, batches: VecDeque::new(), is_awaited: false, refusals: 0, heard: 0 }
    }

    /// What has become of the batch that begins with this number, if it is remembered.
    fn fate(&mut self, sequence: i32) -> Option<&mut Fate> {
        self.batches.iter_mut().find(|(range, _)| range.first == sequence).map(|(_, fate)| fate)
    }

    /// Whether the fate of a batch is open: who forgets that stores it twice.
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
    /// What `heard` was when it was kept last, and the offset that this covered.
    kept: (u64, Offset),
}

impl Producers {
    /// The producer of a batch, by this life of it; none where a newer one is known.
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

/// What is kept of a producer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Kept {
    id: i64,
    epoch: i16,
    next: i32,
    /// Number and offset of its last batches.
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
        // A million for each millisecond, so that no start repeats those of an earlier one.
        ProducerIds(AtomicI64::new((clock::read().wall_ms as i64 & ((1 << 42) - 1)) << 20))
    }
}

impl ProducerIds {
    pub(crate) fn next(&self) -> i64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

/// The number that comes `records` behind another one. They begin again at 0.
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

    /// Whether a batch comes next in a log that ends at `end` and has refused so many. One that does is remembered until [`Producers::end`].
    pub(crate) fn judge(&mut self, (end, refusals): (Offset, u64), batch: Numbered) -> Verdict {
        // A new epoch starts at 0. Checked first, so that an invalid batch does not fence the current epoch.
        if batch.sequence != 0 && self.known.get(&batch.producer).is_some_and(|known| batch.epoch > known.epoch) {
            return Verdict::OutOfOrder;
        }
        let Some(known) = self.producer(batch) else { return Verdict::OldEpoch };
        if !known.batches.iter().any(|(_, fate)| fate.is_underway()) {
            known.refusals = refusals;
        }
        // What comes behind one in doubt, or behind one that was, would overtake it if it is not there.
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
                // Those behind it are still on their way, and will be refused too, as it will once more.
                Fate::Refused => {
                    *fate = Fate::Underway(end);
                    Verdict::Take(known.refusals)
                }
            };
        }
        // A client answers a gap with a new epoch, under which it would store the batches in doubt again.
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

    /// What is to be done with a batch that was in doubt, after a look into its log. That had refused so many before the look.
    pub(crate) fn looked(&mut self, refusals: u64, batch: Numbered) -> Verdict {
        // Where it was forgotten meanwhile, it is judged anew when it comes again.
        let Some(known) = self.current(batch) else { return Verdict::Underway };
        let Some(fate) = known.fate(batch.sequence) else { return Verdict::Underway };
        match *fate {
            Fate::Stored(offset) => Verdict::Stored(offset),
            Fate::InDoubt(from) => {
                *fate = Fate::Again(from);
                known.refusals = refusals;
                Verdict::Take(refusals)
            }
            // It came by another connection too, which was faster.
            _ => Verdict::Underway,
        }
    }

    /// From where on a log has to be looked into for what is in doubt; `None` where nothing is.
    pub(crate) fn doubts_begin(&mut self) -> Option<Offset> {
        let batches = self.known.values_mut().flat_map(|known| &mut known.batches);
        let in_doubt = batches.filter(|(_, fate)| fate.is_in_doubt());
        in_doubt.filter_map(|(_, fate)| fate.may_be_behind().copied()).min()
    }

    /// A batch stands in its log, whatever was answered or will be.
    pub(crate) fn find(&mut self, batch: Numbered, at: Offset) {
        let fate = self.current(batch).and_then(|known| known.fate(batch.sequence));
        if let Some(fate) = fate.filter(|fate| fate.is_underway() || fate.is_in_doubt()) {
            *fate = Fate::Stored(at);
        }
    }

    /// A log was looked into up to here. What is durable never becomes less: what was not found stands behind it, if at all.
    pub(crate) fn looked_up_to(&mut self, end: Offset) {
        let batches = self.known.values_mut();
        for from in batches.flat_map(|known| &mut known.batches).filter_map(|(_, fate)| fate.may_be_behind()) {
            *from = end.max(*from);
        }
    }

    /// What became of a batch that was taken: where it is stored, or that it may come again.
    pub(crate) fn end(&mut self, batch: Numbered, end: End) {
        let Some(known) = self.current(batch) else { return };
        if let Some(fate) = known.fate(batch.sequence) {
            *fate = match (end, *fate) {
                (End::Stored(offset), _) | (_, Fate::Stored(offset)) => Fate::Stored(offset),
                // The log may go on only now, with what failed the first time.
                (_, Fate::Again(from)) | (End::Failed, Fate::Underway(from)) => Fate::InDoubt(from),
                _ => Fate::Refused,
            };
        }
        // It comes next again, when those behind it have come back too.
        while let Some((range, _)) = known.batches.pop_back_if(|(_, fate)| *fate == Fate::Refused) {
            (known.next, known.is_awaited) = (range.first, true);
        }
        known.evict_old_batches();
    }

    /// A batch that is found in a log when the broker starts.
    pub(crate) fn learn(&mut self, batch: Numbered, at: Offset) {
        let Some(known) = self.producer(batch) else { return };
        let is_known = known.batches.back().is_some_and(|(_, fate)| matches!(fate, Fate::Stored(last) if *last >= at));
        if !is_known {
            known.remember(batch.sequence, batch.records, Fate::Stored(at));
            known.evict_old_batches();
        }
    }

    /// What is known of a log that ends at `end`, and up to where that holds for all of its batches; `None` where that was kept. A log without such producers counts too:
    /// who starts reads none of it then.
    pub(crate) fn changed_state(&mut self, end: Offset) -> Option<(Offset, Vec<Kept>)> {
        let batches = self.known.values_mut().flat_map(|known| &mut known.batches);
        // One whose answer nobody has heard yet may be stored already, behind this.
        let from = batches.filter_map(|(_, fate)| fate.may_be_behind().copied()).min();
        let until = from.map_or(end, |from| from.min(end));
        let known = (self.heard, until);
        if std::mem::replace(&mut self.kept, known) == known {
            return None;
        }
        let kept = self.known.iter().map(|(id, known)| {
            // One that was answered before it was durable may be lost yet.
            let stored = known.batches.iter().map_while(|(range, fate)| match fate {
                Fate::Stored(offset) if *offset < end => Some(((range.first, offset.0), range.count)),
                _ => None,
            });
            let (batches, counts): (Vec<_>, _) = stored.unzip();
            // What is not stored is not there, or is found behind `until`.
            let next = known.batches.get(batches.len()).map_or(known.next, |(range, _)| range.first);
            Kept { id: *id, epoch: known.epoch, next, batches, counts }
        });
        Some((until, kept.collect()))
    }

    /// Has the state saved again, even if nothing changes.
    pub(crate) fn not_kept(&mut self) {
        self.kept = (u64::MAX, Offset::default());
    }

    /// Takes over what was kept.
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
