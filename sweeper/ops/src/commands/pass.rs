//! `sweep` and `compact`: manual passes. Both delete data, so they require `--dry-run` or `--once`.

use super::run_request;
use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::request::AdminRequest;
use crate::wire::{Compacted, SweepReport};
use clap::Args;

/// Arguments of `sweep`. An offline pass cannot see the embedding application's pins or consult its control plane.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Sweep {
    #[command(flatten)]
    mode: PassMode,
}

/// Arguments of `compact`.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Compact {
    #[command(flatten)]
    mode: PassMode,
}

#[derive(Clone, Copy, Debug, Args)]
#[group(required = true, multiple = false)]
struct PassMode {
    /// Report what the pass would do without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Run one pass.
    #[arg(long)]
    once: bool,
}

impl Sweep {
    pub(super) fn run(self, globals: &Globals) -> Result<Exit, OpsError> {
        let SweepReport { swept, .. } = run_request(globals, AdminRequest::Sweep { dry_run: !self.mode.once })?;
        Ok(if swept.failures.is_empty() { Exit::Well } else { Exit::Found })
    }
}

impl Compact {
    pub(super) fn run(self, globals: &Globals) -> Result<Exit, OpsError> {
        let compacted: Compacted = run_request(globals, AdminRequest::Compact { dry_run: !self.mode.once })?;
        Ok(if compacted.logs.iter().any(|log| log.failed) { Exit::Found } else { Exit::Well })
    }
}
