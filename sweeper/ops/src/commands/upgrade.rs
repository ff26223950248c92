//! `upgrade`: migrates a stopped store to the current format, by opening it for writing.

use super::run_request;
use crate::ask::AdminRequest;
use crate::cli::Cli;
use crate::error::{Exit, OpsError};
use crate::wire::Done;
use clap::Args;

/// Arguments of `upgrade`.
#[derive(Clone, Copy, Debug, Args)]
pub struct Upgrade {
    /// The same as without this flag.
    #[arg(long = "finalize")]
    _finalize: bool,
}

impl Upgrade {
    pub(super) fn run(self, cli: &Cli) -> Result<Exit, OpsError> {
        run_request::<Done>(cli, AdminRequest::Finalize {}).map(|_| Exit::Well)
    }
}
