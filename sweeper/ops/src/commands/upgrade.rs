//! `upgrade`: finalizes an upgrade. This is irreversible, so `--finalize` is required.

use super::run_request;
use crate::ask::AdminRequest;
use crate::cli::Cli;
use crate::error::{Exit, OpsError};
use crate::wire::Done;
use clap::Args;

/// Arguments of `upgrade`.
#[derive(Clone, Copy, Debug, Args)]
pub struct Upgrade {
    /// Enable format 7 and all other features of this release. Older releases can no longer open the store.
    #[arg(long, required = true)]
    finalize: bool,
}

impl Upgrade {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, OpsError> {
        run_request::<Done>(cli, AdminRequest::Finalize {}).map(|_| Exit::Well)
    }
}
