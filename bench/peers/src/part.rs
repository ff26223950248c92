//! A part: what one engine does in a process of its own, for the process that compares.
//!
//! Each engine has its own process: some keep threads and state for as long as a process lives, one has to find its directory in the
//! environment, and CPU time is counted by process. It opens the engine, says that it is ready, and does one window for each line that it
//! reads, until there are no more.

use crate::engine::{Kind, Setting};
use crate::producing::produce;
use crate::workload::Layout;
use anyhow::{Context as _, Result};
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};
use std::io::{BufRead, stdout};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use strandline_measure::child::send;
use strandline_measure::strace::mark;
use strandline_measure::{Interrupt, Producers, Until, Window, describe, median, mib, noise, process};

/// Of the time of a window, the part for which the engine is loaded before it.
const WARM_PART: u32 = 5;

/// What a process is asked to do.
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
}

/// What is done with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    /// A window for each line read.
    Windows { time: Duration, bytes_min: u64, bytes_max: u64 },
    /// So many appends by one producer, with a mark before each that strace sees.
    Marked(u64),
}

/// How much an engine wrote.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Volume {
    /// Median payload per round.
    pub payload_mib: f64,
    /// Bytes written per payload byte, from the first warm-up to the end of `close`. `None` without I/O accounting.
    pub write_amplification: Option<f64>,
}

/// A response to the parent: `()` once the engine is open, `Stats` for each window, and finally a [`Volume`].
pub type Response<T> = Result<T, String>;

/// Does it.
pub fn run(part: &str) -> Result<()> {
    let part: Part = serde_json::from_str(part)?;
    match (serve(&part).context(part.kind.name()), part.work) {
        (Err(error), Work::Windows { .. }) => send(stdout(), &Response::<()>::Err(describe(&error))),
        (result, _) => result,
    }
}

fn serve(part: &Part) -> Result<()> {
    // Whatever ends the process that compares ends this one.
    set_parent_process_death_signal(Some(Signal::TERM)).context("cannot set the parent-death signal")?;
    let interrupt = Interrupt::listen()?;
    let engine = part.kind.open(&part.directory, part.setting, &interrupt)?;
    match part.work {
        Work::Windows { time, bytes_min, bytes_max } => {
            let (value, written_before) = (noise(part.record_bytes), process::disk_written_bytes());
            let (mut payload_bytes, mut rounds_mib) = (0, Vec::new());
            respond(())?;
            for line in std::io::stdin().lock().lines() {
                let producers: Producers = match part.setting.layout {
                    Layout::Partitions(case) => case.producers,
                    _ => serde_json::from_str(&line.context("cannot read from the parent process")?)?,
                };
                let until = |time| Until::new(time, bytes_max, &interrupt);
                let (mut warm_up, mut window) = (Window::without_series(), Window::without_series());
                produce(&*engine, producers, &value, until(time / WARM_PART), &mut warm_up)?;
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
            // The first ones roll files and make threads.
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

fn respond(value: impl Serialize) -> Result<()> {
    send(stdout(), &Response::Ok(value))
}
