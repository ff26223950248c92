//! Tracks a partition's idempotent producers, and decides whether a batch is new, a duplicate or out of order.
//!
//! A log's refusal count ([`strandline::Log::refusals`]) rises when it rejects a batch. Each batch is appended with an
//! earlier count, and the store refuses it if the count has changed. So no batch overtakes a rejected one.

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
pub(crate) struct BatchId {
    pub(crate) producer: i64,
    pub(crate) epoch: i16,
    pub(crate) sequence: i32,
    pub(crate) records: i32,
}

/// The result of a batch's sequence check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Append the batch. The value is the log's refusal count from when the producer last had no batch in flight.
    Append(u64),
    /// The batch is a duplicate of the one at this offset.
    Stored(Offset),
    /// An earlier attempt is still in flight.
    InFlight,
    /// An earlier attempt failed, but may be in the log. Search the log, then call [`Producers::after_search`].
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
pub(crate) enum AppendResult {
    Stored(Offset),
    /// The batch is not in the log.
    Refused,
    /// The write failed, and the batch may be in the log.
    Failed,
}

/// The state of a batch that has passed its sequence check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BatchState {
    /// Submitted, to be stored at or after this offset.
    InFlight(Offset),
    /// The write failed, and the batch may be at or after this offset.
    InDoubt(Offset),
    /// The batch was in doubt, was not found, and has been submitted again.
    Resubmitted(Offset),
    Stored(Offset),
    Refused,
}

impl BatchState {
    fn is_in_flight(self) -> bool {
        matches!(self, BatchState::InFlight(_) | BatchState::Resubmitted(_))
    }

    /// Whether a write of the batch has failed with an outcome that is still unknown.
    fn is_in_doubt(self) -> bool {
        matches!(self, BatchState::InDoubt(_) | BatchState::Resubmitted(_))
    }

    /// The lowest offset at which an unacknowledged batch may be in the log.
    fn earliest_offset(&mut self) -> Option<&mut Offset> {
        match self {
            BatchState::InFlight(from) | BatchState::InDoubt(from) | BatchState::Resubmitted(from) => Some(from),
            BatchState::Stored(_) | BatchState::Refused => None,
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
struct ProducerState {
    epoch: i16,
    next: i32,
    /// The last [`REMEMBERED`] stored batches and all unresolved ones, oldest first.
    batches: VecDeque<(Sequences, BatchState)>,
    /// The next batch was rejected or deferred and will be retried, so a later one is early and not a gap.
    is_awaited: bool,
    /// The log's refusal count from when this producer last had no batch in flight.
    refusals: u64,
    /// The log's own epoch at this producer's last batch. If it has grown, later batches may be lost.
    log_epoch: u64,
    /// The log's batch counter at this producer's last batch.
    last_batch: u64,
}

impl ProducerState {
    fn new(epoch: i16, next: i32) -> ProducerState {
        ProducerState {
            epoch,
            next,
            batches: VecDeque::new(),
            is_awaited: false,
            refusals: 0,
            last_batch: 0,
            log_epoch: 0,
        }
    }

    /// The state of the batch that starts at `sequence`, if it is tracked.
    fn state(&mut self, sequence: i32) -> Option<&mut BatchState> {
        self.batches.iter_mut().find(|(range, _)| range.first == sequence).map(|(_, state)| state)
    }

    /// Whether any batch is unresolved. Evicting the producer then could store that batch twice.
    fn has_unresolved(&self) -> bool {
        self.batches.iter().any(|(_, state)| state.is_in_flight() || state.is_in_doubt())
    }

    fn remember(&mut self, sequence: i32, records: i32, state: BatchState) {
        (self.next, self.is_awaited) = (after(sequence, records), false);
        self.batches.push_back((Sequences { first: sequence, count: records }, state));
    }

    /// Only stored batches count towards the limit: one in flight may still be rejected.
    fn evict_old_batches(&mut self) {
        let stored = self.batches.iter().take_while(|(_, state)| matches!(state, BatchState::Stored(_))).count();
        self.batches.drain(..stored.saturating_sub(REMEMBERED));
    }
}

/// The producers of one log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Producers {
    known: HashMap<i64, ProducerState>,
    /// The log's own epoch, for the batch that is checked or replayed.
    pub(crate) log_epoch: u64,
    /// Counts batches, as a logical clock for eviction and for detecting changes.
    last_batch: u64,
    /// The value of `last_batch` at the last snapshot, and the offset that the snapshot covered.
    saved: (u64, Offset),
}

impl Producers {
    /// Gets or creates the state of a batch's producer. Returns `None` if the producer has a newer epoch.
    fn producer(&mut self, BatchId { producer, epoch, sequence, .. }: BatchId) -> Option<&mut ProducerState> {
        if self.known.len() >= PRODUCERS_MAX
            && !self.known.contains_key(&producer)
            && let Some(oldest) =
                self.known.iter().min_by_key(|(_, known)| (known.has_unresolved(), known.last_batch)).map(|(id, _)| *id)
        {
            self.known.remove(&oldest);
        }
        self.last_batch += 1;
        let new = || ProducerState { log_epoch: self.log_epoch, ..ProducerState::new(epoch, sequence) };
        let known = self.known.entry(producer).or_insert_with(new);
        if epoch < known.epoch {
            return None;
        }
        if epoch > known.epoch {
            *known = new();
        }
        known.last_batch = self.last_batch;
        Some(known)
    }
}

/// The saved state of one producer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedProducer {
    id: i64,
    epoch: i16,
    next: i32,
    /// The first sequence number and the offset of its last batches.
    batches: Vec<(i32, u64)>,
    /// The record count of each batch. Absent in snapshots of version 0.1.
    #[serde(default)]
    counts: Vec<i32>,
    #[serde(default)]
    log_epoch: u64,
}

/// Assigns producer IDs.
#[derive(Debug)]
pub(crate) struct ProducerIds(AtomicI64);

impl Default for ProducerIds {
    fn default() -> ProducerIds {
        // The start value grows by a million per millisecond, so a restart never reuses one.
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
    fn current(&mut self, batch: BatchId) -> Option<&mut ProducerState> {
        self.known.get_mut(&batch.producer).filter(|known| known.epoch == batch.epoch)
    }

    /// Lets a producer's first new batch after a restore skip the sequence numbers that the log has lost.
    fn skip_lost_batches(&mut self, batch: BatchId) {
        if self.log_epoch == 0 {
            return;
        }
        let Some(known) = self.known.get_mut(&batch.producer) else { return };
        if known.log_epoch >= self.log_epoch || known.has_unresolved() {
            return;
        }
        if batch.epoch > known.epoch {
            self.known.remove(&batch.producer);
        } else if batch.epoch == known.epoch && distance(known.next, batch.sequence) <= i32::MAX / 2 {
            known.next = batch.sequence;
            known.log_epoch = self.log_epoch;
        }
    }

    pub(crate) fn knows(&mut self, batch: BatchId) -> bool {
        self.current(batch).is_some()
    }

    /// Whether an earlier batch of this one's producer has no result yet.
    pub(crate) fn has_in_flight(&mut self, batch: BatchId) -> bool {
        self.current(batch).is_some_and(|known| known.batches.iter().any(|(_, state)| state.is_in_flight()))
    }

    /// The first batch of this one's producer that has failed here, and that the producer will retry.
    pub(crate) fn first_failed(&mut self, batch: BatchId) -> Option<BatchId> {
        let known = self.current(batch)?;
        let failed = known.batches.iter().find(|(_, state)| !matches!(state, BatchState::Stored(_)));
        let sequence = failed.map(|(range, _)| range.first).or(known.is_awaited.then_some(known.next))?;
        Some(BatchId { sequence, ..batch })
    }

    /// Notes a batch that was refused before it reached this partition, and will be retried.
    pub(crate) fn expect_retry(&mut self, batch: BatchId) {
        self.skip_lost_batches(batch);
        let is_valid =
            batch.sequence == 0 || self.known.get(&batch.producer).is_none_or(|known| batch.epoch <= known.epoch);
        if is_valid && let Some(known) = self.producer(batch) {
            known.is_awaited |= known.next == batch.sequence;
        }
    }

    /// Checks a batch's sequence number, given the log's end and refusal count. An accepted batch is in flight until
    /// [`Producers::record_result`].
    pub(crate) fn check_sequence(&mut self, (end, refusals): (Offset, u64), batch: BatchId) -> Verdict {
        self.skip_lost_batches(batch);
        // A new epoch starts at 0. Checked first, so that an invalid batch does not fence the current epoch.
        if batch.sequence != 0 && self.known.get(&batch.producer).is_some_and(|known| batch.epoch > known.epoch) {
            return Verdict::OutOfOrder;
        }
        let Some(known) = self.producer(batch) else { return Verdict::OldEpoch };
        if !known.batches.iter().any(|(_, state)| state.is_in_flight()) {
            known.refusals = refusals;
        }
        // If an earlier batch is in doubt and turns out to be missing, this one would overtake it.
        let mut before = known.batches.iter().take_while(|(range, _)| range.first != batch.sequence);
        let is_early = before.any(|(_, state)| state.is_in_doubt());
        if let Some((range, state)) = known.batches.iter_mut().find(|(range, _)| range.first == batch.sequence) {
            let overlaps = range.count != batch.records;
            return match *state {
                // The sequence numbers may yet become free, as when a client splits a rejected batch.
                BatchState::InFlight(_) | BatchState::Refused if overlaps => Verdict::TooEarly,
                _ if overlaps => Verdict::OutOfOrder,
                BatchState::InFlight(_) | BatchState::Resubmitted(_) => Verdict::InFlight,
                BatchState::Stored(offset) => Verdict::Stored(offset),
                _ if is_early => Verdict::TooEarly,
                BatchState::InDoubt(_) => Verdict::InDoubt,
                // Later batches are still in flight. The store will refuse them, and this retry too.
                BatchState::Refused => {
                    *state = BatchState::InFlight(end);
                    Verdict::Append(known.refusals)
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
        known.remember(batch.sequence, batch.records, BatchState::InFlight(end));
        Verdict::Append(known.refusals)
    }

    /// Decides on a batch in doubt after its log was searched. `refusals` is the log's count from before the search.
    pub(crate) fn after_search(&mut self, refusals: u64, batch: BatchId) -> Verdict {
        // If the batch was evicted meanwhile, the client's next retry is checked afresh.
        let Some(known) = self.current(batch) else { return Verdict::InFlight };
        let Some(state) = known.state(batch.sequence) else { return Verdict::InFlight };
        match *state {
            BatchState::Stored(offset) => Verdict::Stored(offset),
            BatchState::InDoubt(from) => {
                *state = BatchState::Resubmitted(from);
                known.refusals = refusals;
                Verdict::Append(refusals)
            }
            // A retry on another connection was faster.
            _ => Verdict::InFlight,
        }
    }

    /// The offset from which to search the log for batches in doubt, or `None` if there are none.
    pub(crate) fn search_start(&mut self) -> Option<Offset> {
        let batches = self.known.values_mut().flat_map(|known| &mut known.batches);
        let in_doubt = batches.filter(|(_, state)| state.is_in_doubt());
        in_doubt.filter_map(|(_, state)| state.earliest_offset().copied()).min()
    }

    /// Records that a batch was found in the log, which overrides the result of its append.
    pub(crate) fn mark_found(&mut self, batch: BatchId, at: Offset) {
        let state = self.current(batch).and_then(|known| known.state(batch.sequence));
        if let Some(state) = state.filter(|state| state.is_in_flight() || state.is_in_doubt()) {
            *state = BatchState::Stored(at);
        }
    }

    /// Records that the log was searched up to `end`. The durable part only grows, so a missing batch can only appear
    /// after that.
    pub(crate) fn searched_up_to(&mut self, end: Offset) {
        let batches = self.known.values_mut();
        for from in batches.flat_map(|known| &mut known.batches).filter_map(|(_, state)| state.earliest_offset()) {
            *from = end.max(*from);
        }
    }

    /// Records the result of an accepted batch's append.
    pub(crate) fn record_result(&mut self, batch: BatchId, end: AppendResult) {
        let Some(known) = self.current(batch) else { return };
        if let Some(state) = known.state(batch.sequence) {
            *state = match (end, *state) {
                (AppendResult::Stored(offset), _) | (_, BatchState::Stored(offset)) => BatchState::Stored(offset),
                // The log may resume only now, and still recover the first attempt.
                (_, BatchState::Resubmitted(from)) | (AppendResult::Failed, BatchState::InFlight(from)) => {
                    BatchState::InDoubt(from)
                }
                _ => BatchState::Refused,
            };
        }
        // Rewind the expected sequence number once all later batches have been refused too.
        while let Some((range, _)) = known.batches.pop_back_if(|(_, state)| *state == BatchState::Refused) {
            (known.next, known.is_awaited) = (range.first, true);
        }
        known.evict_old_batches();
    }

    /// Records a batch that is found in the log at startup.
    pub(crate) fn replay(&mut self, batch: BatchId, at: Offset) {
        let log_epoch = self.log_epoch;
        let Some(known) = self.producer(batch) else { return };
        let is_known =
            known.batches.back().is_some_and(|(_, state)| matches!(state, BatchState::Stored(last) if *last >= at));
        if !is_known {
            known.log_epoch = log_epoch;
            known.remember(batch.sequence, batch.records, BatchState::Stored(at));
            known.evict_old_batches();
        }
    }

    /// Returns a snapshot of the producers and the offset up to which it is complete, or `None` if nothing has changed.
    /// A log without idempotent producers gets one too, so that startup need not scan it.
    pub(crate) fn changed_state(&mut self, end: Offset) -> Option<(Offset, Vec<SavedProducer>)> {
        let batches = self.known.values_mut().flat_map(|known| &mut known.batches);
        // A batch whose result has not arrived yet may already be stored, at or after this offset.
        let from = batches.filter_map(|(_, state)| state.earliest_offset().copied()).min();
        let until = from.map_or(end, |from| from.min(end));
        let known = (self.last_batch, until);
        if std::mem::replace(&mut self.saved, known) == known {
            return None;
        }
        let saved = self.known.iter().map(|(id, known)| {
            // A batch that was acknowledged before it was durable may still be lost.
            let stored = known.batches.iter().map_while(|(range, state)| match state {
                BatchState::Stored(offset) if *offset < end => Some(((range.first, offset.0), range.count)),
                _ => None,
            });
            let (batches, counts): (Vec<_>, _) = stored.unzip();
            // Any other batch is either missing or will be found by the replay from `until`.
            let next = known.batches.get(batches.len()).map_or(known.next, |(range, _)| range.first);
            SavedProducer { id: *id, epoch: known.epoch, next, batches, counts, log_epoch: known.log_epoch }
        });
        Some((until, saved.collect()))
    }

    /// Forces the next snapshot, even if nothing changes.
    pub(crate) fn mark_unsaved(&mut self) {
        self.saved = (u64::MAX, Offset::default());
    }

    /// Loads a snapshot.
    pub(crate) fn load_snapshot(&mut self, until: Offset, saved: Vec<SavedProducer>) {
        self.saved = (self.last_batch, until);
        for SavedProducer { id, epoch, next, batches, counts, log_epoch } in saved.into_iter().take(PRODUCERS_MAX) {
            let batches = batches.iter().enumerate().map(|(index, &(first, offset))| {
                let end = batches.get(index + 1).map_or(next, |(first, _)| *first);
                let count = counts.get(index).copied().unwrap_or(distance(first, end));
                (Sequences { first, count }, BatchState::Stored(Offset(offset)))
            });
            self.known
                .insert(id, ProducerState { batches: batches.collect(), log_epoch, ..ProducerState::new(epoch, next) });
        }
    }
}
