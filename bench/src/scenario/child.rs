//! A child: this program once more, in a process of its own, which says on one line how it went and is then killed, or ends by itself.

use anyhow::{Context as _, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ffi::OsString;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};

/// A child that has said how it went.
pub struct Child<T> {
    guard: Guard,
    /// What it said.
    pub said: T,
}

impl<T: DeserializeOwned> Child<T> {
    /// Starts this program with a part of it, and waits until it says how that went.
    pub fn start(part: &str, arguments: &[OsString]) -> Result<Child<T>> {
        let program = std::env::current_exe().context("cannot locate this executable")?;
        let mut command = Command::new(program);
        command.arg(part).args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut guard = Guard(command.spawn().with_context(|| format!("cannot start {part}"))?);
        let mut line = String::new();
        if let Some(out) = guard.0.stdout.take() {
            BufReader::new(out).read_line(&mut line).with_context(|| format!("cannot read from {part}"))?;
        }
        let said =
            serde_json::from_str(&line).with_context(|| format!("child process {part} did not report a result"))?;
        Ok(Child { guard, said })
    }

    /// SIGKILL, by its pid.
    pub fn kill(&mut self) -> Result<()> {
        let process = &mut self.guard.0;
        process.kill().and_then(|()| process.wait()).context("cannot kill the child")?;
        Ok(())
    }
}

/// Killed when dropped.
struct Guard(std::process::Child);

impl Drop for Guard {
    fn drop(&mut self) {
        // It has usually ended and been waited for by now.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Tells the parent how it went.
pub fn tell<T: Serialize>(said: &T) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{}", serde_json::to_string(said)?).context("cannot write to the parent process")?;
    out.flush().context("cannot write to the parent process")
}

/// The same, and then waits with everything open until the parent kills it, or is gone.
pub fn tell_and_wait<T: Serialize>(said: &T) -> Result<()> {
    tell(said)?;
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    // Never closed in order, not even then.
    std::process::exit(0);
}
