//! A shard's timers, at most one per log and kind.

use crate::shard::protocol::LogNumber;
use std::collections::{BTreeMap, BTreeSet};

/// How many timers that are not urgent fire in one turn.
const BACKGROUND_PER_TURN: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Timer {
    /// Write an idle log's durable marker.
    Mark,
    /// Flush after `flush_interval`.
    Flush,
    /// Start a commit after `linger`.
    Linger,
    /// Record an idle log as clean.
    Clean,
    /// Roll the active segment by age.
    Age,
    /// Close an idle log's files.
    Close,
    /// Retry failed background work.
    Retry,
    /// Erase trimmed batches that share a segment with live ones.
    Erase,
    /// Stage appends that back-pressure has delayed.
    Throttle,
    /// Save the high watermark.
    Watermark,
}

impl Timer {
    /// Whether an append or its durability waits for it.
    fn is_urgent(self) -> bool {
        matches!(self, Timer::Flush | Timer::Linger | Timer::Throttle | Timer::Watermark)
    }
}

/// By time since boot, in nanoseconds.
type Deadlines = BTreeSet<(u64, Timer, LogNumber)>;

#[derive(Debug, Default)]
pub(crate) struct Timers {
    urgent: Deadlines,
    background: Deadlines,
    /// The background timers that have fired in this turn.
    fired: usize,
    set: BTreeMap<(LogNumber, Timer), u64>,
}

impl Timers {
    /// Sets a timer, unless it is already set.
    pub(crate) fn set(&mut self, log: LogNumber, timer: Timer, due_ns: u64) {
        if let std::collections::btree_map::Entry::Vacant(vacant) = self.set.entry((log, timer)) {
            vacant.insert(due_ns);
            self.deadlines(timer).insert((due_ns, timer, log));
        }
    }

    pub(crate) fn clear(&mut self, log: LogNumber, timer: Timer) {
        if let Some(due_ns) = self.set.remove(&(log, timer)) {
            self.deadlines(timer).remove(&(due_ns, timer, log));
        }
    }

    pub(crate) fn forget(&mut self, log: LogNumber) {
        for timer in [
            Timer::Mark,
            Timer::Flush,
            Timer::Linger,
            Timer::Clean,
            Timer::Age,
            Timer::Close,
            Timer::Retry,
            Timer::Erase,
            Timer::Throttle,
            Timer::Watermark,
        ] {
            self.clear(log, timer);
        }
    }

    fn deadlines(&mut self, timer: Timer) -> &mut Deadlines {
        if timer.is_urgent() { &mut self.urgent } else { &mut self.background }
    }

    pub(crate) fn is_due_by(&self, log: LogNumber, timer: Timer, at_ns: u64) -> bool {
        self.set.get(&(log, timer)).is_some_and(|due_ns| *due_ns <= at_ns)
    }

    pub(crate) fn begin_turn(&mut self) {
        self.fired = 0;
    }

    /// Takes the next expired timer of this turn.
    #[inline]
    pub(crate) fn pop(&mut self, now_ns: u64) -> Option<(Timer, LogNumber)> {
        let background = self.background.first().filter(|_| self.fired < BACKGROUND_PER_TURN);
        let (_, timer, log) =
            *self.urgent.first().into_iter().chain(background).min().filter(|(due, ..)| *due <= now_ns)?;
        self.fired += usize::from(!timer.is_urgent());
        self.clear(log, timer);
        Some((timer, log))
    }

    /// The next deadline, or `u64::MAX`.
    pub(crate) fn next_ns(&self) -> u64 {
        self.urgent.first().into_iter().chain(self.background.first()).min().map_or(u64::MAX, |(due, ..)| *due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_fires_once_at_its_first_deadline() {
        let mut timers = Timers::default();
        let (one, two) = (LogNumber(1), LogNumber(2));
        timers.set(one, Timer::Mark, 50);
        timers.set(one, Timer::Mark, 20);
        timers.set(two, Timer::Mark, 40);
        timers.set(one, Timer::Flush, 60);
        assert_eq!(timers.next_ns(), 40);
        assert_eq!(timers.pop(39), None);
        assert_eq!(timers.pop(50), Some((Timer::Mark, two)));
        assert_eq!(timers.pop(50), Some((Timer::Mark, one)));
        assert_eq!(timers.pop(50), None);
        timers.set(one, Timer::Mark, 70);
        assert_eq!(timers.pop(100), Some((Timer::Flush, one)));
        assert_eq!(timers.pop(100), Some((Timer::Mark, one)));
        assert_eq!(timers.next_ns(), u64::MAX);
    }

    #[test]
    fn a_cleared_timer_can_be_set_to_an_earlier_deadline() {
        let mut timers = Timers::default();
        timers.set(LogNumber(1), Timer::Age, 50);
        timers.set(LogNumber(2), Timer::Age, 40);
        timers.clear(LogNumber(1), Timer::Age);
        timers.clear(LogNumber(1), Timer::Age);
        timers.set(LogNumber(1), Timer::Age, 20);
        assert_eq!(timers.pop(30), Some((Timer::Age, LogNumber(1))));
        assert_eq!(timers.pop(50), Some((Timer::Age, LogNumber(2))));
        assert_eq!(timers.pop(50), None);
    }

    #[test]
    fn a_turn_fires_every_urgent_timer_and_equally_few_others_at_ten_times_the_logs() {
        for logs in [1_000, 10_000] {
            let mut timers = Timers::default();
            for log in 0..logs {
                timers.set(LogNumber(log), Timer::Age, 10);
            }
            for _ in 0..2 {
                timers.set(LogNumber(0), Timer::Flush, 20);
                timers.begin_turn();
                let fired = Vec::from_iter(std::iter::from_fn(|| timers.pop(20)));
                assert_eq!(fired[BACKGROUND_PER_TURN..], [(Timer::Flush, LogNumber(0))]);
                assert_eq!(timers.next_ns(), 10);
            }
        }
    }

    #[test]
    fn a_forgotten_log_has_no_timers() {
        let mut timers = Timers::default();
        timers.set(LogNumber(1), Timer::Age, 50);
        timers.set(LogNumber(1), Timer::Close, 40);
        timers.set(LogNumber(2), Timer::Close, 60);
        timers.forget(LogNumber(1));
        assert_eq!((timers.next_ns(), timers.set.len()), (60, 1));
    }
}
