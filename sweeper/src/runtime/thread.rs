//! Thread: one of ours, which has ended when this is dropped.

use std::io;
use std::thread::{Builder, JoinHandle};

/// A thread that was told to stop by whoever drops this.
#[derive(Debug)]
pub struct Thread {
    handle: Option<JoinHandle<()>>,
    process: u32,
}

impl Thread {
    /// Starts it.
    ///
    /// # Errors
    /// The host has no room for it.
    pub fn start(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<Thread> {
        let handle = Some(Builder::new().name(name.to_owned()).spawn(run)?);
        Ok(Thread { handle, process: std::process::id() })
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        let Some(handle) = self.handle.take() else { return };
        if std::process::id() == self.process {
            // It has said by itself why it panicked.
            let _ = handle.join();
        } else {
            // A forked child has none of its parent's threads: whoever joins one there waits for ever.
            std::mem::forget(handle);
        }
    }
}
