//! A store of size-limited logs with its sweeper, and the loads that the rows put on it.

use crate::arrivals;
use crate::bottleneck::Usage;
use crate::metrics::{Figures, Metric};
use crate::scenario::{Context, Scale};
use crate::search::{Failure, Point};
use crate::subject::{Config, Deliveries, Subject, with_consumers};
use crate::workload::Trial;
use anyhow::{Context as _, Result};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Waker;
use std::time::{Duration, Instant};
use strandline_measure::{Skew, Until, Window, mib, noise, poisson_arrivals};
use strandline_sweeper::schedule::{Schedule, Sweeper};

pub(crate) const RECORD_BYTES: usize = 1 << 10;
pub(crate) const BATCH_RECORDS: u32 = 16;
const LOG_BYTES_MAX: u64 = 8 << 20;
/// Limits each step of a smoke run, which has no space for retention to lag.
const SMOKE_BYTES_MAX: u64 = 4 << 20;

/// How appends are submitted.
#[derive(Clone, Copy)]
pub(crate) enum Load {
    /// A fixed number of batches is in flight.
    Closed { batches: usize, batch_records: u32 },
    /// Batches arrive at random, with this mean of records per second.
    Open(f64),
}

pub(crate) struct Traffic<'a> {
    context: &'a Context<'a>,
    sweeper: Sweeper,
    pub subject: Subject,
}

pub(crate) struct Measured {
    pub trial: Trial,
    pub figures: Figures,
    /// Those figures that show the use of resources.
    pub usage: Figures,
    missed: u64,
}

impl Measured {
    /// The records per second that reached the consumers.
    pub(crate) fn rate(&self) -> f64 {
        self.figures[&Metric::RecordsPerSecond]
    }

    /// Judges a trial at `rate`.
    pub(crate) fn point(&self, rate: f64, context: &Context<'_>) -> Point {
        let mut point = Point::new(rate, &self.trial, context.plan.p99, context.plan.time);
        if self.trial.window.rejected > 0 {
            point.failure = Some(Failure::StoreBehind);
        } else if self.missed > 0 {
            point.failure = Some(Failure::ConsumersBehind);
        }
        point
    }
}

impl<'a> Traffic<'a> {
    pub(crate) fn open(context: &'a Context<'a>, config: Config) -> Result<Traffic<'a>> {
        let subject = context.open_size_limited_with(config, LOG_BYTES_MAX)?;
        Ok(Traffic { context, sweeper: subject.sweeper(Schedule::default())?, subject })
    }

    pub(crate) fn close(self) -> Result<()> {
        drop(self.sweeper);
        self.subject.close()
    }

    /// The sum of the logs' end offsets.
    pub(crate) fn appended(&self) -> u64 {
        self.subject.logs().iter().map(|log| log.offsets().end).sum()
    }

    /// Whether the logs have reached their size limits, so that retention has work.
    pub(crate) fn is_full(&self) -> bool {
        self.appended() * RECORD_BYTES as u64 >= LOG_BYTES_MAX * self.subject.logs().len() as u64
    }

    /// Waits for the work that earlier loads have left.
    pub(crate) fn settle(&self) -> Result<()> {
        self.subject.wait_for_removal(self.context.interrupt)?;
        self.context.wait_for_quiet_disk()
    }

    /// Applies a load for `time`, with a consumer on each log.
    pub(crate) fn run(&self, load: Load, time: Duration) -> Result<Measured> {
        let usage_before = Usage::of(&self.subject);
        let mut window = Window::new();
        let (ended, deliveries) = with_consumers(self.subject.logs(), || {
            window.timed(|window| self.produce(load, time, window))?;
            Ok(Instant::now())
        })?;
        let consumer_lag = ended.elapsed();
        let Deliveries { latency, records, missed } = deliveries;
        let unserved_percent = 100.0 * window.rejected as f64 / (window.rejected + window.records).max(1) as f64;
        window.records = records + missed;
        let seconds = window.seconds() + consumer_lag.as_secs_f64();
        let usage = Usage::of(&self.subject).since(&usage_before, &window);
        let mut figures = usage.clone();
        figures.extend([
            (Metric::RecordsPerSecond, records as f64 / seconds),
            (Metric::MibPerSecond, mib(records * RECORD_BYTES as u64) / seconds),
            (Metric::P99All, window.p99_all_us()),
            (Metric::DeliveryP99, latency.value_at_quantile(0.99) as f64 / 1e3),
            (Metric::Unserved, unserved_percent),
            (Metric::Unread, 100.0 * missed as f64 / window.records.max(1) as f64),
        ]);
        Ok(Measured { trial: Trial { window, unserved_percent, consumer_lag }, figures, usage, missed })
    }

    /// Like [`Traffic::run`], beside `work`, which gets a flag that is set when the load has ended.
    pub(crate) fn run_beside(
        &self,
        load: Load,
        work: impl FnOnce(&AtomicBool) -> Result<()> + Send,
    ) -> Result<Measured> {
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let worker = scope.spawn(|| work(&is_over));
            let measured = strandline_measure::set_after(&is_over, || self.run(load, self.context.plan.time));
            worker.join().expect("the work panicked")?;
            measured
        })
    }

    /// `window` counts batches.
    fn produce(&self, load: Load, time: Duration, window: &mut Window) -> Result<()> {
        let interrupt = self.context.interrupt;
        let bytes_max = if self.context.plan.scale == Scale::Smoke { SMOKE_BYTES_MAX } else { u64::MAX };
        let logs = self.subject.logs();
        let value = noise(RECORD_BYTES);
        let seed = self.appended();
        let mut pick = Skew::Uniform.picker(logs.len(), seed);
        match load {
            Load::Closed { batches, batch_records } => {
                let batch_bytes = RECORD_BYTES as u64 * u64::from(batch_records);
                let until = Until::new(time, bytes_max, interrupt).at_least(1);
                arrivals::keep_in_flight(batches, batch_bytes, window, until, |now| {
                    let append = logs[pick()].try_start_timed(&value, batch_records, now)?;
                    let mut append = append.context("the store is overloaded")?;
                    Ok(move |waker: &Waker| append.poll(waker))
                })?;
                interrupt.check()
            }
            Load::Open(rate) => {
                let batch_bytes = RECORD_BYTES as u64 * u64::from(BATCH_RECORDS);
                let per_second = rate.max(1.0) / f64::from(BATCH_RECORDS);
                let count = ((per_second * time.as_secs_f64()).ceil() as u64).min(bytes_max / batch_bytes);
                let times = poisson_arrivals(per_second, !seed).take(count as usize);
                arrivals::follow(times, batch_bytes, window, interrupt, |due| {
                    let append = logs[pick()].try_start_timed(&value, BATCH_RECORDS, due)?;
                    Ok(append.map(|mut append| move |waker: &Waker| append.poll(waker)))
                })
            }
        }
    }
}

/// Reads the logs from their starts, over and over, until `is_over` is set. Returns the bytes read.
pub(crate) fn catch_up(subject: &Subject, is_over: &AtomicBool) -> Result<u64> {
    let logs = subject.logs();
    let mut positions = vec![0; logs.len()];
    let mut bytes = 0;
    for index in (0..logs.len()).cycle().take_while(|_| !is_over.load(Relaxed)) {
        let log = &logs[index];
        let offsets = log.offsets();
        let next = if offsets.contains(&positions[index]) { positions[index] } else { offsets.start };
        if offsets.is_empty() {
            continue;
        }
        match log.read(next, 1 << 20) {
            Ok(read) => {
                positions[index] = read.next;
                bytes += read.bytes;
            }
            // Retention was faster.
            Err(_) if next < log.offsets().start => {}
            Err(error) => return Err(error),
        }
    }
    Ok(bytes)
}
