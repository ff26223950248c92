//! `trim`: deletes the oldest records of a log.

use super::{prompt, run_request};
use crate::cli::Globals;
use crate::error::{Exit, OpsError};
use crate::request::AdminRequest;
use crate::service;
use crate::wire::Done;
use clap::Args;
use std::io::{IsTerminal, stdin};
use strandline::Cleanup;
use strandline::view::View;

/// Arguments of `trim`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Trim {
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
    pub(super) fn run(&self, globals: &Globals) -> Result<Exit, OpsError> {
        let Trim { topic, range, before, yes } = self.clone();
        if !yes && stdin().is_terminal() && is_compact_only(globals, &topic)? {
            prompt::confirm("This topic is compacted, so its oldest records may hold the latest value of their keys.")?;
        }
        run_request::<Done>(globals, AdminRequest::Trim { topic, range, before }).map(|_| Exit::Well)
    }
}

fn is_compact_only(globals: &Globals, topic: &str) -> Result<bool, OpsError> {
    let policies = View::open(globals.root()?)?.read()?.state.policies;
    Ok(policies.cleanup(&service::topic(topic)?) == Cleanup::Compact)
}
