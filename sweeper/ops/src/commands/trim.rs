//! `trim`: deletes the oldest records of a log.

use super::ask;
use crate::ask::Ask;
use crate::cli::Cli;
use crate::error::{Exit, OpsError};
use crate::wire::Done;
use clap::Args;

/// Arguments of `trim`.
#[derive(Clone, Debug, Args)]
pub struct Trim {
    /// Topic name.
    topic: String,
    /// Range (partition) number.
    #[arg(long, default_value_t = 0)]
    range: u32,
    /// First offset to keep.
    #[arg(long, value_name = "OFFSET")]
    before: u64,
}

impl Trim {
    pub(super) fn run(&self, cli: &Cli) -> Result<Exit, OpsError> {
        let Trim { topic, range, before } = self.clone();
        ask::<Done>(cli, Ask::Trim { topic, range, before }).map(|_| Exit::Well)
    }
}
