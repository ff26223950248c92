//! The command `strandline`.
#![forbid(unsafe_code)]

use std::process::ExitCode;
use strandline_ops::commands;
use strandline_ops::error::{Exit, OpsError};

fn main() -> ExitCode {
    let matches = match commands::syntax().try_get_matches() {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() && std::env::args_os().any(|arg| arg == "--json") => {
            return OpsError::new(Exit::Usage, "bad_usage", error.to_string().trim_end()).tell(true);
        }
        Err(error) => error.exit(),
    };
    commands::catch_signals(&matches);
    match commands::run_matches(&matches) {
        Ok(exit) => exit.into(),
        Err(error) => error.tell(matches.get_flag("json")),
    }
}
