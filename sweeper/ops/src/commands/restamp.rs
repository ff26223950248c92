//! `restamp`: corrects a future seal time, which would delay expiry.

use super::run_request;
use crate::ask::AdminRequest;
use crate::cli::Cli;
use crate::error::{Exit, OpsError};
use crate::wire::Done;
use clap::Args;

/// Arguments of `restamp`.
#[derive(Clone, Debug, Args)]
pub struct Restamp {
    /// Segment name from `ls TOPIC`.
    segment: String,
}

impl Restamp {
    pub(super) fn run(&self, cli: &Cli) -> Result<Exit, OpsError> {
        run_request::<Done>(cli, AdminRequest::Restamp { segment: self.segment.clone() }).map(|_| Exit::Well)
    }
}
