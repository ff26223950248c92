//! The `ten-thousand` scenario uses stores of 1 to 10,000 logs, each with ten segments of 256 KiB. It measures open and
//! close times, memory, descriptors and append latency.
//!
//! All but the last segment of a log are sealed after one record, since only their number matters. Each step runs in
//! its own process, so that memory covers only the store. The baseline for an append is the store with one log.

use super::part::{Part, report};
use super::{Context, Plan, Scale};
use crate::metrics::{self, Figures, Metric};
use crate::rounds::Outcome;
use crate::subject::{Appending, Config, LogHandle, Preallocate, Subject, many_logs_config, with_segments_of};
use anyhow::Result;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use strandline_measure::{Interrupt, Skew, Until, Window, mib, noise, process, workdir};

/// A store size.
pub struct Case {
    pub name: &'static str,
    pub logs: usize,
    /// How many logs are dirty (appended to since the store was opened) when the process is killed.
    dirty: usize,
    /// Whether to reuse the previous case's store.
    reuses_store: bool,
}

pub const CASES: [Case; 6] = [
    Case { name: "1 log", logs: 1, dirty: 1, reuses_store: false },
    Case { name: "10 logs", logs: 10, dirty: 10, reuses_store: false },
    Case { name: "100 logs", logs: 100, dirty: 100, reuses_store: false },
    Case { name: "1000 logs", logs: 1_000, dirty: 1_000, reuses_store: false },
    Case { name: "10000 logs", logs: 10_000, dirty: 1_000, reuses_store: false },
    Case { name: "10000 logs, all dirty", logs: 10_000, dirty: 10_000, reuses_store: true },
];

const SEGMENT_BYTES: u64 = 256 << 10;
const SEGMENTS: usize = 10;
const VALUE_BYTES: usize = 4 << 10;
/// The maximum manifest bytes per segment, including its share of the edits since the last checkpoint.
const MANIFEST_BYTES_PER_SEGMENT: u64 = 512;
/// The descriptor budget of a store whose open file limit is 1,024.
const DESCRIPTORS: usize = 640;
/// Operations in flight when iterating over all logs.
const DEPTH: usize = 64;
const SMOKE_LOGS_MAX: usize = 50;

/// The description of the store that a child process receives.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct StoreSpec {
    root: PathBuf,
    logs: usize,
    /// Segments per log.
    segments: usize,
    /// How many logs to make dirty.
    dirty: usize,
    /// How long to append, in milliseconds.
    window_ms: u64,
}

pub fn run(context: &Context<'_>) -> Result<Vec<Outcome>> {
    let mut outcomes = Vec::new();
    let mut one_log = Vec::new();
    let mut root = PathBuf::new();
    for case in &CASES {
        if !case.reuses_store {
            root = context.new_directory()?.join("store");
            Part::ManyFiller(case.store(context.plan, &root)).run_in_child()?;
        }
        let (spec, mut round) = (case.store(context.plan, &root), 0);
        outcomes.push(context.rounds(case.name, |rounds| {
            let figures = spec.round(case.reuses_store)?;
            one_log.extend((case.logs == 1).then(|| figures.clone()));
            rounds.store(&Window::new(), with_bytes_per_log(figures, &one_log[round], spec.logs));
            rounds.baseline(&Window::new(), latencies_of(&one_log[round]));
            round += 1;
            Ok(())
        })?);
    }
    Ok(outcomes)
}

impl Case {
    fn store(&self, plan: Plan, root: &Path) -> StoreSpec {
        let is_smoke = plan.scale == Scale::Smoke;
        let most = if is_smoke { SMOKE_LOGS_MAX } else { self.logs };
        StoreSpec {
            root: root.to_owned(),
            logs: self.logs.min(most),
            segments: if is_smoke { 2 } else { SEGMENTS },
            dirty: self.dirty.min(most),
            window_ms: plan.window().as_millis() as u64,
        }
    }
}

fn latencies_of(figures: &Figures) -> Figures {
    let is_latency = |metric: &Metric| matches!(metric, Metric::P50 | Metric::P99 | Metric::P999);
    figures.iter().filter(|(metric, _)| is_latency(metric)).map(|(metric, value)| (*metric, *value)).collect()
}

fn with_bytes_per_log(mut figures: Figures, one_log: &Figures, logs: usize) -> Figures {
    if let (Some(rss), Some(least), true) = (figures.get(&Metric::Rss), one_log.get(&Metric::Rss), logs > 1) {
        figures.insert(Metric::BytesPerLog, (rss - least) * f64::from(1 << 20) / (logs - 1) as f64);
    }
    figures
}

impl StoreSpec {
    /// Uses and closes the store, unless `reuses_store` is set. Then dirties some logs, and reopens after a kill.
    fn round(&self, reuses_store: bool) -> Result<Figures> {
        let mut figures = if reuses_store { Figures::new() } else { Part::ManyUser(self.clone()).run_in_child()? };
        Part::ManySoiler(self.clone()).run_in_child()?;
        workdir::drop_cached(&self.root)?;
        figures.extend(Part::ManyOpener(self.clone()).run_in_child()?);
        Ok(figures)
    }

    fn config(&self) -> Config {
        let mut config = with_segments_of(many_logs_config(&self.root, self.logs + 1), SEGMENT_BYTES);
        let of_segments = (self.logs * (self.segments + 2)) as u64 * MANIFEST_BYTES_PER_SEGMENT;
        config.manifest_bytes = of_segments.next_multiple_of(8 << 10).max(config.manifest_bytes);
        config.preallocate = Preallocate::Allocated;
        config.descriptors_max = Some(DESCRIPTORS);
        config
    }

    fn open(&self) -> Result<(Subject, Vec<LogHandle>, Duration)> {
        let started = Instant::now();
        let subject = Subject::open_many(self.config(), 0)?;
        let elapsed = started.elapsed();
        let logs = subject.logs_of("bench", self.logs, SEGMENT_BYTES)?;
        Ok((subject, logs, elapsed))
    }
}

/// Creates the logs and their segments.
pub fn fill(spec: &StoreSpec) -> Result<()> {
    let (subject, logs, _) = spec.open()?;
    let value = noise(VALUE_BYTES);
    for segment in 1..=spec.segments {
        append_to_each(&logs, &value)?;
        if segment < spec.segments {
            for_each_log(&logs, |log| Ok(log.seal()), |seal| Ok(seal.wait().map(drop)?))?;
        }
    }
    drop(logs);
    subject.close()?;
    report(&Figures::new())
}

/// Opens a cleanly closed store, appends to its logs, and closes it.
pub fn exercise(spec: &StoreSpec) -> Result<()> {
    let (subject, logs, opened) = spec.open()?;
    let value = noise(VALUE_BYTES);
    let touching = Instant::now();
    append_to_each(&logs, &value)?;
    let per_log = touching.elapsed() / logs.len().max(1) as u32;
    let mut window = Window::new();
    window.timed(|window| append_to_any(window, &logs, &value, Duration::from_millis(spec.window_ms)))?;
    // Wait until the logs have written their durable markers and become idle.
    std::thread::sleep(Duration::from_millis(500));
    let mut figures = metrics::figures(&window);
    figures.insert(Metric::OpenClean, opened.as_secs_f64() * 1e3);
    figures.insert(Metric::FirstAppend, per_log.as_secs_f64() * 1e6);
    figures.insert(Metric::Rss, mib(process::resident_bytes()));
    figures.insert(Metric::Descriptors, process::descriptors() as f64);
    figures.insert(Metric::Arena, mib(subject.arena_bytes()));
    drop(logs);
    let closing = Instant::now();
    subject.close()?;
    figures.insert(Metric::Close, closing.elapsed().as_secs_f64() * 1e3);
    report(&figures)
}

/// Dirties some logs, then waits to be killed.
pub fn make_dirty(spec: &StoreSpec) -> Result<()> {
    let (_subject, logs, _) = spec.open()?;
    append_to_each(&logs[..spec.dirty.min(logs.len())], &noise(VALUE_BYTES))?;
    report(&Figures::new())
}

/// Times the opening of a killed store and all its logs, then reads back the last dirty log.
pub fn reopen(spec: &StoreSpec) -> Result<()> {
    let started = Instant::now();
    let (_subject, logs, _) = spec.open()?;
    let elapsed = started.elapsed();
    // What was acknowledged before the kill must be there, or the time means nothing.
    logs[spec.dirty - 1].read(spec.segments as u64, VALUE_BYTES)?;
    report(&Figures::from([(Metric::Open, elapsed.as_secs_f64() * 1e3)]))
}

fn append_to_each(logs: &[LogHandle], value: &[u8]) -> Result<()> {
    for_each_log(logs, |log| log.start(value), |append: Appending| append.wait().map(drop))
}

/// Runs one operation per log, with [`DEPTH`] in flight.
fn for_each_log<P>(
    logs: &[LogHandle],
    submit: impl Fn(&LogHandle) -> Result<P>,
    wait: impl Fn(P) -> Result<()>,
) -> Result<()> {
    let mut in_flight = VecDeque::with_capacity(DEPTH);
    for log in logs {
        if in_flight.len() == DEPTH {
            in_flight.pop_front().map_or(Ok(()), &wait)?;
        }
        in_flight.push_back(submit(log)?);
    }
    in_flight.into_iter().try_for_each(wait)
}

/// Appends one record at a time to random logs, for `time`.
fn append_to_any(window: &mut Window, logs: &[LogHandle], value: &[u8], time: Duration) -> Result<()> {
    let (mut pick, interrupt) = (Skew::Uniform.picker(logs.len(), 0), Interrupt::default());
    let append = || logs[pick()].append(value).map(drop);
    Until::new(time, u64::MAX, &interrupt).appending(value.len()).pipelined(1, window, append, Ok)
}
