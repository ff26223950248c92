//! `orphans`: manages directories quarantined by the orphan sweep.

use super::confirm::Confirm;
use super::run_request;
use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::request::AdminRequest;
use crate::wire::{Done, Orphans};
use clap::Subcommand;

/// Subcommands of `orphans`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum OrphansCommand {
    /// List quarantined directories with their UIDs and deletion times.
    #[command(after_help = "Example:\n  strandline orphans list")]
    List,
    /// Move a quarantined directory back to its original path.
    #[command(after_help = "Example:\n  strandline orphans restore 5f0c8e0d9a4b4e0f8a7d6c5b4a392817")]
    Restore {
        /// UID from `orphans list`.
        uid: String,
    },
    /// Permanently delete a directory before its quarantine ends.
    #[command(after_help = "Example:\n  strandline orphans drop 5f0c8e0d9a4b4e0f8a7d6c5b4a392817")]
    Drop {
        /// UID from `orphans list`.
        uid: String,
    },
    /// List the directories that the circuit breaker holds, and confirm that they are orphans.
    #[command(after_help = "Example:\n  strandline orphans confirm")]
    Confirm(Confirm),
}

impl OrphansCommand {
    pub(super) fn run(&self, globals: &Globals) -> Result<Exit, OpsError> {
        match self.clone() {
            OrphansCommand::List => run_request::<Orphans>(globals, AdminRequest::Orphans {}).map(drop),
            OrphansCommand::Restore { uid } => {
                run_request::<Done>(globals, AdminRequest::RestoreOrphan { uid }).map(drop)
            }
            OrphansCommand::Drop { uid } => run_request::<Done>(globals, AdminRequest::DropOrphan { uid }).map(drop),
            OrphansCommand::Confirm(confirm) => confirm.run(globals.root()?, globals.json).map(drop),
        }?;
        Ok(Exit::Well)
    }
}
