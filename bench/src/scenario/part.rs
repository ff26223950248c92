//! The work of a child process. It is a whole job, or a step of one that reports its metrics and is then killed.

use super::replay::{self, KilledStore};
use super::{Context, Plan, Scenario, quick, recovery};
use crate::events::{self, Event};
use crate::metrics::Figures;
use anyhow::Result;
use rustix::process::{Signal, set_parent_process_death_signal};
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use strandline::OpenError;
use strandline_disk::host::SetupError;
use strandline_measure::child::{Child, send};
use strandline_measure::partitions::DoesNotFit;
use strandline_measure::{Interrupt, describe};

#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) enum Part {
    /// The scenario's job with this index, in a directory.
    Job(Scenario, usize, Plan, PathBuf),
    /// `recovery`: writes this many bytes to one unsealed segment.
    RecoveryWriter(PathBuf, u64),
    /// `recovery`: times opening that store.
    RecoveryOpener(PathBuf, u64),
    /// `replay`: fills the journal.
    ReplayWriter(KilledStore),
    /// `replay`: times opening that store.
    ReplayOpener(KilledStore),
    /// `quick`: saturates the store in a job's directory.
    QuickWriter(Plan, PathBuf),
}

impl Part {
    pub(crate) fn command(&self) -> Result<Command> {
        // Unlike its path, this stays valid if the program is rebuilt during the run.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("strandline-bench").arg("--part").arg(serde_json::to_string(self)?);
        Ok(command)
    }

    pub(crate) fn run_in_child(&self) -> Result<Figures> {
        Child::spawn("a child process", &mut self.command()?)?.receive()
    }

    pub(crate) fn run(json: &str) -> Result<()> {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        let _ = rustix::thread::set_name(c"strandline-part");
        match serde_json::from_str(json)? {
            Part::Job(scenario, index, plan, directory) => {
                let interrupt = &Interrupt::listen_without_exit()?;
                let context = Context { scenario, directory: &directory, plan, send: events::send, interrupt };
                events::send(match scenario.jobs(plan)[index].run(&context) {
                    Ok(outcomes) => Event::Finished(outcomes),
                    Err(error) if is_shortage(&error) => Event::CannotRun(describe(&error)),
                    Err(error) => Event::Failed(describe(&error)),
                });
                Ok(())
            }
            Part::RecoveryWriter(root, bytes) => recovery::write(&root, bytes),
            Part::RecoveryOpener(root, bytes) => recovery::reopen(&root, bytes),
            Part::ReplayWriter(store) => replay::write(&store),
            Part::ReplayOpener(store) => replay::reopen(&store),
            Part::QuickWriter(plan, directory) => {
                let interrupt = &Interrupt::default();
                quick::write(&Context { scenario: Scenario::Quick, directory: &directory, plan, send: drop, interrupt })
            }
        }
    }
}

/// Whether the error means that the host lacks a resource, rather than that the job failed.
fn is_shortage(error: &anyhow::Error) -> bool {
    error.is::<DoesNotFit>()
        || matches!(error.downcast_ref(), Some(OpenError::Setup(cause))
            if cause.is_of_the_ring() || matches!(**cause, SetupError::FileSizeLimit { .. }))
}

/// Reports to the parent, and waits to be killed. No store is closed, even if the parent is gone.
pub(crate) fn report(figures: &Figures) -> Result<()> {
    send(std::io::stdout(), figures)?;
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    std::process::exit(0);
}
