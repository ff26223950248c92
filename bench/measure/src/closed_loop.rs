//! Closed-loop load: a new append starts when an earlier one is acknowledged.

use crate::{Interrupt, Window};
use anyhow::Result;
use std::collections::VecDeque;
use std::sync::Barrier;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The concurrency of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Producers {
    /// This many threads, each with one append in flight.
    Threads(usize),
    /// One thread with this many appends in flight.
    Outstanding(usize),
}

impl Producers {
    /// The name in reports.
    pub fn name(self) -> String {
        match self {
            Producers::Threads(1) => "1 thread".to_owned(),
            Producers::Threads(threads) => format!("{threads} threads"),
            Producers::Outstanding(depth) => format!("{depth} outstanding"),
        }
    }
}

/// When a loop stops.
#[derive(Clone, Copy)]
pub struct Until<'a> {
    time: Duration,
    bytes_min: u64,
    bytes_max: u64,
    interrupt: &'a Interrupt,
}

impl<'a> Until<'a> {
    /// Stops after `time`, after `bytes_max` of payload or on a signal, whichever comes first.
    pub fn new(time: Duration, bytes_max: u64, interrupt: &'a Interrupt) -> Until<'a> {
        Until { time, bytes_min: 0, bytes_max, interrupt }
    }

    /// Continues past both limits until `bytes_min` of payload have been appended.
    pub fn at_least(self, bytes_min: u64) -> Until<'a> {
        Until { bytes_min, ..self }
    }

    /// Whether a loop stops that has appended `bytes` in `elapsed`.
    #[inline]
    pub fn is_reached(&self, elapsed: Duration, bytes: u64) -> bool {
        (bytes >= self.bytes_min && (elapsed >= self.time || bytes >= self.bytes_max)) || self.interrupt.is_set()
    }

    /// A loop that appends records of this size.
    pub fn appending(self, record_bytes: usize) -> ClosedLoop<'a> {
        ClosedLoop { until: self, record_bytes: record_bytes as u64, claimed: AtomicU64::new(0) }
    }
}

/// One run of a loop. All its producers share the payload limits.
pub struct ClosedLoop<'a> {
    until: Until<'a>,
    record_bytes: u64,
    claimed: AtomicU64,
}

impl ClosedLoop<'_> {
    /// Claims the next append for a producer that has run for `elapsed`. False means stop.
    #[inline]
    pub fn claim(&self, elapsed: Duration) -> bool {
        let bytes = self.claimed.fetch_add(self.record_bytes, Ordering::Relaxed);
        !self.until.is_reached(elapsed, bytes)
    }

    /// Keeps `depth` appends in flight on this thread, always waiting for the oldest.
    pub fn pipelined<P>(
        &self,
        depth: usize,
        window: &mut Window,
        mut submit: impl FnMut() -> Result<P>,
        mut wait: impl FnMut(P) -> Result<()>,
    ) -> Result<()> {
        let (mut in_flight, started) = (VecDeque::with_capacity(depth), Instant::now());
        let mut now = started;
        loop {
            while in_flight.len() < depth && self.claim(now - started) {
                in_flight.push_back((now, submit()?));
            }
            let Some((submitted, oldest)) = in_flight.pop_front() else { return self.until.interrupt.check() };
            wait(oldest)?;
            // One clock read per record: this append's end is the next one's start.
            now = window.completed(submitted, 1, self.record_bytes);
        }
    }

    /// Runs `count` threads. `producer` receives a thread's index and returns its blocking append.
    pub fn threads<A: FnMut() -> Result<()>>(
        &self,
        count: usize,
        window: &mut Window,
        producer: impl Fn(usize) -> A + Sync,
    ) -> Result<()> {
        let mut windows: Vec<Window> = (0..count).map(|_| window.helper()).collect();
        let ready = Barrier::new(count);
        let work = &|index: usize, window: &mut Window| {
            let append = producer(index);
            ready.wait();
            self.pipelined(1, window, append, Ok)
        };
        std::thread::scope(|scope| {
            let spawn = |(index, window)| scope.spawn(move || work(index, window));
            let workers: Vec<_> = windows.iter_mut().enumerate().map(spawn).collect();
            workers.into_iter().try_for_each(|worker| worker.join().expect("a producer panicked"))
        })?;
        windows.iter().for_each(|of_thread| window.absorb(of_thread));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_minimum_volume_overrides_the_time_and_the_byte_limit() {
        let (interrupt, mut window) = (Interrupt::default(), Window::new());
        let until = Until::new(Duration::ZERO, 20, &interrupt).at_least(95);
        until.appending(10).pipelined(4, &mut window, || Ok(()), Ok).expect("appends");
        assert_eq!((window.records, window.bytes), (10, 100));
        until.appending(10).threads(3, &mut window, |_| || Ok(())).expect("appends");
        assert_eq!((window.records, window.bytes), (20, 200));
    }
}
