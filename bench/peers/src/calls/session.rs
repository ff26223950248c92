//! Runs the sides of each row in turns, and keeps the data that consecutive rows read.

use super::measure::{Figures, Timing};
use super::part::{Engine, Part, Setup};
use super::peers::kafka;
use super::ratios::{Outcome, RowResult};
use super::rows::{Row, Side};
use super::workloads::Workload;
use super::{Options, programs};
use anyhow::{Context as _, Result, bail, ensure};
use std::collections::HashSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use strandline_measure::child::Child;
use strandline_measure::runner::Runner;
use strandline_measure::table::figure;
use strandline_measure::{Interrupt, describe, workdir};

/// How long a child may take besides its measured time. It starts servers, fills stores and checks them.
const OVERHEAD_MAX: Duration = Duration::from_secs(180);
const POLL_PERIOD: Duration = Duration::from_millis(50);
/// How much of a child's error output a report quotes.
const ERROR_CHARACTERS_MAX: usize = 300;

/// One run of `calls`.
pub struct Session<'a> {
    options: &'a Options,
    scratch: &'a Path,
    interrupt: &'a Interrupt,
    /// The workload whose data can be read again, and the engines that have that data.
    fill: Option<Workload>,
    filled: HashSet<Engine>,
}

impl<'a> Session<'a> {
    pub fn new(options: &'a Options, scratch: &'a Path, interrupt: &'a Interrupt) -> Session<'a> {
        Session { options, scratch, interrupt, fill: None, filled: HashSet::new() }
    }

    /// Fails only if the run is interrupted. The error of a side becomes its outcome.
    pub fn measure<'r>(&mut self, row: &'r Row) -> Result<RowResult<'r>> {
        let outcome = |side: &Side| match programs::check(side.engine, self.options.kafka_jars.as_deref()) {
            Ok(()) => Outcome::Measured(Vec::new()),
            Err(error) => Outcome::Missing(describe(&error)),
        };
        let mut result = RowResult { row, outcomes: row.sides.iter().map(outcome).collect() };
        // Without a peer there is no ratio, but a smoke run still checks the other sides.
        if result.obstacle().is_some() && !self.options.smoke {
            return Ok(result);
        }
        Runner::new(self.options.rounds(), Duration::ZERO, self.interrupt).run(row.sides.len(), |index| {
            self.add_round(row, &row.sides[index], &mut result.outcomes[index]);
            Ok(())
        })?;
        Ok(result)
    }

    fn add_round(&mut self, row: &Row, side: &Side, outcome: &mut Outcome) {
        let Outcome::Measured(rounds) = outcome else { return };
        match self.run_side(side, row.timing) {
            Ok(figures) => {
                eprintln!("{}, {}: {}/s", row.name, side.label(), figure(figures.rate));
                rounds.push(figures);
            }
            Err(error) => {
                eprintln!("{}, {}: {}", row.name, side.label(), describe(&error));
                *outcome = Outcome::Failed(describe(&error));
            }
        }
    }

    fn run_side(&mut self, side: &Side, timing: Timing) -> Result<Figures> {
        let fill = side.workload.fill();
        let reusable = if side.workload.can_reuse_fill() { fill } else { None };
        if reusable.is_none() || reusable != self.fill {
            self.fill = reusable;
            self.filled.clear();
            workdir::remove(&self.data())?;
        }
        let setup = Setup { directory: self.data().join(side.engine.name()), engine: side.engine, timing };
        if let Some(fill) = fill
            && !self.filled.contains(&side.engine)
        {
            // An earlier fill may have failed halfway.
            workdir::remove(&setup.directory)?;
            self.run_child(&setup, fill).context("cannot store the data to read")?;
            self.filled.insert(side.engine);
        }
        self.run_child(&setup, side.workload)
    }

    fn data(&self) -> PathBuf {
        self.scratch.join("data")
    }

    fn run_child(&self, setup: &Setup, workload: Workload) -> Result<Figures> {
        fs::create_dir_all(&setup.directory)?;
        let part = match (workload, setup.engine, &self.options.kafka_jars) {
            (Workload::Compact(settings), Engine::Kafka, Some(jars)) => kafka::part(&setup.directory, jars, settings)?,
            _ => Part::Measure(setup.clone(), workload),
        };
        let errors = self.scratch.join("errors");
        let mut command = part.command()?;
        command.stderr(File::create(&errors)?).env("RUST_BACKTRACE", "0");
        // No side pays for the writes of the one before it.
        workdir::sync(self.scratch)?;
        let mut child = Child::spawn(setup.engine.name(), &mut command)?;
        let time_max = setup.timing.length + OVERHEAD_MAX;
        let started = Instant::now();
        loop {
            match child.process().try_wait()? {
                Some(status) if status.success() => return child.receive(),
                Some(status) => bail!("{status}: {}", excerpt(&fs::read(&errors)?)),
                None => ensure!(started.elapsed() < time_max, "no result after {} s", time_max.as_secs()),
            }
            self.interrupt.sleep(POLL_PERIOD)?;
        }
    }
}

/// The start of some output, on one line.
fn excerpt(output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    let line = Vec::from_iter(text.split_whitespace()).join(" ");
    line.chars().take(ERROR_CHARACTERS_MAX).collect()
}
