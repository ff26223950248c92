//! `orphans confirm`: lets the running sweeper past its circuit breaker.

use crate::client::Client;
use crate::error::{Exit, OpsError};
use crate::print::{print_json, print_text};
use crate::service::UnconfirmedOrphans;
use crate::text::escaped;
use crate::wire::Done;
use clap::Args;
use std::io::{IsTerminal, stdin};
use std::path::Path;

/// Arguments of `orphans confirm`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Confirm {
    /// Do not ask. Required without a terminal.
    #[arg(long, short)]
    yes: bool,
}

impl Confirm {
    pub(super) fn run(&self, root: &Path, as_json: bool) -> Result<Exit, OpsError> {
        crate::store_handle::check_store(root)?;
        let refused = |code, message: &str| OpsError::new(Exit::Refused, code, message);
        let client = Client::find(root).ok_or_else(|| {
            refused("not_running", "only a running sweeper holds orphans: start the broker or `strandline serve`")
        })?;
        let UnconfirmedOrphans { directories, digest } = client.call("GET /orphans/confirm", &())?;
        if directories.is_empty() {
            return Err(refused("nothing_held", "no directories are waiting for confirmation"));
        }
        directories
            .iter()
            .filter(|_| !as_json || stdin().is_terminal())
            .for_each(|name| eprintln!("{}", escaped(name)));
        let question = format!("Quarantine and later delete these {} directories?", directories.len());
        if !(self.yes || (stdin().is_terminal() && super::prompt::agrees(&question))) {
            return Err(refused("cancelled", "nothing was confirmed: answer yes, or pass --yes"));
        }
        let done: Done = client.call("POST /orphans/confirm", &serde_json::json!({ "digest": digest }))?;
        if as_json { print_json(&done) } else { print_text(&done.to_string()) }.map(|()| Exit::Well)
    }
}
