//! `upgrade`: migrates a stopped store to the current format, by opening it for writing.

use super::run_request;
use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::request::AdminRequest;
use crate::wire::Done;
use clap::Args;

/// Arguments of `upgrade`.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Upgrade {
    /// The same as without this flag.
    #[arg(long = "finalize")]
    _finalize: bool,
}

impl Upgrade {
    pub(super) fn run(self, globals: &Globals) -> Result<Exit, OpsError> {
        run_request::<Done>(globals, AdminRequest::Finalize {}).map(|_| Exit::Well)
    }
}
