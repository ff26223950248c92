//! Open-loop load, in which operations start on a schedule whether or not earlier ones have completed.
//!
//! Latency counts from when an operation was due, so a stall is charged to every operation that it delayed (no
//! coordinated omission). An operation that is rejected, or is due while the backlog is full, is dropped and counted.

use anyhow::Result;
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use strandline_measure::{Interrupt, Window};

/// The limit on outstanding operations. It exceeds the store's default limit, so that the store rejects first.
pub(crate) const BACKLOG_MAX: usize = 8_192;

/// An operation in flight. Operations complete in submission order, and unpark the thread when they do.
pub(crate) trait Completion {
    /// Whether the operation has completed.
    fn is_complete(&mut self) -> Result<bool>;
}

/// A fixed-rate schedule of operations.
#[derive(Clone, Copy)]
pub(crate) struct Schedule<'a> {
    /// Operations per second.
    pub rate: f64,
    /// The total number of operations.
    pub count: u64,
    /// Payload bytes per operation.
    pub bytes: usize,
    /// Stops the schedule on a signal.
    pub interrupt: &'a Interrupt,
}

impl Schedule<'_> {
    /// Runs the schedule until all operations have completed, and returns how many were dropped. `start` submits an
    /// operation, or returns `None` if it is rejected.
    pub(crate) fn follow<A: Completion>(
        &self,
        window: &mut Window,
        mut start: impl FnMut() -> Result<Option<A>>,
    ) -> Result<u64> {
        let mut in_flight: VecDeque<(Instant, A)> = VecDeque::with_capacity(BACKLOG_MAX);
        let (started, mut next, mut dropped) = (Instant::now(), 0, 0);
        let due = |number: u64| started + Duration::from_secs_f64(number as f64 / self.rate);
        while next < self.count || !in_flight.is_empty() {
            self.interrupt.check()?;
            while next < self.count && due(next) <= Instant::now() {
                let started = if in_flight.len() < BACKLOG_MAX { start()? } else { None };
                match started {
                    Some(operation) => in_flight.push_back((due(next), operation)),
                    None => dropped += 1,
                }
                next += 1;
                self.reap_completions(&mut in_flight, window)?;
            }
            self.reap_completions(&mut in_flight, window)?;
            std::thread::park_timeout(due(next).saturating_duration_since(Instant::now()));
        }
        window.rejected += dropped;
        Ok(dropped)
    }

    fn reap_completions<A: Completion>(
        &self,
        in_flight: &mut VecDeque<(Instant, A)>,
        window: &mut Window,
    ) -> Result<()> {
        while let Some((due, oldest)) = in_flight.front_mut() {
            if !oldest.is_complete()? {
                break;
            }
            window.completed(*due, 1, self.bytes as u64);
            in_flight.pop_front();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Completes once it has been polled this many times.
    struct After(u64);

    impl Completion for After {
        fn is_complete(&mut self) -> Result<bool> {
            self.0 = self.0.saturating_sub(1);
            Ok(self.0 == 0)
        }
    }

    /// Calls `first` to start the first operation. The others complete immediately.
    fn follow(rate: f64, count: u64, first: impl FnOnce() -> After) -> (Window, u64) {
        let (mut window, interrupt, mut first) = (Window::new(), Interrupt::default(), Some(first));
        let schedule = Schedule { rate, count, bytes: 1, interrupt: &interrupt };
        let start = || Ok(Some(first.take().map_or(After(0), |first| first())));
        let dropped = schedule.follow(&mut window, start).expect("nothing fails");
        (window, dropped)
    }

    #[test]
    fn a_stall_is_charged_to_everything_that_was_due_meanwhile() {
        let (window, dropped) = follow(1_000.0, 50, || {
            std::thread::sleep(Duration::from_millis(100));
            After(0)
        });
        assert_eq!((window.records, dropped), (50, 0));
        // The 26th was due 25 ms into the stall. A busy machine can only add to its wait.
        let median_us = window.latency().value_at_quantile(0.5) as f64 / 1e3;
        assert!(median_us > 60_000.0, "{median_us}");
    }

    #[test]
    fn rejected_operations_are_dropped() {
        let (mut window, interrupt) = (Window::new(), Interrupt::default());
        let schedule = Schedule { rate: 1e6, count: 10, bytes: 1, interrupt: &interrupt };
        let dropped = schedule.follow(&mut window, || Ok(None::<After>)).expect("nothing fails");
        assert_eq!((window.records, window.rejected, dropped), (0, 10, 10));
    }

    #[test]
    fn operations_are_dropped_and_counted_when_the_backlog_is_full() {
        // All are due at once, and the first is polled once after each.
        let (window, dropped) = follow(f64::INFINITY, BACKLOG_MAX as u64 + 7, || After(BACKLOG_MAX as u64 + 8));
        assert_eq!((window.records, dropped), (BACKLOG_MAX as u64, 7));
    }
}
