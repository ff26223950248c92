//! The command `strandline`.
#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().collect();
    strandline_ops::commands::main(&arguments).into()
}
