//! broker-day: the open-loop rate that 100 logs sustain while everything else that a broker does is running.
//!
//! The logs are at their size limit, under a sweeper with default settings. A trial lasts until their data has turned
//! over three times. Trials start below the peak rate and step down until nothing is rejected or expires unread.

use super::{Context, Scale, Scenario};
use crate::events::Event;
use crate::metrics::{Figures, Metric};
use crate::rounds::{Outcome, Rounds};
use crate::subject::{Lane, Options, Subject, config};
use crate::trace::Gauge;
use crate::workload::{Rejected, Trial, Watch, Workload};
use anyhow::Result;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use strandline::policy::DefaultRetention;
use strandline_measure::partitions::allocated_bytes;
use strandline_measure::{mib, noise, process};
use strandline_sweeper::schedule::Schedule;

pub const CASE: &str = "100 logs";
const RECORD_BYTES: usize = 1 << 10;
const FILL_RECORD_BYTES: u64 = 64 << 10;
const CONSUMERS: usize = 2;
const ORPHANS: u64 = 16;
const TURNOVERS_MIN: u32 = 3;
/// Each trial offers this share of the rate before it.
const STEP: f64 = 0.75;
const TRIALS_MAX: i32 = 8;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

struct Day<'a> {
    subject: &'a Subject,
    root: &'a Path,
    load: Workload<'a>,
    history: Lane,
    /// The sum of the logs' size limits.
    retained_bytes: u64,
    turnovers: u32,
}

struct Sample {
    seconds: f64,
    /// In records, per consumer.
    lag: f64,
    disk_bytes: u64,
}

struct Measured {
    rate: f64,
    trial: Trial,
    figures: Figures,
    samples: Vec<Sample>,
}

pub fn run(context: &Context<'_>) -> Result<Outcome> {
    let interrupt = context.interrupt;
    let directory = context.new_directory()?;
    let root = directory.join("store");
    let is_smoke = context.plan.scale == Scale::Smoke;
    let (logs, limit) = if is_smoke { (4, 1 << 20) } else { (100, 4 << 20) };
    let mut retention = DefaultRetention::default();
    retention.follows_max_bytes = true;
    let subject = Subject::open_many(Options::new(context.config(config(&root))).default_retention(retention), logs)?;
    subject.keep_bytes("bench", limit)?;
    let fill =
        |log: &Lane, bytes: u64| log.fill(&noise(FILL_RECORD_BYTES as usize), bytes / FILL_RECORD_BYTES, interrupt);
    let history = subject.logs_of("history", 1, subject.segment_bytes())?.remove(0);
    // Several times the block cache, so that the reader stays cold.
    fill(&history, if is_smoke { 4 } else { 16 } * subject.segment_bytes())?;
    history.seal().wait()?;
    subject.logs_of("table", 1, subject.segment_bytes())?;
    subject.bind_compaction("table")?;

    let load = Workload { logs: subject.lanes(), value: noise(RECORD_BYTES), batch_records: 1, interrupt };
    let time = context.plan.window().max(Duration::from_secs(if is_smoke { 0 } else { 3 }));
    load.peak(64, time / 3)?; // Fills the journal and the write-back buffer.
    context.settle()?;
    let peak = load.saturate(64, time)?.stats();
    let sweeper = subject.sweeper(Schedule::default())?;
    subject.lanes().iter().try_for_each(|log| fill(log, limit))?;
    let turnovers = context.plan.rounds.max(TURNOVERS_MIN);
    let day = Day { subject: &subject, root: &root, load, history, retained_bytes: logs as u64 * limit, turnovers };
    let (started, throttled) = (Instant::now(), subject.throttled());
    let Measured { rate, trial, figures, samples } = day.search(context, peak.records_per_second)?;
    let throttled = (subject.throttled() - throttled).div_duration_f64(started.elapsed());
    drop(sweeper);
    context.settle()?;
    let alone = day.load.run(rate, 0, time)?;
    subject.close()?;

    let mut rounds = Rounds::default();
    rounds.store(&trial.window, figures);
    rounds.ceiling(&alone.window, Figures::from([(Metric::Unserved, alone.unserved_percent)]));
    let mut outcome = rounds.outcome(Scenario::BrokerDay.name(), CASE);
    outcome.add(Metric::PeakRate, peak.records_per_second);
    outcome.add(Metric::PeakP99, peak.p99_us);
    outcome.add(Metric::Throttled, 100.0 * throttled);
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

impl Day<'_> {
    /// The first trial that holds, or else the last.
    fn search(&self, context: &Context<'_>, peak: f64) -> Result<Measured> {
        let trial = |step| {
            let rate = peak * STEP.powi(step);
            context.status(&format!("{CASE}: trying {rate:.0} records/s"));
            super::orphans::make_orphans(self.root, ORPHANS)?;
            self.subject.wait_for_removal(context.interrupt)?;
            context.settle()?;
            self.trial(rate, &Watch { is_strict: step < TRIALS_MAX, ..Watch::default() })
        };
        for step in 1..TRIALS_MAX {
            match trial(step) {
                Ok(measured) if !measured.figures.contains_key(&Metric::Sustained) => {}
                Err(error) if error.is::<Rejected>() => {}
                result => return result,
            }
        }
        trial(TRIALS_MAX)
    }

    fn trial(&self, rate: f64, watch: &Watch) -> Result<Measured> {
        let records = u64::from(self.turnovers) * self.retained_bytes / RECORD_BYTES as u64;
        let time = Duration::from_secs_f64(records as f64 / rate);
        let is_over = AtomicBool::new(false);
        let before = self.appended();
        // Reads do not count: the catch-up reader takes whatever bandwidth is left.
        let usage = || [process::disk_written_bytes(), process::thread_seconds("strandline-0")];
        let usage_before = usage();
        let (trial, backlog, read_bytes, samples) = std::thread::scope(|scope| {
            let table = scope.spawn(|| self.update_table(rate, &is_over));
            let orphans = scope.spawn(|| self.subject.empty_orphans(ORPHANS).map(drop));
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
        let usage_after = usage();
        let [traffic, shard] = [0, 1].map(|index| (usage_after[index] - usage_before[index]) / trial.window.seconds());
        let largest = |value: fn(&Sample) -> f64| samples.iter().map(value).fold(0.0, f64::max);
        let mut figures = Figures::from([
            (Metric::Offered, rate),
            (Metric::Traffic, mib(traffic as u64)),
            (Metric::ShardCpu, 100.0 * shard),
            (Metric::CpuPercent, 100.0 * trial.window.cpu_seconds() / trial.window.seconds()),
            (Metric::Unserved, trial.unserved_percent),
            (Metric::Backlog, (backlog + trial.consumer_lag).as_secs_f64() * 1e3),
            (Metric::CatchUp, mib(read_bytes) / mib(trial.window.bytes)),
            (Metric::Turnovers, mib(trial.window.bytes) / mib(self.retained_bytes)),
            (Metric::DiskPeak, largest(|sample| mib(sample.disk_bytes)) / mib(self.retained_bytes)),
            (Metric::ConsumerLag, largest(|sample| sample.lag) / rate * 1e3),
        ]);
        // A producer that falls behind its own schedule has not offered the rate.
        let is_on_time = trial.window.seconds() + trial.consumer_lag.as_secs_f64() < 1.02 * time.as_secs_f64() + 0.1;
        if trial.unserved_percent == 0.0 && watch.missed.load(Relaxed) == 0 && is_on_time {
            figures.insert(Metric::Sustained, rate);
        }
        Ok(Measured { rate, trial, figures, samples })
    }

    fn appended(&self) -> u64 {
        self.load.logs.iter().map(|log| log.offsets().end).sum()
    }

    /// Overwrites the keys of a compacted topic at a twentieth of the append rate, and seals it every second.
    fn update_table(&self, rate: f64, is_over: &AtomicBool) -> Result<()> {
        while !is_over.load(Relaxed) {
            let started = Instant::now();
            self.subject.fill_keyed(("table", None), rate as u64 * RECORD_BYTES as u64 / 20, 2, self.load.interrupt)?;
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
            let entries = std::fs::read_dir(self.root)?.flatten().filter(|entry| {
                entry.file_name().to_str().is_some_and(|name| name.starts_with("bench-") || name == "spare")
            });
            let disk_bytes = entries.map(|entry| allocated_bytes(&entry.path())).sum();
            samples.push(Sample { seconds: started.elapsed().as_secs_f64(), lag, disk_bytes });
            self.load.interrupt.sleep(SAMPLE_INTERVAL)?;
        }
        Ok(samples)
    }
}

/// Reads an old log over and over. Returns the bytes read.
fn catch_up(log: &Lane, is_over: &AtomicBool) -> Result<u64> {
    let (mut next, mut bytes) = (0, 0);
    while !is_over.load(Relaxed) {
        let read = log.read(next, 1 << 20)?;
        (next, bytes) = (read.next % log.offsets().end, bytes + read.bytes);
    }
    Ok(bytes)
}
