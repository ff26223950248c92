//! While bandwidth is short, logs wait for their turn, and their batches coalesce into writes that are worth a request.
//!
//! Callers of a saturated drive wait anyway. Most of that queue is kept here instead of in the drive, and the log that
//! has waited longest goes next. A log waits for more batches only if its own rate is likely to bring them.

use crate::config::CheckedConfig;
use crate::log::Log;
use crate::route::WINDOW_NS;
use crate::shard::context::Context;
use crate::shard::protocol::{Admitted, LogNumber};
use std::collections::BTreeSet;
use strandline_disk::Disk;

/// The share of the callers' outstanding bytes that waits here. The rest keeps the drive and the callers busy.
const WAITING_SHARE: f64 = 2.0 / 3.0;
/// This fraction (1/n) of the queue stays free of waiting appends, so that it does not fill while the drive is idle.
const SPARE_SLOTS_FRACTION: usize = 4;
/// An append whose caller is waiting is delayed by at most this many mean commit durations, and at most `WAIT_MAX_NS`.
const WAIT_COMMITS: u64 = 2;
const WAIT_MAX_NS: u64 = 50_000_000;
/// The share of `flush_interval` for which an `Accepted` append waits. The rest is for its write.
const ACCEPTED_WAIT_SHARE: f64 = 0.9;
/// The queue takes the `Accepted` appends of this share of `flush_interval`. The oldest waits about twice the mean.
const ACCEPTED_QUEUE_SHARE: f64 = 0.55;
/// `Accepted` appends are expected at this multiple of their rate. An overloaded journal halves that rate and shortens
/// their wait, which would keep them in the journal. A wait in vain delays no caller.
const ACCEPTED_RATE_FACTOR: usize = 3;
/// The queue grows to at most this many times `outstanding_max`.
const QUEUE_FACTOR_MAX: usize = 4;

/// Whether the shard lets batches wait. The file of a log with queued batches cannot be evicted.
pub(crate) fn may_wait<D: Disk>(cx: &Context<D>) -> bool {
    !cx.is_closing() && !cx.descriptors.has_waiters()
}

/// Whether an operation or an immediate flush waits for the log's queued batches.
pub(crate) fn is_needed_now(log: &Log<Admitted>) -> bool {
    log.gate.has_waiting() || log.appends.is_flush_urgent()
}

/// A shard's load in one window.
#[derive(Clone, Copy, Default)]
struct Load {
    /// The most payload bytes that callers had outstanding.
    peak_bytes: usize,
    written_bytes: usize,
    /// For how long in all logs were overdue when they got their turn.
    overdue_ns: u64,
    commits: u64,
    commit_ns: u64,
    accepted: usize,
}

/// What a log waits for.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Wait {
    Slot,
    /// The batches that arrive within a few commits.
    Batches,
    /// Enough batches for a direct write. That takes longer, but not as long as an overloaded journal would.
    BreakEven,
}

#[derive(Clone, Copy)]
struct Turn {
    due_ns: u64,
    /// Whether it waits for more batches, and not only for a write slot.
    gains: bool,
    has_caller: bool,
    appends: usize,
    bytes: usize,
}

#[derive(Default)]
pub(crate) struct Coalescer {
    by_due: BTreeSet<(u64, LogNumber)>,
    turns: Vec<Option<Turn>>,
    waiting_appends: usize,
    waiting_bytes: usize,
    load: Load,
    last_load: Load,
    load_since_ns: u64,
    /// Derived from the last load.
    wait_ns: u64,
    accepted_wait_ns: u64,
    extra_slots: usize,
    /// About how long a log can wait before enough is waiting behind it.
    reach_ns: u64,
    /// When an append last arrived or was acknowledged.
    active_ns: u64,
}

fn accepted_wait_max_ns(config: &CheckedConfig) -> u64 {
    (ACCEPTED_WAIT_SHARE * config.flush_interval.as_nanos() as f64) as u64
}

impl Coalescer {
    pub(crate) fn new(config: &CheckedConfig) -> Coalescer {
        Coalescer { accepted_wait_ns: accepted_wait_max_ns(config), reach_ns: u64::MAX, ..Coalescer::default() }
    }

    pub(crate) fn note_outstanding(&mut self, bytes: usize) {
        self.load.peak_bytes = self.load.peak_bytes.max(bytes);
    }

    #[inline]
    pub(crate) fn note_accepted(&mut self) {
        self.load.accepted += 1;
    }

    #[inline]
    pub(crate) fn note_written(&mut self, bytes: usize) {
        self.load.written_bytes += bytes;
    }

    #[inline]
    pub(crate) fn note_activity(&mut self, now_ns: u64) {
        self.active_ns = now_ns;
    }

    pub(crate) fn note_commit(&mut self, ns: u64) {
        self.load.commits += 1;
        self.load.commit_ns += ns;
    }

    /// Adapts the limits to the load, every other window.
    pub(crate) fn adapt<D: Disk>(&mut self, cx: &Context<D>, is_coalescing: bool) {
        let config = &cx.config;
        let now_ns = cx.now().boot_ns;
        let elapsed_ns = now_ns.saturating_sub(self.load_since_ns) as f64;
        if elapsed_ns < 2.0 * WINDOW_NS as f64 {
            return;
        }
        let load = std::mem::take(&mut self.load);
        let commit_ns = load.commit_ns / load.commits.max(1);
        // The shorter of two, so that one stall does not delay the appends after it.
        let usual_ns = commit_ns.min(self.last_load.commit_ns / self.last_load.commits.max(1));
        let longest_ns = accepted_wait_max_ns(config);
        // A write that waits for the file system's journal already lasts several round trips.
        let commits = if cx.offload.is_active() { 1 } else { WAIT_COMMITS };
        self.wait_ns = WAIT_MAX_NS.min(commits * usual_ns).min(longest_ns);
        // The wait for a slot and the write come out of the flush interval too.
        let left_ns = (config.flush_interval.as_nanos() as u64)
            .saturating_sub(load.overdue_ns / load.commits.max(1) + 2 * usual_ns);
        self.accepted_wait_ns = left_ns.clamp(self.wait_ns, longest_ns);
        // Writing once can double the rate of the journal.
        let expected = if is_coalescing { (load.accepted + self.last_load.accepted) / 2 } else { 2 * load.accepted };
        let slots = ACCEPTED_QUEUE_SHARE * config.flush_interval.as_nanos() as f64 * expected as f64 / elapsed_ns;
        let slots = (slots as usize).clamp(config.outstanding_max, QUEUE_FACTOR_MAX * config.outstanding_max);
        self.extra_slots = slots - config.outstanding_max;
        let outstanding_bytes = load.peak_bytes as f64 * slots as f64 / config.outstanding_max as f64;
        self.reach_ns = match load.written_bytes {
            0 => u64::MAX,
            written => (2.0 * WAITING_SHARE * elapsed_ns * outstanding_bytes / written as f64) as u64,
        };
        self.last_load = Load { accepted: expected, ..load };
        self.load_since_ns = now_ns;
    }

    /// How many `Accepted` appends may wait without taking a slot of the queue.
    pub(crate) fn extra_slots(&self) -> usize {
        self.extra_slots
    }

    pub(crate) fn waiting_bytes(&self) -> usize {
        self.waiting_bytes
    }

    #[inline]
    pub(crate) fn contains(&self, number: LogNumber) -> bool {
        self.turn(number).is_some()
    }

    #[inline]
    fn turn(&self, number: LogNumber) -> Option<Turn> {
        if self.is_empty() { None } else { *self.turns.get(number.slot())? }
    }

    /// Whether waiting is likely to take a write of `bytes` past `break_even`, or to save a whole write.
    #[inline]
    pub(crate) fn gains(
        &self,
        log: &Log<Admitted>,
        number: LogNumber,
        wait: Wait,
        (bytes, break_even): (usize, usize),
        now_ns: u64,
    ) -> bool {
        if log.appends.has_blocked_producer() {
            return false;
        }
        if let Some(turn) = self.turn(number) {
            return turn.gains;
        }
        let bytes_in = |ns: u64| log.appends.rate().bytes_in(ns.min(self.reach_ns), now_ns);
        let expected = if log.appends.has_queued_caller() {
            bytes_in(self.caller_wait_ns(wait))
        } else {
            ACCEPTED_RATE_FACTOR * bytes_in(self.accepted_wait_ns)
        };
        bytes + expected >= break_even && expected >= bytes / 2
    }

    fn caller_wait_ns(&self, wait: Wait) -> u64 {
        if wait == Wait::BreakEven { WAIT_MAX_NS.min(self.accepted_wait_ns) } else { self.wait_ns }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_due.is_empty()
    }

    /// Makes a log with queued batches wait for its turn.
    pub(crate) fn enqueue(&mut self, config: &CheckedConfig, log: &Log<Admitted>, number: LogNumber, wait: Wait) {
        let gains = wait != Wait::Slot;
        let appends = &log.appends;
        let wait_ns = if !gains || is_needed_now(log) {
            0
        } else if appends.has_queued_caller() {
            self.caller_wait_ns(wait)
        } else if appends.queued_bytes() >= config.flush_bytes as usize {
            0
        } else {
            self.accepted_wait_ns
        };
        let due_ns = appends.queued().front().map_or(0, |first| first.start_ns.saturating_add(wait_ns));
        let bytes = appends.queued_bytes();
        if self.turns.len() <= number.slot() {
            self.turns.resize(number.slot() + 1, None);
        }
        let before = self.turns[number.slot()].replace(Turn {
            due_ns,
            gains,
            has_caller: appends.has_queued_caller(),
            appends: appends.queued().len(),
            bytes,
        });
        self.waiting_appends = self.waiting_appends + appends.queued().len() - before.map_or(0, |turn| turn.appends);
        self.waiting_bytes = self.waiting_bytes + bytes - before.map_or(0, |turn| turn.bytes);
        if before.is_none_or(|turn| turn.due_ns != due_ns) {
            before.inspect(|turn| _ = self.by_due.remove(&(turn.due_ns, number)));
            self.by_due.insert((due_ns, number));
        }
    }

    pub(crate) fn remove(&mut self, number: LogNumber) {
        if let Some(turn) = self.turns.get_mut(number.slot()).and_then(Option::take) {
            self.by_due.remove(&(turn.due_ns, number));
            self.waiting_appends -= turn.appends;
            self.waiting_bytes -= turn.bytes;
        }
    }

    /// Takes the next log if its wait ends by `now_ns`, or if enough is waiting behind it, in bytes or in the `slots`
    /// that the queue has now. Returns it with the planned end of its wait.
    pub(crate) fn pop(&mut self, now_ns: u64, may_wait: bool, slots: usize) -> Option<(LogNumber, u64)> {
        let &(due_ns, number) = self.by_due.first()?;
        let peak_bytes = self.load.peak_bytes.max(self.last_load.peak_bytes);
        let is_enough = self.waiting_bytes as f64 >= WAITING_SHARE * peak_bytes as f64
            || self.waiting_appends >= slots - slots / SPARE_SLOTS_FRACTION;
        if may_wait && due_ns > now_ns && !is_enough {
            return None;
        }
        self.remove(number);
        self.load.overdue_ns += now_ns.saturating_sub(due_ns);
        Some((number, due_ns))
    }

    /// When an idle drive takes the next log early. A caller that awaits its appends in order sends no more until then.
    pub(crate) fn stalled_at_ns(&self) -> u64 {
        let next = self.by_due.first().and_then(|(_, number)| self.turn(*number));
        if next.is_some_and(|turn| turn.has_caller) { self.active_ns + self.wait_ns } else { u64::MAX }
    }

    pub(crate) fn next_due_ns(&self) -> u64 {
        self.by_due.first().map_or(u64::MAX, |(due_ns, _)| *due_ns)
    }

    #[cfg(feature = "simulation")]
    pub(crate) fn check_invariants(&self, logs: &crate::shard::log_table::LogTable) {
        let turns = self.turns.iter().enumerate().filter_map(|(slot, turn)| Some((logs.number_in(slot), (*turn)?)));
        assert_eq!(self.by_due, turns.clone().map(|(number, turn)| (turn.due_ns, number)).collect());
        assert_eq!(self.waiting_appends, turns.clone().map(|(_, turn)| turn.appends).sum::<usize>());
        assert_eq!(
            self.waiting_bytes,
            turns.map(|(_, turn)| turn.bytes).sum::<usize>(),
            "the waiting bytes are miscounted"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_waiting_caller_ends_a_long_wait_when_nothing_arrives() {
        for (has_caller, expected) in [(true, 1_200), (false, u64::MAX)] {
            let mut coalescer = Coalescer { wait_ns: 200, ..Coalescer::default() };
            coalescer.by_due.insert((WAIT_MAX_NS, LogNumber(0)));
            coalescer.turns.push(Some(Turn { due_ns: WAIT_MAX_NS, gains: true, has_caller, appends: 1, bytes: 1 }));
            coalescer.note_activity(1_000);
            assert_eq!(coalescer.stalled_at_ns(), expected);
        }
    }
}
