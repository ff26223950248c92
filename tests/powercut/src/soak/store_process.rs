//! The parent's handle to the store's process.

use super::ledger::Oracle;
use super::protocol::{Command, Job, Message};
use crate::child::{StderrFile, job_command};
use crate::error::{RunError, system};
use crate::server::lock;
use rustix::process::Signal;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdin, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Instant;
use strandline_testkit::process::ChildGuard;
use strandline_tests::tiers::promise::{Broken, Promise};

/// A child process and the thread that reads its messages. The process is killed on drop.
#[derive(Debug)]
pub(crate) struct StoreProcess {
    child: ChildGuard,
    stdin: ChildStdin,
    listener: Option<JoinHandle<()>>,
    stderr: StderrFile,
    /// When it was started.
    pub since: Instant,
}

impl StoreProcess {
    /// Starts a process, and applies its messages to `oracle`.
    pub(crate) fn start(job: &Job, temp_dir: &Path, oracle: &Arc<Mutex<Oracle>>) -> Result<StoreProcess, RunError> {
        let (mut command, stderr) = job_command(job, &["soak"], temp_dir)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        // Per-thread malloc arenas and retained free memory would obscure the store's own memory use.
        command.env("MALLOC_ARENA_MAX", "2").env_remove("MALLOC_TRIM_THRESHOLD_").env_remove("MALLOC_MMAP_THRESHOLD_");
        let mut child = ChildGuard::spawn(&mut command).map_err(system("starting a process"))?;
        let (Some(stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(RunError::Workload("a process without pipes".to_owned()));
        };
        let since = Instant::now();
        lock(oracle).last_message = since;
        let oracle = oracle.clone();
        let listener = std::thread::spawn(move || {
            for line in BufReader::with_capacity(256 << 10, stdout).lines().map_while(Result::ok) {
                let message = serde_json::from_str::<Message>(&line);
                let mut oracle = lock(&oracle);
                match message {
                    Ok(message) => oracle.apply(message, Instant::now()),
                    Err(error) => oracle.broken.push(Broken::new(Promise::Survives, format!("{error}: {line:.200}"))),
                }
            }
        });
        Ok(StoreProcess { child, stdin, listener: Some(listener), stderr, since })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a command. A process that has exited is detected elsewhere.
    pub(crate) fn send(&mut self, command: Command) {
        if let Ok(line) = serde_json::to_string(&command) {
            let _ = writeln!(self.stdin, "{line}").and_then(|()| self.stdin.flush());
        }
    }

    /// Sends a signal, to stop or resume the process.
    pub(crate) fn signal(&self, signal: Signal) {
        let _ = self.child.signal(signal);
    }

    /// The exit status and standard error, if the process has exited.
    pub(crate) fn ended(&mut self) -> Option<String> {
        let status = self.child.try_wait().ok().flatten()?;
        Some(self.stderr.describe_exit(status))
    }
}

impl Drop for StoreProcess {
    fn drop(&mut self) {
        let _ = self.child.kill_and_wait();
        // Drain the messages that are still in the pipe.
        if let Some(listener) = self.listener.take() {
            let _ = listener.join();
        }
    }
}
