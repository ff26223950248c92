//! A thread that works at intervals.

use crate::thread::Thread;
use std::sync::mpsc;
use std::time::Duration;

/// Stops the thread when it is dropped, and waits for it.
#[derive(Debug)]
pub(super) struct Ticker {
    // Dropped in this order.
    _stop: mpsc::Sender<()>,
    _thread: Thread,
}

impl Ticker {
    /// `work` gets the numbers of the ticks, which end when it has to stop.
    pub fn start(
        name: &str,
        interval: Duration,
        work: impl FnOnce(&mut dyn Iterator<Item = u64>) + Send + 'static,
    ) -> std::io::Result<Ticker> {
        let (stop, stopped) = mpsc::channel();
        let thread = Thread::start(name, move || {
            work(&mut (1..).take_while(|_| stopped.recv_timeout(interval) == Err(mpsc::RecvTimeoutError::Timeout)));
        })?;
        Ok(Ticker { _stop: stop, _thread: thread })
    }
}
