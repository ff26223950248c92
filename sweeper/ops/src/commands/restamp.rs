//! `restamp`: corrects a future seal time, which would delay expiry.

use super::run_request;
use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::request::AdminRequest;
use crate::wire::Done;
use clap::Args;

/// Arguments of `restamp`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Restamp {
    /// Segment name from `ls TOPIC`.
    segment: String,
}

impl Restamp {
    pub(super) fn run(&self, globals: &Globals) -> Result<Exit, OpsError> {
        run_request::<Done>(globals, AdminRequest::Restamp { segment: self.segment.clone() }).map(|_| Exit::Well)
    }
}
