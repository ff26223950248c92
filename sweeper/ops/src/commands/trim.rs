//! `trim`: deletes the oldest records of a log.

use super::{ask, prompt};
use crate::ask::Ask;
use crate::cli::Cli;
use crate::desk;
use crate::error::{Exit, OpsError};
use crate::wire::Done;
use clap::Args;
use std::io::{IsTerminal, stdin};
use strandline::Cleanup;
use strandline::view::View;

/// Arguments of `trim`.
#[derive(Clone, Debug, Args)]
pub struct Trim {
    /// Topic name.
    topic: String,
    /// Range (partition) number.
    #[arg(long, visible_alias = "partition", default_value_t = 0)]
    range: u32,
    /// First offset to keep.
    #[arg(long, value_name = "OFFSET", value_parser = crate::text::any_count::<u64>)]
    before: u64,
    /// Do not ask before trimming a compacted topic on a terminal.
    #[arg(long)]
    yes: bool,
}

impl Trim {
    pub(super) fn run(&self, cli: &Cli) -> Result<Exit, OpsError> {
        let Trim { topic, range, before, yes } = self.clone();
        if !yes && stdin().is_terminal() && is_compact_only(cli, &topic)? {
            prompt::confirm("This topic is compacted, so its oldest records may hold the latest value of their keys.")?;
        }
        ask::<Done>(cli, Ask::Trim { topic, range, before }).map(|_| Exit::Well)
    }
}

fn is_compact_only(cli: &Cli, topic: &str) -> Result<bool, OpsError> {
    let policies = View::open(cli.root()?)?.read()?.state.policies;
    Ok(policies.cleanup(&desk::topic(topic)?) == Cleanup::Compact)
}
