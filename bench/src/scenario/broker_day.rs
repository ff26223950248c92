//! The `broker-day` scenario finds the highest open-loop rate at which 100 logs hold a p99 target while all of a
//! broker's other work is running.
//!
//! The logs are at their size limit, under a sweeper with default settings. Short trials bisect the rates below the
//! peak. A long trial then confirms the rate until the retained data has been replaced three times. If it fails, the
//! rate is lowered.
//!
//! Inconclusive trials steer the search like any other, so that a noisy host does not prolong it. If the last trial is
//! inconclusive, so is the result.

use super::{Context, Scale, Scenario};
use crate::bottleneck::Usage;
use crate::events::Event;
use crate::metrics::{Figures, Metric};
use crate::paced;
use crate::rounds::{Outcome, Rounds};
use crate::search::{Failure, LoadCurve, Point, bisect, confirm_early_failures};
use crate::subject::{LogHandle, Subject, config};
use crate::trace::Gauge;
use crate::workload::{Trial, Watch, Workload};
use anyhow::Result;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use strandline::policy::DefaultRetention;
use strandline_measure::partitions::allocated_bytes_with;
use strandline_measure::{Pauses, Stats, Window, mib, noise};
use strandline_sweeper::schedule::Schedule;

pub(crate) const CASE: &str = "100 logs";
const RECORD_BYTES: usize = 1 << 10;
const FILL_RECORD_BYTES: u64 = 64 << 10;
const CONSUMERS: usize = 2;
const ORPHANS: u64 = 16;
const TURNOVERS_MIN: u32 = 3;
/// After each failed long trial, the rate is multiplied by the next of these factors. Most trials fail narrowly.
const RATE_REDUCTIONS: [f64; 3] = [0.9, 0.8, 0.7];
const LONG_TRIAL_TIME_MAX: Duration = Duration::from_secs(30);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
const SCAN_SLICE: Duration = Duration::from_micros(50);

struct Day<'a> {
    context: &'a Context<'a>,
    subject: &'a Subject,
    root: &'a Path,
    load: Workload<'a>,
    history: LogHandle,
    /// The sum of the logs' size limits.
    retained_bytes: u64,
    peak: Stats,
    points: Vec<Point>,
}

struct Sample {
    seconds: f64,
    /// The mean consumer lag, in records.
    lag: f64,
    disk_bytes: u64,
}

struct Measured {
    point: Point,
    trial: Trial,
    figures: Figures,
    samples: Vec<Sample>,
}

pub(crate) fn run(context: &Context<'_>) -> Result<Outcome> {
    let interrupt = context.interrupt;
    let directory = context.new_directory()?;
    let root = directory.join("store");
    let is_smoke = context.plan.scale == Scale::Smoke;
    let (logs, limit) = if is_smoke { (4, 1 << 20) } else { (100, 4 << 20) };
    let mut retention = DefaultRetention::default();
    retention.follows_max_bytes = true;
    let subject = Subject::open_many(context.config(config(&root)).default_retention(retention), logs)?;
    subject.keep_bytes("bench", limit)?;
    let fill = |log: &LogHandle, bytes: u64| {
        log.fill(&noise(FILL_RECORD_BYTES as usize), bytes / FILL_RECORD_BYTES, interrupt)
    };
    let history = subject.logs_of("history", 1, subject.segment_bytes())?.remove(0);
    // Several times the block cache, so that the reader stays cold.
    fill(&history, if is_smoke { 4 } else { 16 } * subject.segment_bytes())?;
    history.seal().wait()?;
    subject.logs_of("table", 1, subject.segment_bytes())?;
    subject.bind_compaction("table")?;

    let load = Workload { logs: subject.logs(), value: noise(RECORD_BYTES), batch_records: 1, interrupt };
    let time = context.plan.window().max(Duration::from_secs(if is_smoke { 0 } else { 3 }));
    load.peak(64, time / 3)?; // Fills the journal and the write-back buffer.
    context.wait_for_quiet_disk()?;
    let peak = load.saturate(64, time)?.stats();
    let sweeper = subject.sweeper(Schedule::default())?;
    subject.logs().iter().try_for_each(|log| fill(log, limit))?;
    let retained_bytes = logs as u64 * limit;
    let mut day =
        Day { context, subject: &subject, root: &root, load, history, retained_bytes, peak, points: Vec::new() };
    (context.send)(Event::Partial(day.outcome(&Rounds::default())));
    let Measured { point, trial, figures, samples } = day.search(time)?;
    drop(sweeper);
    context.wait_for_quiet_disk()?;
    let alone = day.load.run_excluding_pauses(point.rate, time)?;

    let mut rounds = Rounds::default();
    rounds.store(&trial.window, figures);
    rounds.baseline(&alone.window, Figures::from([(Metric::Unserved, alone.unserved_percent)]));
    let mut outcome = day.outcome(&rounds);
    let lowest_rate = day.points[0].rate;
    drop(day);
    subject.close()?;
    if point.failure.is_some() {
        let disk = raw_disk(context, lowest_rate, time)?;
        outcome.add(Metric::DiskP99, disk.quantile_us(0.99));
        outcome.add(Metric::DiskP99All, disk.p99_all_us());
        outcome.add(Metric::DiskPaused, disk.paused_percent().expect("pauses were watched"));
    }
    let gauge = |caption: &str, value: fn(&Sample) -> f64| Gauge {
        caption: caption.to_owned(),
        samples: samples.iter().map(|sample| (sample.seconds, value(sample))).collect(),
    };
    outcome.chart.gauges = vec![
        gauge("consumer lag in records over time", |sample| sample.lag),
        gauge("MiB of the logs' segments and spare files over time", |sample| mib(sample.disk_bytes)),
    ];
    (context.send)(Event::Round(outcome.clone()));
    Ok(outcome)
}

/// Writes the same records to one file, without a store.
fn raw_disk(context: &Context<'_>, rate: f64, time: Duration) -> Result<Window> {
    let disk = context.append_baseline(&context.new_directory()?, strandline_disk::BLOCK)?;
    context.wait_for_quiet_disk()?;
    let count = (rate * time.as_secs_f64()).ceil() as u64;
    let schedule = paced::Schedule { rate, count, bytes: RECORD_BYTES, interrupt: context.interrupt };
    Pauses::watch(|pauses| {
        let mut window = Window::new();
        window.leave_out(pauses);
        disk.open_loop_in(window, schedule)
    })
}

/// The fallback if no rate met the target: the highest sustained rate whose p99 is at most twice the best one.
fn highest_near_best(points: &[Point]) -> Option<f64> {
    let kept_up = || points.iter().filter(|point| point.failure == Some(Failure::Slow));
    let best_ms = kept_up().map(|point| point.p99_ms).reduce(f64::min)?;
    kept_up().filter(|point| point.p99_ms <= 2.0 * best_ms).map(|point| point.rate).reduce(f64::max)
}

impl Day<'_> {
    fn outcome(&self, rounds: &Rounds) -> Outcome {
        let mut outcome = rounds.outcome(Scenario::BrokerDay.name(), CASE);
        let target_ms = self.context.plan.p99.as_secs_f64() * 1e3;
        outcome.add(Metric::PeakRate, self.peak.records_per_second);
        outcome.add(Metric::PeakP99, self.peak.p99_us);
        outcome.add(Metric::TargetP99, target_ms * 1e3);
        outcome.chart.load = Some(LoadCurve { target_ms, points: self.points.clone() });
        outcome
    }

    /// The first long trial without a failure, or else the last.
    fn search(&mut self, time: Duration) -> Result<Measured> {
        let peak = self.peak.records_per_second;
        // Warms up the consumers and retention. The bisection starts at the same rate and replaces this result.
        self.trial((peak / 2.0).round().max(1.0), time)?;
        let holds = |rate: f64| Ok(self.trial(rate.max(1.0), time)?.point.failure.is_none());
        let found = bisect(None, 0.0..peak, confirm_early_failures(holds))?;
        let mut rate = found.or_else(|| highest_near_best(&self.points)).unwrap_or(self.points[0].rate);
        let turnovers = self.context.plan.rounds.max(TURNOVERS_MIN);
        let records = u64::from(turnovers) * self.retained_bytes / RECORD_BYTES as u64;
        for step in RATE_REDUCTIONS {
            let measured = self.long_trial(rate, records)?;
            match measured.point.failure {
                None => return Ok(measured),
                Some(Failure::Slow) if found.is_none() => return Ok(measured),
                Some(_) => rate *= step,
            }
        }
        self.long_trial(rate, records)
    }

    fn long_trial(&mut self, rate: f64, records: u64) -> Result<Measured> {
        let longest = self.context.plan.scale.pick(Duration::from_secs(1), LONG_TRIAL_TIME_MAX, Duration::MAX);
        self.trial(rate, Duration::from_secs_f64(records as f64 / rate).min(longest))
    }

    /// Measures a rate, and adds it to the curve.
    fn trial(&mut self, rate: f64, time: Duration) -> Result<Measured> {
        self.context.status(&format!("{CASE}: trying {rate:.0} records/s"));
        super::orphans::create_orphans(self.root, ORPHANS)?;
        self.subject.wait_for_removal(self.context.interrupt)?;
        self.context.wait_for_quiet_disk()?;
        let measured = Pauses::watch(|pauses| {
            self.measure(rate, time, &Watch { pauses: Some(pauses.clone()), ..Watch::default() })
        })?;
        self.points.retain(|point| point.rate != rate);
        self.points.insert(self.points.partition_point(|point| point.rate < rate), measured.point);
        (self.context.send)(Event::Partial(self.outcome(&Rounds::default())));
        Ok(measured)
    }

    fn measure(&self, rate: f64, time: Duration, watch: &Watch) -> Result<Measured> {
        let is_over = AtomicBool::new(false);
        let before = self.appended();
        let usage_before = Usage::of(self.subject);
        let (trial, backlog, read_bytes, samples) = std::thread::scope(|scope| {
            let table = scope.spawn(|| self.update_table(rate, &is_over));
            let orphans = scope.spawn(|| self.subject.remove_orphans(ORPHANS).map(drop));
            let reader = scope.spawn(|| catch_up(&self.history, &is_over));
            let sampler = scope.spawn(|| self.sample(before, watch, &is_over));
            let trial = strandline_measure::set_after(&is_over, || self.load.run_watched(rate, CONSUMERS, time, watch));
            let ended = Instant::now();
            self.subject.wait_for_removal(self.load.interrupt)?;
            let backlog = ended.elapsed();
            [table, orphans].into_iter().try_for_each(|job| job.join().expect("a job panicked"))?;
            let read_bytes = reader.join().expect("the reader panicked")?;
            anyhow::Ok((trial?, backlog, read_bytes, sampler.join().expect("the sampler panicked")?))
        })?;
        let mut figures = Usage::of(self.subject).since(&usage_before, &trial.window);
        let largest = |value: fn(&Sample) -> f64| samples.iter().map(value).fold(0.0, f64::max);
        figures.extend([
            (Metric::Offered, rate),
            (Metric::LeftOut, trial.window.left_out_percent()),
            (Metric::Unserved, trial.unserved_percent),
            (Metric::Backlog, (backlog + trial.consumer_lag).as_secs_f64() * 1e3),
            (Metric::CatchUp, mib(read_bytes) / mib(trial.window.bytes)),
            (Metric::Turnovers, mib(trial.window.bytes) / mib(self.retained_bytes)),
            (Metric::DiskPeak, largest(|sample| mib(sample.disk_bytes)) / mib(self.retained_bytes)),
            (Metric::ConsumerLag, largest(|sample| sample.lag) / rate * 1e3),
        ]);
        let mut point = Point::new(rate, &trial, self.context.plan.p99, time);
        // A producer that falls behind its own schedule has not offered the rate.
        if trial.unserved_percent > 0.0 || trial.window.seconds() > 1.02 * time.as_secs_f64() + 0.1 {
            point.failure = Some(Failure::StoreBehind);
        } else if watch.missed.load(Relaxed) > 0 || trial.consumer_lag > time / 10 {
            point.failure = Some(Failure::ConsumersBehind);
        } else {
            figures.insert(Metric::Sustained, rate);
            figures.extend(point.holds().then_some((Metric::WithinTarget, rate)));
        }
        Ok(Measured { point, trial, figures, samples })
    }

    fn appended(&self) -> u64 {
        self.load.logs.iter().map(|log| log.offsets().end).sum()
    }

    /// Overwrites the keys of a compacted topic at a twentieth of the append rate, and seals it every second.
    fn update_table(&self, rate: f64, is_over: &AtomicBool) -> Result<()> {
        while !is_over.load(Relaxed) {
            let started = Instant::now();
            self.subject.fill_keyed("table", rate as u64 * RECORD_BYTES as u64 / 20, 2, self.load.interrupt)?;
            self.load.interrupt.sleep(Duration::from_secs(1).saturating_sub(started.elapsed()))?;
        }
        Ok(())
    }

    fn sample(&self, appended_before: u64, watch: &Watch, is_over: &AtomicBool) -> Result<Vec<Sample>> {
        let started = Instant::now();
        let mut samples = Vec::new();
        while !is_over.load(Relaxed) {
            let consumed = watch.consumed.load(Relaxed) / CONSUMERS as u64;
            let lag = (self.appended() - appended_before - consumed) as f64;
            let disk_bytes = disk_bytes(self.root)?;
            samples.push(Sample { seconds: started.elapsed().as_secs_f64(), lag, disk_bytes });
            self.load.interrupt.sleep(SAMPLE_INTERVAL)?;
        }
        Ok(samples)
    }
}

/// The disk space of the logs' segments and the spare files. The scan sleeps often, or it would occupy a core for
/// several milliseconds and dominate the measured p99.
fn disk_bytes(root: &Path) -> Result<u64> {
    let directories = std::fs::read_dir(root)?
        .flatten()
        .filter(|entry| entry.file_name().to_str().is_some_and(|name| name.starts_with("bench-") || name == "spare"));
    let mut rested = Instant::now();
    let mut rest = || {
        if rested.elapsed() > SCAN_SLICE {
            std::thread::sleep(4 * SCAN_SLICE);
            rested = Instant::now();
        }
    };
    // Listed first, or segments that are created during the slow walk would count too.
    Ok(Vec::from_iter(directories).iter().rev().map(|entry| allocated_bytes_with(&entry.path(), &mut rest)).sum())
}

/// Reads an old log over and over. Returns the bytes read.
fn catch_up(log: &LogHandle, is_over: &AtomicBool) -> Result<u64> {
    let (mut next, mut bytes) = (0, 0);
    while !is_over.load(Relaxed) {
        let read = log.read(next, 1 << 20)?;
        (next, bytes) = (read.next % log.offsets().end, bytes + read.bytes);
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fallback_is_the_highest_rate_near_the_best_p99() {
        let point = |rate, p99_ms, failure| Point { rate, p99_ms, failure: Some(failure), ..Point::default() };
        let behind = point(8_000.0, 11.0, Failure::StoreBehind);
        let slow = [(1_000.0, 20.0), (2_000.0, 35.0), (4_000.0, 90.0)].map(|(rate, ms)| point(rate, ms, Failure::Slow));
        assert_eq!(highest_near_best(&[slow.as_slice(), &[behind]].concat()), Some(2_000.0));
        assert_eq!(highest_near_best(&[behind]), None);
    }
}
