//! `clock`: confirms the wall clock after a jump.

use super::run_request;
use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::request::AdminRequest;
use crate::wire::Done;
use clap::Subcommand;

/// Subcommands of `clock`.
#[derive(Clone, Copy, Debug, Subcommand)]
pub(crate) enum Clock {
    /// Confirm that the system time is correct and resume age-based expiry.
    #[command(after_help = "Example:\n  date && strandline clock confirm")]
    Confirm,
}

impl Clock {
    pub(super) fn run(self, globals: &Globals) -> Result<Exit, OpsError> {
        let Clock::Confirm = self;
        run_request::<Done>(globals, AdminRequest::ConfirmClock {}).map(|_| Exit::Well)
    }
}
