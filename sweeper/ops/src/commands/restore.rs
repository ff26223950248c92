//! `restore`: creates an independent store from a snapshot.

use super::look::look;
use crate::cli::Cli;
use crate::error::{Exit, OpsError};
use crate::print::print;
use crate::reach::Reach;
use crate::restoring::restore;
use clap::Args;
use std::path::{Path, PathBuf};
use strandline::layout::SNAPSHOTS_DIRECTORY;

/// Arguments of `restore`.
#[derive(Clone, Debug, Args)]
pub struct Restore {
    /// Snapshot name, or a path (containing `/`) to a snapshot directory.
    #[arg(value_name = "NAME|DIR")]
    snapshot: String,
    /// Directory for the new store. Must be empty or not exist.
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
}

impl Restore {
    pub(super) fn run(&self, cli: &Cli) -> Result<Exit, OpsError> {
        let from = match self.snapshot.contains('/') {
            true => Path::new(&self.snapshot).to_owned(),
            false => cli.root()?.join(SNAPSHOTS_DIRECTORY).join(&self.snapshot),
        };
        let settings = cli.settings()?;
        let mut restored = restore(&from, &self.to)?;
        // Verify the copy rather than the source, and do so before recovery can change it.
        restored.damage = look(cli, &self.to, &[], None)?.damage;
        // Opening proves that the store works, and rewrites a damaged manifest copy.
        let reach = Reach::open_files(&self.to, &settings)?;
        reach.note_restored(&from)?;
        reach.close()?;
        print(cli, &restored)?;
        Ok(if restored.damage.is_empty() && restored.manifest.is_empty() { Exit::Well } else { Exit::Found })
    }
}
