//! `sweep` and `compact`: manual passes. Both delete data, so they require `--dry-run` or `--once`.

use super::ask;
use crate::ask::Ask;
use crate::cli::Cli;
use crate::error::{Exit, OpsError};
use crate::wire::{Compacted, Swept};
use clap::Args;

/// Arguments of `sweep`. An offline pass cannot see the embedding application's pins or consult its control plane.
#[derive(Clone, Copy, Debug, Args)]
pub struct Sweep {
    #[command(flatten)]
    how: How,
}

/// Arguments of `compact`.
#[derive(Clone, Copy, Debug, Args)]
pub struct Compact {
    #[command(flatten)]
    how: How,
}

#[derive(Clone, Copy, Debug, Args)]
#[group(required = true, multiple = false)]
struct How {
    /// Report what the pass would do without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Run one pass.
    #[arg(long)]
    once: bool,
}

impl Sweep {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, OpsError> {
        let swept: Swept = ask(cli, Ask::Sweep { dry_run: !self.how.once })?;
        Ok(if swept.failures.is_empty() { Exit::Well } else { Exit::Found })
    }
}

impl Compact {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, OpsError> {
        let compacted: Compacted = ask(cli, Ask::Compact { dry_run: !self.how.once })?;
        Ok(if compacted.logs.iter().any(|log| log.failed) { Exit::Found } else { Exit::Well })
    }
}
