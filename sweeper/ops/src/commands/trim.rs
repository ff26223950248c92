//! `trim`: deletes the oldest records of a log.

use super::{prompt, run_request};
use crate::ask::AdminRequest;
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
    /// Partition number. Required if the topic has several.
    #[arg(long, visible_alias = "partition")]
    range: Option<u32>,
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
        let range = range.map_or_else(|| check_single_partition(cli, &topic).map(|()| 0), Ok)?;
        if !yes && stdin().is_terminal() && is_compact_only(cli, &topic)? {
            prompt::confirm("This topic is compacted, so its oldest records may hold the latest value of their keys.")?;
        }
        run_request::<Done>(cli, AdminRequest::Trim { topic, range, before }).map(|_| Exit::Well)
    }
}

/// Fails if the topic has several partitions, because an offset is meaningful in only one.
fn check_single_partition(cli: &Cli, name: &str) -> Result<(), OpsError> {
    let topic = desk::topic(name)?;
    let partitions = View::open(cli.root()?)?.read()?.logs.iter().filter(|log| log.id.topic == topic).count();
    let partitions = super::scope::layout(cli).map_or(partitions, |found| found.paths_of(&topic).len());
    if partitions > 1 {
        let message = format!("topic {name} has {partitions} partitions: choose one with --partition");
        return Err(OpsError::new(Exit::Usage, "bad_range", message));
    }
    Ok(())
}

fn is_compact_only(cli: &Cli, topic: &str) -> Result<bool, OpsError> {
    let policies = View::open(cli.root()?)?.read()?.state.policies;
    Ok(policies.cleanup(&desk::topic(topic)?) == Cleanup::Compact)
}
