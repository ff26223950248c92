//! Child processes that exchange lines with their parent.

use anyhow::{Context as _, Result, ensure};
use serde::{Serialize, de::DeserializeOwned};
use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdout, Command, Stdio};

/// Dropping it kills the process with SIGKILL.
#[derive(Debug)]
pub struct Child {
    name: String,
    process: std::process::Child,
    output: BufReader<ChildStdout>,
}

impl Child {
    /// Errors refer to it by `name`.
    pub fn spawn(name: &str, command: &mut Command) -> Result<Child> {
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut process = spawned.with_context(|| format!("cannot start {name} ({:?})", command.get_program()))?;
        Ok(Child { name: name.to_owned(), output: BufReader::new(process.stdout.take().expect("a pipe")), process })
    }

    /// The underlying process, which gives access to its stdin.
    pub fn process(&mut self) -> &mut std::process::Child {
        &mut self.process
    }

    /// Waits for its next line.
    pub fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(self.output.read_line(&mut line)? > 0, "{} exited without a response", self.name);
        Ok(line)
    }

    /// Waits for the next message that the child passes to [`send`].
    pub fn receive<T: DeserializeOwned>(&mut self) -> Result<T> {
        serde_json::from_str(&self.line()?).with_context(|| format!("invalid response from {}", self.name))
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

/// Writes a line of JSON to the other process.
pub fn send(mut pipe: impl Write, message: &impl Serialize) -> Result<()> {
    writeln!(pipe, "{}", serde_json::to_string(message)?).context("the other process has exited")
}
