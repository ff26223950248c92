//! A thread that works at intervals.

use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

/// Stops the thread when it is dropped, and waits for it.
#[derive(Debug)]
pub(super) struct Ticker {
    stop: mpsc::Sender<()>,
    thread: Option<JoinHandle<()>>,
    process: u32,
}

impl Ticker {
    /// `work` gets the numbers of the ticks, which end when it has to stop.
    pub fn start(
        name: &str,
        interval: Duration,
        work: impl FnOnce(&mut dyn Iterator<Item = u64>) + Send + 'static,
    ) -> std::io::Result<Ticker> {
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            work(&mut (1..).take_while(|_| stopped.recv_timeout(interval) == Err(mpsc::RecvTimeoutError::Timeout)));
        })?;
        Ok(Ticker { stop, thread: Some(thread), process: std::process::id() })
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        match self.thread.take() {
            Some(thread) if self.process == std::process::id() => drop((self.stop.send(()), thread.join())),
            // A forked child has no such thread.
            thread => std::mem::forget(thread),
        }
    }
}
