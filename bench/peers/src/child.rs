//! The process of an engine, seen from the process that compares. Whatever becomes of this one, that one ends.

use crate::engine::Kind;
use crate::part::{Part, Said, Volume};
use anyhow::{Context as _, Result, bail, ensure};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};
use strandline_measure::{Producers, Stats};

/// How long an engine may take to close.
const CLOSE_WAIT: Duration = Duration::from_secs(20);

/// It, and the lines to and from it.
#[derive(Debug)]
pub struct Contestant {
    kind: Kind,
    child: Child,
    asked: Option<ChildStdin>,
    said: BufReader<ChildStdout>,
}

/// Adds the arguments and environment with which this executable runs `part`.
pub fn command(mut command: Command, part: &Part) -> Result<Command> {
    command.arg("part").arg(serde_json::to_string(part)?).envs(part.kind.environment(&part.directory));
    Ok(command)
}

impl Contestant {
    /// Starts it, and waits until its engine is open.
    pub fn start(part: &Part) -> Result<Contestant> {
        let program = std::env::current_exe().context("cannot locate this executable")?;
        let made = command(Command::new(program), part)?.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = made.with_context(|| format!("cannot start {}", part.kind.name()))?;
        let (asked, said) = (child.stdin.take(), child.stdout.take());
        let said = BufReader::new(said.expect("stdout is piped"));
        let mut contestant = Contestant { kind: part.kind, child, asked, said };
        match contestant.hear()? {
            Said::Ready => Ok(contestant),
            other => bail!("unexpected response from {}: {other:?}", part.kind.name()),
        }
    }

    /// Has it do a window.
    pub fn window(&mut self, producers: Producers) -> Result<Stats> {
        let line = serde_json::to_string(&producers)?;
        let asked = self.asked.as_mut().expect("stdin is open until close");
        writeln!(asked, "{line}").with_context(|| format!("cannot send a request to {}", self.kind.name()))?;
        match self.hear()? {
            Said::Measured(figures) => Ok(figures),
            other => bail!("unexpected response from {}: {other:?}", self.kind.name()),
        }
    }

    /// Has it close its engine, and waits for that.
    pub fn close(mut self) -> Result<Volume> {
        self.asked = None;
        let Said::Closed(volume) = self.hear()? else { bail!("{} did not close", self.kind.name()) };
        let ended = self.child.wait().with_context(|| format!("cannot wait for {}", self.kind.name()))?;
        ensure!(ended.success(), "{} failed: {ended}", self.kind.name());
        Ok(volume)
    }

    fn hear(&mut self) -> Result<Said> {
        let mut line = String::new();
        let read = self.said.read_line(&mut line).with_context(|| format!("cannot read from {}", self.kind.name()))?;
        ensure!(read > 0, "{} exited without a response", self.kind.name());
        match serde_json::from_str(&line) {
            Ok(Said::Failed(reason)) => bail!(reason),
            said => said.with_context(|| format!("invalid response from {}: {line:?}", self.kind.name())),
        }
    }
}

impl Drop for Contestant {
    fn drop(&mut self) {
        self.asked = None;
        let end = Instant::now() + CLOSE_WAIT;
        while Instant::now() < end {
            if !matches!(self.child.try_wait(), Ok(None)) {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        // It is ours, and it had its time. That it is gone already is no failure.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
