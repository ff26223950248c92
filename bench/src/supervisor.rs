//! Runs each job in a child process and collects its results round by round. An error, a panic or the OOM killer then
//! fails only one job, and a signal stops the run at once.

use crate::events::Event;
use crate::limits;
use crate::progress::Progress;
use crate::report::Results;
use crate::resources::Resources;
use crate::rounds::Outcome;
use crate::scenario::{Job, Part, Plan, quick};
use anyhow::{Context as _, Result};
use rustix::process::Signal;
use std::io::BufReader;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, ExitStatus, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;
use strandline_measure::partitions::Skipped;
use strandline_measure::{Interrupt, describe, workdir};

const INTERRUPT_POLL: Duration = Duration::from_millis(50);

pub(crate) struct Supervisor<'a> {
    pub directory: &'a Path,
    pub plan: Plan,
    pub resources: Resources,
    pub interrupt: &'a Interrupt,
    /// Called with a case's results after each round. It may print.
    pub on_round: &'a dyn Fn(&Outcome),
}

/// Why a job has no final results.
enum Stop {
    CannotRun(String),
    Failed(String),
    Interrupted,
}

impl Supervisor<'_> {
    /// The cases that this host cannot run, with the reasons.
    pub(crate) fn shortages(&self, jobs: &[Job]) -> Vec<Skipped> {
        let of_job = |job: &Job| self.resources.shortage(job.needs).map(|reason| unfinished(job, &[], &reason));
        jobs.iter().filter_map(of_job).flatten().collect()
    }

    pub(crate) fn run(&self, jobs: &[Job]) -> Results {
        let mut results = Results { skipped: self.shortages(jobs), ..Results::default() };
        let runnable = Vec::from_iter(jobs.iter().filter(|job| self.resources.shortage(job.needs).is_none()));
        let progress = Progress::over(runnable.iter().map(|job| job.steps(self.plan)).sum());
        for job in runnable {
            let mut outcomes = Vec::new();
            let stop = match self.interrupt.is_set() {
                true => Some(Stop::Interrupted),
                false => {
                    self.run_job(job, &progress, &mut outcomes).unwrap_or_else(|e| Some(Stop::Failed(describe(&e))))
                }
            };
            match stop {
                None => {}
                Some(Stop::CannotRun(reason)) => results.skipped.extend(unfinished(job, &outcomes, &reason)),
                Some(Stop::Failed(reason)) => results.failed.extend(unfinished(job, &outcomes, &reason)),
                Some(Stop::Interrupted) => results.interrupted.extend(unfinished(job, &outcomes, "interrupted")),
            }
            results.outcomes.extend(outcomes);
        }
        progress.end();
        results
    }

    fn run_job(&self, job: &Job, progress: &Progress, outcomes: &mut Vec<Outcome>) -> Result<Option<Stop>> {
        let directory = self.directory.join("job");
        workdir::remove(&directory)?;
        std::fs::create_dir(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
        let plan = Plan { spare_bytes: self.resources.spare_bytes(job.needs), ..self.plan };
        let mut command = Part::Job(job.scenario, job.index, plan, directory).command()?;
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("cannot start a process")?;
        let last = self.follow(&mut child, progress, outcomes);
        if self.interrupt.is_set() {
            let _ = child.kill();
        }
        let status = child.wait()?;
        Ok(match last {
            Some(Event::Finished(finished)) => {
                *outcomes = finished;
                None
            }
            // Ctrl-C reaches the job's processes too, and causes other errors there.
            _ if self.interrupt.sleep(INTERRUPT_POLL).is_err() => Some(Stop::Interrupted),
            Some(Event::CannotRun(reason)) => Some(Stop::CannotRun(reason)),
            Some(Event::Failed(reason)) => Some(Stop::Failed(reason)),
            _ => Some(classify_exit(status)),
        })
    }

    /// Handles the child's events until it exits, and kills it after a signal. Returns its final event, if it sent one.
    fn follow(&self, child: &mut Child, progress: &Progress, outcomes: &mut Vec<Outcome>) -> Option<Event> {
        let mut output = BufReader::new(child.stdout.take().expect("a pipe"));
        let (sender, events) = channel();
        std::thread::spawn(
            move || while rmp_serde::from_read(&mut output).is_ok_and(|event| sender.send(event).is_ok()) {},
        );
        loop {
            match events.recv_timeout(INTERRUPT_POLL) {
                Ok(Event::Status(status)) => progress.set_status(status),
                Ok(Event::Limits(met)) => met.into_iter().for_each(limits::note),
                Ok(Event::Round(outcome)) => {
                    progress.suspend(|| (self.on_round)(&outcome));
                    progress.step();
                    upsert_outcome(outcomes, outcome);
                }
                Ok(Event::Partial(outcome)) => upsert_outcome(outcomes, outcome),
                Ok(last) => return Some(last),
                Err(RecvTimeoutError::Timeout) if !self.interrupt.is_set() => {}
                // The pipe may still hold results, so it is read to its end.
                Err(RecvTimeoutError::Timeout) => child.kill().ok()?,
                Err(RecvTimeoutError::Disconnected) => return None,
            }
        }
    }
}

fn upsert_outcome(outcomes: &mut Vec<Outcome>, latest: Outcome) {
    match outcomes.iter_mut().find(|known| known.chart.case == latest.chart.case) {
        Some(known) => *known = latest,
        None => outcomes.push(latest),
    }
}

/// Classifies the exit of a process that sent no final event.
fn classify_exit(status: ExitStatus) -> Stop {
    match status.signal().and_then(Signal::from_named_raw) {
        Some(Signal::XFSZ) => Stop::CannotRun("a file exceeds the size limit; raise `ulimit -f`".to_owned()),
        Some(Signal::KILL) => Stop::Failed("its process was killed, perhaps for lack of memory".to_owned()),
        _ => Stop::Failed(format!("its process ended with {status}")),
    }
}

/// An entry for each case of a job that did not finish. The rounds in `outcomes` stay in the report.
fn unfinished(job: &Job, outcomes: &[Outcome], reason: &str) -> Vec<Skipped> {
    let entry = |case: &&str| {
        let rounds = outcomes.iter().find(|outcome| outcome.chart.case == *case).map(|it| it.chart.store.rounds.len());
        let kept = rounds.map(|rounds| format!(" (rounds in the report: {rounds})")).unwrap_or_default();
        Skipped { name: format!("{}, {case}", job.scenario.name()), reason: format!("{reason}{kept}") }
    };
    // A case of `quick` has one round, and is finished once it is sent.
    let is_finished =
        |case: &&str| outcomes.iter().any(|outcome| quick::is_own(outcome) && outcome.chart.case == *case);
    let mut cases = Vec::from_iter(job.cases.iter().filter(|case| !is_finished(case)));
    if cases.is_empty() {
        cases.extend(job.cases.last());
    }
    cases.into_iter().map(entry).collect()
}
