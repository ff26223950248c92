//! The context of a scenario, which provides its directory, rounds and stores.

use super::{Plan, RemovalPlan, Scale, Scenario};
use crate::events::Event;
use crate::raw_baseline::{APPEND_FILE_BYTES, AppendBaseline};
use crate::rounds::{Outcome, Rounds};
use crate::subject::{Config, Subject, config};
use anyhow::{Context as _, Result};
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline::policy::DefaultRetention;
use strandline_measure::{Interrupt, runner::Runner};

/// The pause before each measurement. It exceeds `idle_mark_after`, so idle logs have written their durable markers.
const QUIET_PAUSE: Duration = Duration::from_millis(150);
const SMOKE_FILE_BYTES: u64 = 8 << 20;

pub(crate) struct Context<'a> {
    pub scenario: Scenario,
    pub directory: &'a Path,
    pub plan: Plan,
    pub send: fn(Event),
    pub interrupt: &'a Interrupt,
}

impl Context<'_> {
    /// Shows what is running now.
    pub(crate) fn status(&self, what: &str) {
        (self.send)(Event::Status(format!("{}, {what}", self.scenario.name())));
    }

    /// Replaces the previous case directory with an empty one.
    pub(crate) fn new_directory(&self) -> Result<PathBuf> {
        self.status("preparing");
        let path = self.directory.join("case");
        let removed = if path.exists() { std::fs::remove_dir_all(&path) } else { Ok(()) };
        removed.and_then(|()| std::fs::create_dir(&path)).with_context(|| format!("cannot create {path:?}"))?;
        Ok(path)
    }

    /// Runs the rounds of a case.
    pub(crate) fn rounds(&self, case: &str, mut round: impl FnMut(&mut Rounds) -> Result<()>) -> Result<Outcome> {
        Ok(self.joint_rounds([case], |[rounds]| round(rounds))?.remove(0))
    }

    /// Runs rounds that each measure several cases.
    pub(crate) fn joint_rounds<const N: usize>(
        &self,
        cases: [&str; N],
        mut round: impl FnMut(&mut [Rounds; N]) -> Result<()>,
    ) -> Result<Vec<Outcome>> {
        let mut measured = cases.map(|_| Rounds::default());
        let mut outcomes = Vec::new();
        let name = self.scenario.name();
        Runner::new(self.scenario.rounds(self.plan), Duration::ZERO, self.interrupt).run(1, |_| {
            self.status(&cases.join("; "));
            self.wait_for_quiet_disk()?;
            round(&mut measured)?;
            self.interrupt.check()?; // The round may have been cut short.
            outcomes = Vec::from_iter(measured.iter().zip(cases).map(|(rounds, case)| rounds.outcome(name, case)));
            outcomes.iter().for_each(|outcome| (self.send)(Event::Round(outcome.clone())));
            Ok(())
        })?;
        Ok(outcomes)
    }

    pub(crate) fn append_baseline(&self, directory: &Path, record_bytes: usize) -> Result<AppendBaseline> {
        let length = if self.plan.scale == Scale::Smoke { SMOKE_FILE_BYTES } else { APPEND_FILE_BYTES };
        AppendBaseline::create(&directory.join("baseline"), length, record_bytes)
            .context("cannot set up the raw baseline")
    }

    /// Applies the command line's removal settings, and small segments in a smoke run.
    pub(crate) fn config(&self, mut config: Config) -> Config {
        let RemovalPlan { batch, workers } = self.plan.removal;
        config.removal_batch = batch.unwrap_or(config.removal_batch);
        config.removal_workers = workers.unwrap_or(config.removal_workers);
        if self.plan.scale == Scale::Smoke { Config { segment_bytes: SMOKE_FILE_BYTES, ..config } } else { config }
    }

    /// Opens a store with one log.
    pub(crate) fn open(&self, directory: &Path) -> Result<Subject> {
        Subject::open(self.config(config(&directory.join("store"))))
    }

    /// The number of logs in a size-limited store.
    pub(crate) fn logs(&self) -> usize {
        self.plan.scale.pick(4, 100, 100)
    }

    /// Opens a store whose logs a sweeper keeps at `log_bytes_max` each.
    pub(crate) fn open_size_limited(&self, directory: &Path, log_bytes_max: u64) -> Result<Subject> {
        self.open_size_limited_with(self.config(config(&directory.join("store"))), log_bytes_max)
    }

    /// Like [`Context::open_size_limited`], with the caller's configuration.
    pub(crate) fn open_size_limited_with(&self, config: Config, log_bytes_max: u64) -> Result<Subject> {
        let mut retention = DefaultRetention::default();
        retention.follows_max_bytes = true;
        let options = config.default_retention(retention);
        let subject = Subject::open_many(options, self.logs())?;
        subject.keep_bytes("bench", log_bytes_max)?;
        Ok(subject)
    }

    /// Waits until background writes, such as a new journal's fill, cannot slow down the next measurement.
    pub(crate) fn wait_for_quiet_disk(&self) -> Result<()> {
        if self.plan.scale == Scale::Smoke {
            return self.interrupt.sleep(QUIET_PAUSE / 8);
        }
        self.interrupt.sleep(QUIET_PAUSE)?;
        strandline_measure::partitions::wait_for_writes(self.interrupt)
    }
}
