//! `completions`: generates shell completion scripts.

use crate::error::{Exit, OpsError};
use crate::print::print_text;
use clap::Args;
use clap_complete::Shell;

/// Arguments of `completions`.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Completions {
    /// Shell to generate completions for.
    shell: Shell,
}

impl Completions {
    pub(super) fn run(self) -> Result<Exit, OpsError> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut super::syntax(), "strandline", &mut script);
        print_text(&String::from_utf8_lossy(&script))?;
        Ok(Exit::Well)
    }
}
