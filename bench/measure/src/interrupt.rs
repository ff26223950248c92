//! Turns termination signals into a flag, so that a run can clean up before it exits.

use anyhow::{Result, ensure};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Whether a termination signal has arrived. The default value is never set.
#[derive(Clone, Debug, Default)]
pub struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Handles SIGINT and SIGTERM. A second signal exits immediately with code 130.
    pub fn listen() -> std::io::Result<Interrupt> {
        let interrupt = Interrupt::default();
        for signal in [SIGINT, SIGTERM] {
            // Handlers run in this order, so the first signal only sets the flag.
            flag::register_conditional_shutdown(signal, 130, interrupt.0.clone())?;
            flag::register(signal, interrupt.0.clone())?;
        }
        Ok(interrupt)
    }

    /// Handles SIGINT, SIGTERM and SIGHUP and never exits: for runs that must always clean up. Under `nohup`, SIGHUP
    /// stays ignored.
    pub fn listen_without_exit() -> std::io::Result<Interrupt> {
        let interrupt = Interrupt::default();
        for signal in [SIGINT, SIGTERM].into_iter().chain((!is_ignored(SIGHUP)).then_some(SIGHUP)) {
            flag::register(signal, interrupt.0.clone())?;
        }
        Ok(interrupt)
    }

    /// True once a signal has arrived.
    #[inline]
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Fails once a signal has arrived.
    pub fn check(&self) -> Result<()> {
        ensure!(!self.is_set(), "interrupted");
        Ok(())
    }

    /// Sleeps, failing early if a signal arrives.
    pub fn sleep(&self, time: Duration) -> Result<()> {
        let started = Instant::now();
        while let Some(left) = time.checked_sub(started.elapsed()).filter(|_| !self.is_set()) {
            std::thread::sleep(left.min(Duration::from_millis(50)));
        }
        self.check()
    }
}

fn is_ignored(signal: i32) -> bool {
    let mask =
        crate::host::proc_field("/proc/self/status", "SigIgn").and_then(|hex| u64::from_str_radix(&hex, 16).ok());
    mask.is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
}

/// Runs `work` and then sets `flag`, even after a panic. A thread scope would otherwise wait forever for the threads
/// that poll the flag.
pub fn set_after<T>(flag: &AtomicBool, work: impl FnOnce() -> T) -> T {
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
    flag.store(true, Ordering::Release);
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
