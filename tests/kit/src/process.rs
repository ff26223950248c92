//! Child processes that are cleaned up however a test ends.

use rustix::process::{Pid, Signal, kill_process};
use std::io;
use std::ops::{Deref, DerefMut};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

/// A child process that is killed and reaped on drop.
#[derive(Debug)]
pub struct ChildGuard(Child);

impl ChildGuard {
    /// Starts `command`.
    pub fn spawn(command: &mut Command) -> io::Result<ChildGuard> {
        command.spawn().map(ChildGuard)
    }

    /// Sends a signal. The child must not have been reaped, since its ID could be reused.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        kill_process(Pid::from_child(&self.0), signal).map_err(io::Error::from)
    }

    /// Polls until the child exits. Returns `None`, and leaves it running, once `cancelled` is true.
    pub fn poll_exit(&mut self, interval: Duration, cancelled: impl Fn() -> bool) -> io::Result<Option<ExitStatus>> {
        loop {
            let status = self.0.try_wait()?;
            if status.is_some() || cancelled() {
                return Ok(status);
            }
            std::thread::sleep(interval);
        }
    }

    /// Kills the child if it is still running, and reaps it.
    pub fn kill_and_wait(&mut self) -> io::Result<ExitStatus> {
        self.0.kill()?;
        self.0.wait()
    }
}

impl Deref for ChildGuard {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for ChildGuard {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.kill_and_wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::test_kill_process;

    #[test]
    fn a_child_survives_a_cancelled_wait_but_not_its_guard() {
        let mut child = ChildGuard::spawn(Command::new("sleep").arg("600")).expect("spawned");
        let pid = Pid::from_child(&child);
        assert_eq!(child.poll_exit(Duration::ZERO, || true).expect("polled"), None);
        assert!(test_kill_process(pid).is_ok());
        drop(child);
        assert!(test_kill_process(pid).is_err());
    }
}
