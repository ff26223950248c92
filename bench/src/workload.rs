//! A broker-like load, with batches for random logs on a fixed or random schedule and consumers at the tail.

use crate::arrivals;
use crate::paced::{Completion, Schedule};
use crate::subject::{Appending, LogHandle};
use anyhow::{Context, Result};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Wake, Waker};
use std::time::{Duration, Instant};
use strandline_measure::{Interrupt, Pauses, Skew, Until, Window, poisson_arrivals};

/// A consumer fetches from all its logs this often.
const FETCH_INTERVAL: Duration = Duration::from_millis(10);
const FETCH_BYTES: usize = 1 << 20;

pub(crate) struct Workload<'a> {
    pub logs: &'a [LogHandle],
    pub value: Vec<u8>,
    pub batch_records: u32,
    pub interrupt: &'a Interrupt,
}

/// The result of one open-loop run.
pub(crate) struct Trial {
    pub window: Window,
    pub unserved_percent: f64,
    /// How long the consumers needed after the last append.
    pub consumer_lag: Duration,
}

/// State that lets another thread observe a run's progress.
#[derive(Default)]
pub(crate) struct Watch {
    /// Pauses of the whole machine. Appends that overlap one are left out of the latencies.
    pub pauses: Option<Pauses>,
    /// Records that the consumers have passed, in total, and how many of those had expired unread.
    pub consumed: AtomicU64,
    pub missed: AtomicU64,
}

struct Unpark(std::thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

impl Completion for (Appending, &Waker) {
    fn is_complete(&mut self) -> Result<bool> {
        self.0.poll(self.1)
    }
}

impl Workload<'_> {
    fn batch_bytes(&self) -> usize {
        self.value.len() * self.batch_records as usize
    }

    /// Records per second with `depth` batches in flight.
    pub(crate) fn peak(&self, depth: usize, time: Duration) -> Result<f64> {
        Ok(self.saturate(depth, time)?.stats().records_per_second * f64::from(self.batch_records))
    }

    /// Keeps `depth` batches in flight. The window counts batches.
    pub(crate) fn saturate(&self, depth: usize, time: Duration) -> Result<Window> {
        self.saturate_until(depth, Until::new(time, 1 << 30, self.interrupt))
    }

    /// Like [`Workload::saturate`], with the caller's limit on the payload.
    pub(crate) fn saturate_until(&self, depth: usize, until: Until<'_>) -> Result<Window> {
        let mut window = Window::without_series();
        let mut pick = Skew::Uniform.picker(self.logs.len(), 0);
        let load = until.appending(self.batch_bytes());
        let start =
            || self.logs[pick()].try_start_batch(&self.value, self.batch_records)?.context("the store is overloaded");
        window.timed(|window| load.pipelined(depth, window, start, |append| append.wait().map(drop)))?;
        Ok(window)
    }

    /// Like [`Workload::peak`] with a consumer. The clock runs until the consumer has caught up.
    pub(crate) fn delivered_peak(&self, depth: usize, until: Until<'_>) -> Result<f64> {
        let (window, lag) = self.with_consumers(1, &Watch::default(), || self.saturate_until(depth, until))?;
        Ok(window.records as f64 * f64::from(self.batch_records) / (window.seconds() + lag.as_secs_f64()))
    }

    /// Appends about `records` with a consumer, in batches that arrive at random, at a mean of `rate` records per
    /// second. Leaves out appends that overlap a pause of the whole machine.
    pub(crate) fn run_poisson(&self, rate: f64, records: u64, seed: u64) -> Result<Trial> {
        let batches = (records / u64::from(self.batch_records)).max(1);
        let times = poisson_arrivals(rate / f64::from(self.batch_records), seed).take(batches as usize);
        let mut pick = Skew::Uniform.picker(self.logs.len(), !seed);
        let start = |_| {
            let append = self.logs[pick()].try_start_batch(&self.value, self.batch_records)?;
            Ok(append.map(|mut append| move |waker: &Waker| append.poll(waker)))
        };
        let mut window = Window::new();
        let ((), consumer_lag) = Pauses::watch(|pauses| {
            window.leave_out(pauses);
            self.with_consumers(1, &Watch::default(), || {
                window.timed(|window| arrivals::follow(times, self.batch_bytes() as u64, window, self.interrupt, start))
            })
        })?;
        Ok(self.trial(window, batches, consumer_lag))
    }

    /// Appends `rate` records per second. Each consumer reads all of them.
    pub(crate) fn run(&self, rate: f64, consumers: usize, time: Duration) -> Result<Trial> {
        self.run_watched(rate, consumers, time, &Watch::default())
    }

    /// Like [`Workload::run`] without consumers, leaving out appends that overlap a pause of the whole machine.
    pub(crate) fn run_excluding_pauses(&self, rate: f64, time: Duration) -> Result<Trial> {
        Pauses::watch(|pauses| {
            self.run_watched(rate, 0, time, &Watch { pauses: Some(pauses.clone()), ..Watch::default() })
        })
    }

    pub(crate) fn run_watched(&self, rate: f64, consumers: usize, time: Duration, watch: &Watch) -> Result<Trial> {
        let rate = rate / f64::from(self.batch_records);
        let schedule = Schedule {
            rate,
            count: (rate * time.as_secs_f64()).ceil() as u64,
            bytes: self.batch_bytes(),
            interrupt: self.interrupt,
        };
        let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
        let mut window = Window::new();
        let mut pick = Skew::Uniform.picker(self.logs.len(), 0);
        if let Some(pauses) = &watch.pauses {
            window.leave_out(pauses);
        }
        let start = || {
            let append = self.logs[pick()].try_start_batch(&self.value, self.batch_records)?;
            Ok(append.map(|append| (append, &waker)))
        };
        let produce = || window.timed(|window| schedule.follow(window, start).map(drop));
        let ((), consumer_lag) = self.with_consumers(consumers, watch, produce)?;
        Ok(self.trial(window, schedule.count, consumer_lag))
    }

    /// `window` counts batches, of which `scheduled` were due.
    fn trial(&self, mut window: Window, scheduled: u64, consumer_lag: Duration) -> Trial {
        window.records *= u64::from(self.batch_records);
        Trial { unserved_percent: 100.0 * window.rejected as f64 / scheduled as f64, window, consumer_lag }
    }

    /// Runs `produce` beside the consumers. Also returns how long they needed after it.
    fn with_consumers<T>(
        &self,
        consumers: usize,
        watch: &Watch,
        produce: impl FnOnce() -> Result<T>,
    ) -> Result<(T, Duration)> {
        let is_over = AtomicBool::new(false);
        let ends = Vec::from_iter(self.logs.iter().map(|log| log.offsets().end));
        std::thread::scope(|scope| {
            let consumers: Vec<_> =
                (0..consumers).map(|_| scope.spawn(|| self.consume(ends.clone(), &is_over, watch))).collect();
            let produced = strandline_measure::set_after(&is_over, produce);
            let ended = Instant::now();
            for consumer in consumers {
                consumer.join().expect("a consumer panicked")?;
            }
            Ok((produced?, ended.elapsed()))
        })
    }

    fn consume(&self, mut positions: Vec<u64>, is_over: &AtomicBool, watch: &Watch) -> Result<()> {
        loop {
            let is_last = is_over.load(Relaxed);
            for (log, next) in self.logs.iter().zip(&mut positions) {
                let end = log.offsets().end;
                while *next < end {
                    let reached = match log.read(*next, FETCH_BYTES) {
                        Err(_) if *next < log.offsets().start => {
                            let start = log.offsets().start;
                            watch.missed.fetch_add(start - *next, Relaxed);
                            start
                        }
                        Err(error)
                            if matches!(error.downcast_ref(), Some(strandline::ReadError::Overloaded { .. })) =>
                        {
                            break;
                        }
                        read => read?.next,
                    };
                    watch.consumed.fetch_add(reached - std::mem::replace(next, reached), Relaxed);
                }
            }
            if is_last {
                return Ok(());
            }
            self.interrupt.sleep(FETCH_INTERVAL)?;
        }
    }
}
