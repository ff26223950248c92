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
use std::io::{BufRead, Write};
use std::path::PathBuf;
use std::time::Duration;
use strandline_measure::strace::mark;
use strandline_measure::{Interrupt, Producers, Stats, Until, Window, median, mib, noise, process};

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

/// A response to the parent, one per line.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Said {
    /// The engine is open.
    Ready,
    /// A window is over.
    Measured(Stats),
    /// The engine was closed after the last window.
    Closed(Volume),
    /// The engine returned this error.
    Failed(String),
    /// All marked appends are done; the commits that the engine counted for them, where it counts.
    Appended(Option<u64>),
}

/// Does it.
pub fn run(part: &str) -> Result<()> {
    let part: Part = serde_json::from_str(part)?;
    match (serve(&part).context(part.kind.name()), part.work) {
        (Err(error), Work::Windows { .. }) => say(Said::Failed(strandline_measure::describe(&error))),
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
            say(Said::Ready)?;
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
                say(Said::Measured(window.stats()))?;
            }
            engine.close()?;
            let ratio = (process::disk_written_bytes() - written_before) / payload_bytes as f64;
            let payload_mib = median(rounds_mib.into_iter()).unwrap_or(0.0);
            say(Said::Closed(Volume { payload_mib, write_amplification: ratio.is_finite().then_some(ratio) }))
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
            say(Said::Appended(commits))?;
            engine.close()
        }
    }
}

fn say(said: Said) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{}", serde_json::to_string(&said)?)
        .and_then(|()| out.flush())
        .context("cannot write to the parent process")
}
