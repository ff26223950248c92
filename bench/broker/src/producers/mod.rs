//! Producers that number their batches, so that one that is sent again is stored once, also by a broker that was started again in between: what is known of them is
//! [kept](kept), and read again from the logs behind that.

pub(crate) mod kept;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use strandline::{LogId, Offset};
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
    /// Its write failed, and it may be in the log: [`kept::look`] and then [`Producers::looked`] say more.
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
    /// The next one was here before, and refused: those behind it came too early, and nothing is missing.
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
struct OfLog {
    known: HashMap<i64, Known>,
    /// Counts batches.
    heard: u64,
    /// What `heard` was when it was kept last, and the offset that this covered.
    kept: (u64, Offset),
}

impl OfLog {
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

/// The producers of all logs.
#[derive(Debug)]
pub(crate) struct Producers {
    next: AtomicI64,
    logs: Mutex<HashMap<LogId, OfLog>>,
}

impl Default for Producers {
    fn default() -> Producers {
        // Milliseconds with room for a million producers in each, so that no start gives out what an earlier one did.
        let now_ms = clock::read().wall_ms as i64;
        Producers { next: AtomicI64::new((now_ms & ((1 << 42) - 1)) << 20), logs: Mutex::default() }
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

/// What is known of the producer of a batch, unless that is of an old life: a newer one numbers its batches anew.
fn life_of<'a>(logs: &'a mut HashMap<LogId, OfLog>, log: &LogId, batch: Numbered) -> Option<&'a mut Known> {
    logs.get_mut(log)?.known.get_mut(&batch.producer).filter(|known| known.epoch == batch.epoch)
}

impl Producers {
    /// A number for a new producer.
    pub(crate) fn begin(&self) -> i64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    fn logs(&self) -> MutexGuard<'_, HashMap<LogId, OfLog>> {
        self.logs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a batch comes next in a log that ends at `end` and has refused so many. One that does is remembered until [`Producers::end`].
    pub(crate) fn judge(&self, log: &LogId, (end, refusals): (Offset, u64), batch: Numbered) -> Verdict {
        let mut logs = self.logs();
        let of_log = logs.entry(log.clone()).or_default();
        // A new epoch starts at 0. Checked first, so that an invalid batch does not fence the current epoch.
        if batch.sequence != 0 && of_log.known.get(&batch.producer).is_some_and(|known| batch.epoch > known.epoch) {
            return Verdict::OutOfOrder;
        }
        let Some(known) = of_log.producer(batch) else { return Verdict::OldEpoch };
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
    pub(crate) fn looked(&self, log: &LogId, refusals: u64, batch: Numbered) -> Verdict {
        let mut logs = self.logs();
        // Where it was forgotten meanwhile, it is judged anew when it comes again.
        let Some(known) = life_of(&mut logs, log, batch) else { return Verdict::Underway };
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
    fn doubts_begin(&self, log: &LogId) -> Option<Offset> {
        let mut logs = self.logs();
        let batches = logs.get_mut(log)?.known.values_mut().flat_map(|known| &mut known.batches);
        let in_doubt = batches.filter(|(_, fate)| fate.is_in_doubt());
        in_doubt.filter_map(|(_, fate)| fate.may_be_behind().copied()).min()
    }

    /// A batch stands in its log, whatever was answered or will be.
    fn find(&self, log: &LogId, batch: Numbered, at: Offset) {
        let mut logs = self.logs();
        let fate = life_of(&mut logs, log, batch).and_then(|known| known.fate(batch.sequence));
        if let Some(fate) = fate.filter(|fate| fate.is_underway() || fate.is_in_doubt()) {
            *fate = Fate::Stored(at);
        }
    }

    /// A log was looked into up to here. What is durable never becomes less: what was not found stands behind it, if at all.
    fn looked_up_to(&self, log: &LogId, end: Offset) {
        let mut logs = self.logs();
        let batches = logs.get_mut(log).into_iter().flat_map(|of_log| of_log.known.values_mut());
        for from in batches.flat_map(|known| &mut known.batches).filter_map(|(_, fate)| fate.may_be_behind()) {
            *from = end.max(*from);
        }
    }

    /// What became of a batch that was taken: where it is stored, or that it may come again.
    pub(crate) fn end(&self, log: &LogId, batch: Numbered, end: End) {
        let mut logs = self.logs();
        let Some(known) = life_of(&mut logs, log, batch) else { return };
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
    fn learn(&self, log: &LogId, batch: Numbered, at: Offset) {
        let mut logs = self.logs();
        let Some(known) = logs.entry(log.clone()).or_default().producer(batch) else { return };
        let is_known = known.batches.back().is_some_and(|(_, fate)| matches!(fate, Fate::Stored(last) if *last >= at));
        if !is_known {
            known.remember(batch.sequence, batch.records, Fate::Stored(at));
            known.evict_old_batches();
        }
    }

    /// Forgets the producers of a log that is gone.
    pub(crate) fn forget(&self, log: &LogId) {
        self.logs().remove(log);
    }

    /// Forgets the producers of logs that are gone.
    pub(crate) fn retain(&self, is_there: impl Fn(&LogId) -> bool) {
        self.logs().retain(|log, _| is_there(log));
    }

    /// What is known of a log that ends at `end`, and up to where that holds for all of its batches; `None` where that was kept. A log without such producers counts too:
    /// who starts reads none of it then.
    fn to_keep(&self, log: &LogId, end: Offset) -> Option<(Offset, Vec<Kept>)> {
        let mut logs = self.logs();
        let of_log = logs.entry(log.clone()).or_default();
        let batches = of_log.known.values_mut().flat_map(|known| &mut known.batches);
        // One whose answer nobody has heard yet may be stored already, behind this.
        let from = batches.filter_map(|(_, fate)| fate.may_be_behind().copied()).min();
        let until = from.map_or(end, |from| from.min(end));
        let known = (of_log.heard, until);
        if std::mem::replace(&mut of_log.kept, known) == known {
            return None;
        }
        let kept = of_log.known.iter().map(|(id, known)| {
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

    /// What was to be kept was not: it is tried again, also where nothing new comes.
    fn not_kept(&self, log: &LogId) {
        if let Some(of_log) = self.logs().get_mut(log) {
            of_log.kept = (u64::MAX, Offset::default());
        }
    }

    /// Takes over what was kept.
    fn take_over(&self, log: &LogId, until: Offset, kept: Vec<Kept>) {
        let mut logs = self.logs();
        let of_log = logs.entry(log.clone()).or_default();
        of_log.kept = (of_log.heard, until);
        for Kept { id, epoch, next, batches, counts } in kept.into_iter().take(PRODUCERS_MAX) {
            let batches = batches.iter().enumerate().map(|(index, &(first, offset))| {
                let end = batches.get(index + 1).map_or(next, |(first, _)| *first);
                let count = counts.get(index).copied().unwrap_or(distance(first, end));
                (Sequences { first, count }, Fate::Stored(Offset(offset)))
            });
            of_log.known.insert(id, Known { batches: batches.collect(), ..Known::new(epoch, next) });
        }
    }
}
