//! A thread that is joined on drop.

use std::io;
use std::thread::JoinHandle;
use strandline::outlined;

/// The owner must signal the thread to stop before dropping this.
#[derive(Debug)]
pub(crate) struct Thread {
    handle: Option<JoinHandle<()>>,
    process: u32,
}

impl Thread {
    /// Spawns the thread.
    ///
    /// # Errors
    /// The OS could not create it.
    pub(crate) fn start(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<Thread> {
        let explain = |error: io::Error| io::Error::new(error.kind(), format!("cannot start a thread: {error}"));
        let handle = Some(outlined::spawn(name, Box::new(run)).map_err(explain)?);
        Ok(Thread { handle, process: std::process::id() })
    }

    pub(crate) fn is_of_parent_process(&self) -> bool {
        std::process::id() != self.process
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        let Some(handle) = self.handle.take() else { return };
        if handle.thread().id() == std::thread::current().id() {
            // A waker that the thread has called has dropped the last handle of its owner.
            return;
        }
        if !self.is_of_parent_process() {
            // The panic hook has already reported any panic.
            let _ = handle.join();
        } else {
            // The thread does not exist in a forked child, so joining would hang.
            std::mem::forget(handle);
        }
    }
}
