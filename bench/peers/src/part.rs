//! The child process that runs one engine.
//!
//! Each engine has its own process, because some keep threads and state until the process exits, one reads its
//! directory from the environment, and CPU time is counted per process. The child opens the engine, reports that it is
//! ready, and runs one window for each line on stdin until end of file.

use crate::engine::service::RETAINED_BYTES;
use crate::engine::{Arrivals, Engine, Kind, Setting};
use crate::producing::produce;
use crate::workload::{Layout, Mode};
use anyhow::{Context as _, Result};
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};
use std::io::{BufRead, stdout};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use strandline_measure::child::send;
use strandline_measure::strace::mark;
use strandline_measure::{Interrupt, Pauses, Producers, Until, Window, describe, median, mib, noise, process};

/// The warm-up before each window lasts the window's length divided by this.
const WARM_UP_DIVISOR: u32 = 5;
/// A service idles between its windows, and must not be measured while its empty buffers still absorb the writes.
const SERVICE_WARM_UP_MIN: Duration = Duration::from_secs(1);

/// The instructions for a child process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Which engine.
    pub kind: Kind,
    /// Its directory, which is empty.
    pub directory: PathBuf,
    /// How it is opened.
    pub setting: Setting,
    /// Bytes of a record.
    pub record_bytes: usize,
    /// What it does.
    pub work: Work,
}

impl Part {
    /// Adds the arguments and environment with which this executable runs it.
    pub fn command(&self, mut command: Command) -> Result<Command> {
        command.arg("part").arg(serde_json::to_string(self)?).envs(self.kind.environment(&self.directory));
        Ok(command)
    }

    fn warm_up(&self, window: Duration) -> Duration {
        let time = window / WARM_UP_DIVISOR;
        let is_service = matches!(self.setting.mode, Mode::Service(_) | Mode::Growing(_));
        if is_service && !self.setting.small { time.max(SERVICE_WARM_UP_MIN) } else { time }
    }
}

/// The work that a child process does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    /// A window for each line read.
    Windows { time: Duration, bytes_min: u64, bytes_max: u64, turnovers: u64 },
    /// This many appends from one producer, each preceded by a marker in the strace output.
    Marked(u64),
}

/// The parent's request for one window.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Request {
    /// The response is `Stats`.
    ClosedLoop(Producers),
    /// The response is [`Latencies`].
    OpenLoop(Arrivals),
}

/// The result of an open loop. It covers all appends.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Latencies {
    pub records_per_second: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    /// The share of appends that met a pause of the whole machine.
    pub paused_percent: f64,
}

/// How much an engine wrote.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Volume {
    /// Median payload per round.
    pub payload_mib: f64,
    /// Bytes written per payload byte, from the first warm-up to the end of `close`. `None` without I/O accounting.
    pub write_amplification: Option<f64>,
}

/// A response to the parent: `()` once the engine is open, one for each [`Request`], and finally a [`Volume`].
pub type Response<T> = Result<T, String>;

/// Runs a [`Part`] given as JSON.
pub fn run(part: &str) -> Result<()> {
    let part: Part = serde_json::from_str(part)?;
    match (serve(&part).context(part.kind.name()), part.work) {
        (Err(error), Work::Windows { .. }) => send(stdout(), &Response::<()>::Err(describe(&error))),
        (result, _) => result,
    }
}

fn serve(part: &Part) -> Result<()> {
    // Exit with the parent, however it ends.
    set_parent_process_death_signal(Some(Signal::TERM)).context("cannot set the parent-death signal")?;
    let interrupt = Interrupt::listen()?;
    let engine = part.kind.open(&part.directory, part.setting, &interrupt)?;
    match part.work {
        Work::Windows { time, bytes_min, bytes_max, turnovers } => {
            let (value, written_before) = (noise(part.record_bytes), process::disk_written_bytes());
            let (mut payload_bytes, mut rounds_mib) = (0, Vec::new());
            // With retention, fill the store first, so that the windows run on recycled files.
            let recycles = matches!(part.setting.mode, Mode::Service(_)) && !part.setting.small;
            let turnover_bytes = if recycles { turnovers * RETAINED_BYTES as u64 } else { 0 };
            respond(())?;
            for line in std::io::stdin().lock().lines() {
                let request = serde_json::from_str(&line.context("cannot read from the parent process")?)?;
                let producers = match (request, part.setting.layout) {
                    (Request::ClosedLoop(_), Layout::Partitions(case)) => case.producers,
                    (Request::ClosedLoop(producers), _) => producers,
                    (Request::OpenLoop(arrivals), _) => {
                        respond(open_loop(&*engine, part, arrivals, time, &interrupt)?)?;
                        continue;
                    }
                };
                let until = |time| Until::new(time, bytes_max, &interrupt);
                let (mut warm_up, mut window) = (Window::without_series(), Window::without_series());
                let warm_bytes = turnover_bytes.saturating_sub(payload_bytes);
                produce(&*engine, producers, &value, until(part.warm_up(time)).at_least(warm_bytes), &mut warm_up)?;
                produce(&*engine, producers, &value, until(time).at_least(bytes_min), &mut window)?;
                payload_bytes += warm_up.bytes + window.bytes;
                rounds_mib.push(mib(window.bytes));
                let mut stats = window.stats();
                let batch_records = window.records as f64 / window.latency().len() as f64;
                stats.records_per_second *= batch_records;
                stats.cpu_us_per_record /= batch_records;
                respond(stats)?;
            }
            engine.close()?;
            let ratio = (process::disk_written_bytes() - written_before) / payload_bytes as f64;
            let payload_mib = median(rounds_mib.into_iter()).unwrap_or(0.0);
            respond(Volume { payload_mib, write_amplification: ratio.is_finite().then_some(ratio) })
        }
        Work::Marked(appends) => {
            let (value, before) = (noise(part.record_bytes), engine.commits());
            // Warm up, since the first append rolls files and starts threads.
            engine.append(0, &value)?;
            let before = engine.commits().or(before);
            for number in 0..appends {
                mark(number);
                engine.append(0, &value)?;
                interrupt.check()?;
            }
            mark(appends);
            let commits = engine.commits().zip(before).map(|(after, before)| after.saturating_sub(before));
            send(stdout(), &commits)?;
            engine.close()
        }
    }
}

fn open_loop(
    engine: &dyn Engine,
    part: &Part,
    arrivals: Arrivals,
    time: Duration,
    interrupt: &Interrupt,
) -> Result<Latencies> {
    let value = noise(part.record_bytes);
    let mut window = Window::without_series();
    Pauses::watch(|pauses| {
        engine.open_loop(arrivals, part.warm_up(time), &value, interrupt, &mut Window::without_series())?;
        window.leave_out(pauses);
        window.timed(|window| engine.open_loop(arrivals, time, &value, interrupt, window))
    })?;
    Ok(Latencies {
        records_per_second: window.records as f64 / window.seconds(),
        p50_us: window.all_latencies().value_at_quantile(0.5) as f64 / 1e3,
        p99_us: window.p99_all_us(),
        paused_percent: window.paused_percent().expect("pauses were watched"),
    })
}

fn respond(value: impl Serialize) -> Result<()> {
    send(stdout(), &Response::Ok(value))
}
