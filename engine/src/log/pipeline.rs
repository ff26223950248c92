//! A log's appends from acceptance to acknowledgement: queued, in flight, written, durable.

use super::acks::{Ledger, Ticket};
use super::rate::Rate;
use super::{Flight, Level, Queued, Receipt, Staged, Waiting};
use crate::batch::Batch;
use crate::error::{AppendError, LogFailure};
use crate::format::batch::HEADER_BYTES;
use crate::id::{LogId, Offset};
use crate::scheduler::observer::Arrival;
use std::collections::VecDeque;
use strandline_disk::Position;

/// How far a store timestamp may be ahead of the clock, in ms.
pub(crate) const STAMP_AHEAD_MAX_MS: u64 = 10 * 60 * 1000;
/// After this many batches in a row that overlapped no other, their producer is taken to wait for each.
const SEQUENTIAL_BATCHES: u8 = 16;

/// Longer queues are not shared, or all spare ones would grow to that size.
const SPARE_SLOTS_MAX: usize = 16;
/// The slots of longer queues that a shard's logs keep between bursts, in equal shares.
const KEPT_SLOTS: usize = 8_192;
/// How many of a shard's spare lists may be long.
const LONG_LISTS_MAX: usize = 64;

/// The points at which accepted batches were dropped. Earlier receipts are void from there on.
#[derive(Clone, Default)]
pub(crate) struct Losses {
    count: u32,
    /// For each loss: its sequence number and the first offset dropped. Both ascend.
    from: Vec<(u32, Offset)>,
}

impl Losses {
    fn note(&mut self, from: Offset) {
        self.count = self.count.wrapping_add(1);
        self.from.retain(|(_, earlier)| *earlier < from);
        self.from.push((self.count, from));
    }

    fn void(&self, receipt: &Receipt) -> bool {
        self.from.iter().any(|(number, from)| *number > receipt.losses && *from < receipt.end)
    }
}

/// Exclusive end offsets, in descending order.
#[derive(Default)]
struct Ends {
    accepted: Offset,
    staged: Offset,
    written: Offset,
    durable: Offset,
    /// The durable end as recorded by the newest batch or durable marker on disk.
    marked: Offset,
    /// The end of the newest batch whose caller waits for its write. It is not part of the descending order.
    awaited: Offset,
}

#[derive(Default)]
struct FlushState {
    requested: bool,
    in_flight: bool,
    /// Offsets below this are flushed as soon as they are written.
    through: Offset,
    dirty_since_ns: Option<u64>,
}

/// A shard's empty queues. A log has its own only while it has appends, so they stay in the CPU's cache, and idle logs
/// take no memory for them.
#[derive(Default)]
pub(crate) struct SpareQueues(Vec<(VecDeque<Queued>, VecDeque<Flight>)>);

/// A shard's empty lists for the batches of a write.
#[derive(Default)]
pub(crate) struct SpareLists(Vec<Vec<Staged>>);

impl SpareLists {
    pub(crate) fn take(&mut self) -> Vec<Staged> {
        self.0.pop().unwrap_or_default()
    }

    pub(crate) fn put(&mut self, list: Vec<Staged>) {
        if self.0.len() < LONG_LISTS_MAX || list.capacity() <= SPARE_SLOTS_MAX {
            self.0.push(list);
        }
    }
}

/// Frees an empty queue that a burst has made longer than the share of one of `logs`.
fn free_if_long<T>(queue: &mut VecDeque<T>, logs: usize) {
    if queue.is_empty() && queue.capacity() > SPARE_SLOTS_MAX && queue.capacity() * logs > KEPT_SLOTS {
        *queue = VecDeque::new();
    }
}

/// `A` is the admission permit that a waiter holds.
pub(crate) struct Pipeline<A> {
    ends: Ends,
    flush: FlushState,
    pub losses: Losses,
    last_store_time_ms: u64,
    last_commit_ns: u64,
    accepted_batches: u64,
    /// The bytes accepted since the log was opened, including batch headers.
    accepted_bytes: u64,
    rate: Rate,
    /// How many batches in a row arrived after all earlier ones were written.
    lone_batches: u8,
    queued: VecDeque<Queued>,
    queued_bytes: usize,
    /// Submitted writes, in offset order.
    flights: VecDeque<Flight>,
    /// Written batches that are acknowledged after a flush.
    unflushed: VecDeque<Staged>,
    waiters: Vec<Waiting<A>>,
}

impl<A> Pipeline<A> {
    pub(super) fn new() -> Pipeline<A> {
        let (ends, flush, losses, queued, flights, unflushed, waiters) = Default::default();
        let (last_store_time_ms, last_commit_ns, accepted_batches, queued_bytes) = (0, 0, 0, 0);
        Pipeline {
            ends,
            flush,
            losses,
            last_store_time_ms,
            last_commit_ns,
            accepted_batches,
            accepted_bytes: 0,
            rate: Rate::default(),
            lone_batches: 0,
            queued,
            queued_bytes,
            flights,
            unflushed,
            waiters,
        }
    }

    /// The offset of the next record to be accepted.
    pub(crate) fn end(&self) -> Offset {
        self.ends.accepted
    }

    pub(crate) fn staged_end(&self) -> Offset {
        self.ends.staged
    }

    pub(crate) fn written_end(&self) -> Offset {
        self.ends.written
    }

    pub(crate) fn durable_end(&self) -> Offset {
        self.ends.durable
    }

    /// Whether the durable end is recorded on disk.
    pub(crate) fn is_marked(&self) -> bool {
        self.ends.marked >= self.ends.durable
    }

    pub(crate) fn last_store_time_ms(&self) -> u64 {
        self.last_store_time_ms
    }

    /// When the last write or flush completed, in ns since boot.
    pub(crate) fn last_commit_ns(&self) -> u64 {
        self.last_commit_ns
    }

    pub(crate) fn accepted_batches(&self) -> u64 {
        self.accepted_batches
    }

    pub(crate) fn accepted_bytes(&self) -> u64 {
        self.accepted_bytes
    }

    /// The rate at which payload arrives.
    pub(crate) fn rate(&self) -> Rate {
        self.rate
    }

    /// Whether no further batch will come before the queued ones are acknowledged, as from a replica, an atomic write
    /// or a producer with one append in flight.
    pub(crate) fn has_blocked_producer(&self) -> bool {
        let is_sequential = self.lone_batches >= SEQUENTIAL_BATCHES;
        self.queued.back().is_some_and(|last| last.awaits_write() && (last.repairs || is_sequential))
    }

    /// Takes the ticket of the queued `Accepted` batch at this offset, if it only waited for a shorter queue.
    pub(crate) fn take_deferred(&mut self, first: Offset) -> Option<(&Batch, Ticket)> {
        let index = self.queued.binary_search_by_key(&first, |queued| queued.receipt.first).ok()?;
        let may_be_rejected = self.queued[0].awaits_space;
        let queued = &mut self.queued[index];
        if queued.awaits_write() || may_be_rejected {
            return None;
        }
        Some((&queued.batch, queued.ticket.take()?))
    }

    /// Makes the I/O scheduler count the latency of the queued batches from `arrival` at the earliest.
    pub(crate) fn postpone_arrivals(&mut self, arrival: Arrival) {
        for queued in &mut self.queued {
            queued.arrival = queued.arrival.max(arrival);
        }
    }

    pub(crate) fn queued(&self) -> &VecDeque<Queued> {
        &self.queued
    }

    /// Flags the first queued batch as waiting for disk space.
    pub(crate) fn await_space(&mut self) {
        self.queued.front_mut().into_iter().for_each(|first| first.awaits_space = true);
    }

    pub(crate) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Whether a caller waits for the write of a queued batch.
    pub(crate) fn has_queued_caller(&self) -> bool {
        self.ends.awaited > self.ends.staged
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    pub(crate) fn flights(&self) -> &VecDeque<Flight> {
        &self.flights
    }

    pub(crate) fn is_flushing(&self) -> bool {
        self.flush.in_flight
    }

    pub(crate) fn has_io(&self) -> bool {
        self.flush.in_flight || !self.flights.is_empty()
    }

    /// Whether a flush is running or certain to come.
    pub(crate) fn expects_flush(&self) -> bool {
        !self.unflushed.is_empty() || self.flush.in_flight || self.flush.requested
    }

    pub(crate) fn is_flush_urgent(&self) -> bool {
        self.ends.durable < self.flush.through
    }

    pub(crate) fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Sets every end except the one recorded on disk (`marked`). Nothing may be queued or in flight.
    pub(crate) fn reset_to(&mut self, end: Offset) {
        self.ends =
            Ends { accepted: end, staged: end, written: end, durable: end, marked: self.ends.marked, awaited: end };
    }

    pub(crate) fn set_marked_end(&mut self, end: Offset) {
        self.ends.marked = end;
    }

    /// Continues timestamps from the newest batch on disk; 0 stands for no batch.
    pub(crate) fn restore_store_time(&mut self, last_ms: u64) {
        if last_ms > 0 {
            self.last_store_time_ms = last_ms;
        }
    }

    pub(crate) fn touch(&mut self, now_ns: u64) {
        self.last_commit_ns = now_ns;
    }

    /// Timestamps never decrease, unless the last one is so far ahead that the segment is rolled to correct it.
    fn stamp(&self, wall_ms: u64) -> u64 {
        let is_far_ahead = self.last_store_time_ms > wall_ms.saturating_add(STAMP_AHEAD_MAX_MS);
        if is_far_ahead { wall_ms } else { wall_ms.max(self.last_store_time_ms) }
    }

    /// The receipt for the next batch.
    pub(crate) fn next_receipt(&self, records: u32, level: Level, wall_ms: u64) -> Receipt {
        let (first, store_time_ms) = (self.end(), self.stamp(wall_ms));
        Receipt { first, end: first.plus(u64::from(records)), store_time_ms, level, losses: self.losses.count }
    }

    #[inline]
    pub(crate) fn borrow_queues(&mut self, spare: &mut SpareQueues) {
        if self.queued.capacity() == 0
            && self.flights.is_empty()
            && let Some(queues) = spare.0.pop()
        {
            (self.queued, self.flights) = queues;
        }
    }

    /// Shares or frees the queues that are empty. The shard has this many `logs`.
    #[inline]
    pub(crate) fn return_queues(&mut self, spare: &mut SpareQueues, logs: usize) {
        free_if_long(&mut self.queued, logs);
        free_if_long(&mut self.flights, logs);
        if self.queued.is_empty() && self.flights.is_empty() && self.queued.capacity() <= SPARE_SLOTS_MAX {
            let flights = std::mem::take(&mut self.flights);
            // A durable marker borrows none.
            if self.queued.capacity() > 0 {
                spare.0.push((std::mem::take(&mut self.queued), flights));
            }
        }
    }

    #[inline]
    pub(crate) fn enqueue(&mut self, queued: Queued, now_ns: u64) {
        self.lone_batches =
            if self.ends.written < self.ends.accepted { 0 } else { self.lone_batches.saturating_add(1) };
        self.rate.add(queued.batch.payload().len(), now_ns);
        (self.ends.accepted, self.last_store_time_ms) = (queued.receipt.end, queued.receipt.store_time_ms);
        if queued.awaits_write() {
            self.ends.awaited = queued.receipt.end;
        }
        self.queued_bytes += queued.batch.payload().len();
        self.accepted_batches += 1;
        self.accepted_bytes += (HEADER_BYTES + queued.batch.payload().len()) as u64;
        push_sparingly(&mut self.queued, queued);
    }

    /// Takes the next batch for a write.
    #[inline]
    pub(crate) fn stage_next(&mut self) -> Option<Queued> {
        let next = self.queued.front()?;
        self.queued_bytes -= next.batch.payload().len();
        self.ends.staged = next.receipt.end;
        self.queued.pop_front()
    }

    pub(crate) fn begin_write(&mut self, flight: Flight) {
        push_sparingly(&mut self.flights, flight);
    }

    /// Notes that the journal entry which ends at `end` is written but not durable. Removes and returns its batches
    /// that do not wait for durability.
    pub(crate) fn take_written(&mut self, end: Position) -> impl Iterator<Item = Staged> {
        let flight = self
            .flights
            .iter_mut()
            .rfind(|flight| flight.end == end)
            .expect("an entry is in flight until it is durable");
        self.ends.written = flight.end_offset;
        flight.staged.extract_if(.., |staged| staged.receipt.level < Level::Durable)
    }

    /// Completes the write that ends at `end`.
    pub(crate) fn complete_write(&mut self, end: Position) {
        if let Some(flight) = self.flights.iter_mut().find(|flight| flight.end == end && !flight.completed) {
            flight.completed = true;
        }
    }

    /// Takes the oldest write if it has completed. Later ones wait for it, which keeps acknowledgements in order.
    pub(super) fn pop_completed(&mut self) -> Option<Flight> {
        let flight = self.flights.pop_front_if(|flight| flight.completed)?;
        (self.ends.written, self.ends.marked) =
            (self.ends.written.max(flight.end_offset), self.ends.marked.max(flight.durable_to));
        Some(flight)
    }

    pub(super) fn advance_durable(&mut self, end: Offset) {
        self.ends.durable = self.ends.durable.max(end);
    }

    pub(crate) fn hold_until_flushed(&mut self, staged: Staged) {
        self.unflushed.push_back(staged);
    }

    pub(crate) fn pop_flushed(&mut self, logs: usize) -> Option<Staged> {
        let flushed = self.unflushed.pop_front_if(|staged| staged.receipt.end <= self.ends.durable);
        free_if_long(&mut self.unflushed, logs);
        flushed
    }

    /// Returns false if a flush was already requested.
    pub(crate) fn request_flush(&mut self) -> bool {
        !std::mem::replace(&mut self.flush.requested, true)
    }

    pub(crate) fn flush_through(&mut self, end: Offset) {
        self.flush.through = self.flush.through.max(end);
    }

    /// Consumes the flush request, with or without starting a flush.
    pub(crate) fn take_flush_request(&mut self, started: bool) {
        (self.flush.requested, self.flush.in_flight) = (false, started);
    }

    pub(crate) fn end_flush(&mut self) {
        self.flush.in_flight = false;
    }

    /// Starts the flush interval unless it is running, and returns when it began.
    pub(crate) fn start_flush_interval(&mut self, now_ns: u64) -> u64 {
        *self.flush.dirty_since_ns.get_or_insert(now_ns)
    }

    pub(crate) fn stop_flush_interval(&mut self) {
        self.flush.dirty_since_ns = None;
    }

    pub(super) fn cancel_flushes(&mut self) {
        (self.flush.through, self.flush.dirty_since_ns) = (self.ends.durable, None);
    }

    pub(crate) fn add_waiter(&mut self, waiter: Waiting<A>) {
        self.waiters.push(waiter);
    }

    pub(super) fn void_receipts(&mut self, from: Offset) {
        self.losses.note(from);
    }

    pub(super) fn notify_waiters(&mut self, log: &LogId, failure: Option<&LogFailure>) {
        let outcome = |receipt: &Receipt| match failure {
            _ if self.losses.void(receipt) => Some(Err(AppendError::Lost { log: log.clone(), first: receipt.first })),
            _ if receipt.end <= self.ends.durable => Some(Ok(())),
            failure => {
                failure.map(|failure| Err(AppendError::Failed { log: log.clone(), failure: Box::new(failure.clone()) }))
            }
        };
        for Waiting { receipt, reply, admitted } in
            self.waiters.extract_if(.., |waiter| outcome(&waiter.receipt).is_some())
        {
            drop(admitted);
            reply.give(outcome(&receipt).expect("only waiters with an outcome are extracted"));
        }
        if self.waiters.is_empty() && self.waiters.capacity() > SPARE_SLOTS_MAX {
            self.waiters = Vec::new();
        }
    }

    /// Fails every batch whose write has completed and that is not acknowledged yet.
    pub(crate) fn fail_written(&mut self, error: &AppendError, ledger: &mut Ledger) {
        let completed =
            self.flights.iter_mut().filter(|flight| flight.completed).flat_map(|flight| flight.staged.drain(..));
        for Staged { ticket, payload_bytes, .. } in self.unflushed.drain(..).chain(completed) {
            ledger.reject(ticket, payload_bytes as usize, error);
        }
        self.flights.retain(|flight| !flight.completed);
    }

    /// Removes the queued batches after the first `kept`, as if they had never been accepted.
    pub(super) fn unqueue(&mut self, kept: usize) -> VecDeque<Queued> {
        let removed = self.queued.split_off(kept);
        if let Some(first) = removed.front() {
            (self.ends.accepted, self.last_store_time_ms) = (first.receipt.first, first.previous_store_time_ms);
            self.losses.note(first.receipt.first);
        }
        self.accepted_batches -= removed.len() as u64;
        self.queued_bytes -= removed.iter().map(|queued| queued.batch.payload().len()).sum::<usize>();
        removed
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.queued.shrink_to_fit();
        self.flights.shrink_to_fit();
        self.unflushed.shrink_to_fit();
        self.waiters.shrink_to_fit();
    }
}

/// Starts a queue with one slot instead of four: among thousands of logs, few ever need a second.
#[inline]
pub(super) fn push_sparingly<T>(queue: &mut VecDeque<T>, item: T) {
    if queue.capacity() == 0 {
        queue.reserve_exact(1);
    }
    queue.push_back(item);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stamps_never_go_backwards_within_a_log() {
        let log = Pipeline::<()> { last_store_time_ms: 1_000, ..Pipeline::new() };
        assert_eq!((log.stamp(999), log.stamp(1_001)), (1_000, 1_001));
    }

    #[test]
    fn a_stamp_may_lie_ten_minutes_ahead_and_no_more() {
        let log = Pipeline::<()> { last_store_time_ms: 600_007, ..Pipeline::new() };
        assert_eq!((log.stamp(7), log.stamp(6)), (600_007, 6));
    }
}
