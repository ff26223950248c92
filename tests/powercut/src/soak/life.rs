//! The parent's handle to the store's process.

use super::books::Books;
use super::told::{Asked, Job, Told};
use crate::child::{StderrFile, job_command};
use crate::error::{Trouble, system};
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
pub struct Life {
    child: ChildGuard,
    asks: ChildStdin,
    hearing: Option<JoinHandle<()>>,
    stderr: StderrFile,
    /// When it was started.
    pub since: Instant,
}

impl Life {
    /// Starts a process, and applies its messages to `books`.
    pub fn start(job: &Job, place: &Path, books: &Arc<Mutex<Books>>) -> Result<Life, Trouble> {
        let (mut command, stderr) = job_command(job, &["soak"], place)?;
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        // Per-thread malloc arenas and retained free memory would obscure the store's own memory use.
        command.env("MALLOC_ARENA_MAX", "2").env_remove("MALLOC_TRIM_THRESHOLD_").env_remove("MALLOC_MMAP_THRESHOLD_");
        let mut child = ChildGuard::spawn(&mut command).map_err(system("starting a process"))?;
        let (Some(asks), Some(tells)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(Trouble::Workload("a process without pipes".to_owned()));
        };
        let since = Instant::now();
        lock(books).heard = since;
        let books = books.clone();
        let hearing = std::thread::spawn(move || {
            for line in BufReader::with_capacity(256 << 10, tells).lines().map_while(Result::ok) {
                let told = serde_json::from_str::<Told>(&line);
                let mut books = lock(&books);
                match told {
                    Ok(told) => books.hear(told, Instant::now()),
                    Err(error) => books.broken.push(Broken::new(Promise::Lives, format!("{error}: {line:.200}"))),
                }
            }
        });
        Ok(Life { child, asks, hearing: Some(hearing), stderr, since })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a command. A process that has exited is detected elsewhere.
    pub fn ask(&mut self, asked: Asked) {
        if let Ok(line) = serde_json::to_string(&asked) {
            let _ = writeln!(self.asks, "{line}").and_then(|()| self.asks.flush());
        }
    }

    /// Sends a signal, to stop or resume the process.
    pub fn signal(&self, signal: Signal) {
        let _ = self.child.signal(signal);
    }

    /// The exit status and standard error, if the process has exited.
    pub fn ended(&mut self) -> Option<String> {
        let status = self.child.try_wait().ok().flatten()?;
        Some(self.stderr.describe_exit(status))
    }
}

impl Drop for Life {
    fn drop(&mut self) {
        let _ = self.child.kill_and_wait();
        // Drain the messages that are still in the pipe.
        if let Some(hearing) = self.hearing.take() {
            let _ = hearing.join();
        }
    }
}
