//! A part: what one engine does in a process of its own, for the process that compares.
//!
//! Each engine has its own process: some keep threads and state for as long as a process lives, one has to find its directory in the
//! environment, and CPU time is counted by process. It opens the engine, says that it is ready, and does one window for each line that it
//! reads, until there are no more.

use crate::engine::{Kind, Setting};
use crate::producing::produce;
use anyhow::{Context as _, Result};
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::{Deserialize, Serialize};
use std::io::{BufRead, Write};
use std::path::PathBuf;
use std::time::Duration;
use strandline_measure::strace::mark;
use strandline_measure::{Interrupt, Producers, Stats, Until, Window, noise};

/// Payload bytes that one window may append, whatever gives room back.
const BYTES_MAX: u64 = 6 << 30;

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
    Windows(Duration),
    /// So many appends by one producer, with a mark before each that strace sees.
    Marked(u64),
}

/// What it says, a line each.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum Said {
    /// The engine is open.
    Ready,
    /// A window is over.
    Measured(Stats),
    /// All marked appends are done; the commits that the engine counted for them, where it counts.
    Appended(Option<u64>),
}

/// Does it.
pub fn run(part: &str) -> Result<()> {
    let part: Part = serde_json::from_str(part)?;
    serve(&part).context(part.kind.name())
}

fn serve(part: &Part) -> Result<()> {
    // Whatever ends the process that compares ends this one.
    set_parent_process_death_signal(Some(Signal::TERM)).context("cannot set the parent-death signal")?;
    let interrupt = Interrupt::listen()?;
    let engine = part.kind.open(&part.directory, part.setting)?;
    match part.work {
        Work::Windows(time) => {
            say(Said::Ready)?;
            for line in std::io::stdin().lock().lines() {
                let asked: Producers = serde_json::from_str(&line.context("cannot read from the parent process")?)?;
                let value = noise(part.record_bytes);
                let until = |time| Until::new(time, BYTES_MAX, &interrupt);
                produce(&*engine, asked, &value, until(time / WARM_PART), &mut Window::without_series())?;
                let mut window = Window::without_series();
                produce(&*engine, asked, &value, until(time), &mut window)?;
                say(Said::Measured(window.stats()))?;
            }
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
        }
    }
    engine.close()
}

fn say(said: Said) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{}", serde_json::to_string(&said)?)
        .and_then(|()| out.flush())
        .context("cannot write to the parent process")
}
