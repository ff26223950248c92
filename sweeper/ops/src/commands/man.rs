//! `man`: generates man pages.

use crate::error::{Exit, OpsError};
use crate::print::print_text;
use clap::Args;

/// Arguments of `man`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Man {
    /// Subcommand to document, such as `policy define`. Defaults to `strandline` itself.
    command: Vec<String>,
}

impl Man {
    pub(super) fn run(&self) -> Result<Exit, OpsError> {
        let mut all = super::syntax();
        all.build();
        let unknown = || {
            let message = format!("unknown command {:?}: see `strandline help`", self.command.join(" "));
            OpsError::new(Exit::Usage, "unknown_command", message)
        };
        let page = self.command.iter().try_fold(&all, |page, word| page.find_subcommand(word));
        let page = page.ok_or_else(unknown)?.clone();
        let mut text = Vec::new();
        let rendered = clap_mangen::Man::new(page).render(&mut text);
        rendered.map_err(|error| OpsError::new(Exit::Failed, "unspeakable", error.to_string()))?;
        print_text(&String::from_utf8_lossy(&text))?;
        Ok(Exit::Well)
    }
}
