//! Starts the `strandline` program.

use std::process::Command;

/// What the program prints before a command's own output.
pub(crate) const PREAMBLE: &str = "";

pub(crate) fn command() -> Command {
    Command::new(env!("CARGO_BIN_EXE_strandline"))
}
