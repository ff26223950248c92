//! Runs the node's background work. A [`Worker`] is one step, and [`Background`] repeats it on a thread.

use super::clock;
use crate::sync::lock;
use crate::thread::Thread;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

const PAUSE_AFTER_PANIC: Duration = Duration::from_secs(1);

pub(super) trait Worker: Send + 'static {
    /// The name of its thread.
    const NAME: &'static str;
    const FIRST_PAUSE: Duration = Duration::ZERO;
    /// False if a step that was interrupted leaves state that only a restart can recover.
    const SURVIVES_PANICS: bool = true;

    /// Does the work that is due. Returns the pause before the next step, or `None` to wait for a wakeup.
    fn step(&mut self, now: Instant) -> Option<Duration>;

    /// Runs once, after the last step.
    fn finish(&mut self) {}
}

#[derive(Debug, Default)]
struct Flags {
    is_woken: bool,
    is_waiting: bool,
    is_stopped: bool,
}

#[derive(Debug, Default)]
pub(super) struct Alarm {
    flags: Mutex<Flags>,
    changed: Condvar,
}

impl Alarm {
    /// Makes a step begin after this call, without its pause.
    pub(crate) fn wake(&self) {
        let mut flags = lock(&self.flags);
        flags.is_woken = true;
        if std::mem::take(&mut flags.is_waiting) {
            drop(flags);
            self.changed.notify_one();
        }
    }

    /// Returns false once the worker has to stop.
    fn wait(&self, pause: Option<Duration>) -> bool {
        let is_idle = |flags: &mut Flags| !flags.is_woken && !flags.is_stopped;
        let mut flags = lock(&self.flags);
        flags.is_waiting = true;
        flags = match pause {
            Some(Duration::ZERO) => flags,
            Some(pause) => {
                self.changed.wait_timeout_while(flags, pause, is_idle).unwrap_or_else(PoisonError::into_inner).0
            }
            None => self.changed.wait_while(flags, is_idle).unwrap_or_else(PoisonError::into_inner),
        };
        flags.is_waiting = false;
        flags.is_woken = false;
        !flags.is_stopped
    }
}

/// The supervisor of one worker. Dropping it stops the worker.
#[derive(Debug, Default)]
pub(super) struct Background {
    alarm: Arc<Alarm>,
    thread: Mutex<Option<Thread>>,
}

impl Background {
    pub(crate) fn spawn(worker: impl Worker) -> io::Result<Background> {
        let background = Background::default();
        background.start(|| worker)?;
        Ok(background)
    }

    /// Starts the worker, unless it runs already or was stopped.
    pub(crate) fn start<W: Worker>(&self, create: impl FnOnce() -> W) -> io::Result<()> {
        let mut thread = lock(&self.thread);
        if thread.is_none() && !self.is_stopped() {
            let alarm = self.alarm.clone();
            let worker = create();
            *thread = Some(Thread::start(W::NAME, move || supervise(worker, &alarm))?);
        }
        Ok(())
    }

    /// As [`Alarm::wake`].
    pub(crate) fn wake(&self) {
        self.alarm.wake();
    }

    /// A handle that wakes the worker, but does not keep it running.
    pub(crate) fn alarm(&self) -> Arc<Alarm> {
        self.alarm.clone()
    }

    pub(crate) fn is_stopped(&self) -> bool {
        lock(&self.alarm.flags).is_stopped
    }

    /// Waits until the worker has finished, unless the worker itself calls this.
    pub(crate) fn stop(&self) {
        let mut slot = lock(&self.thread);
        let thread = slot.take();
        // A fork may have copied the flags while they were locked.
        if !thread.as_ref().is_some_and(Thread::is_of_parent_process) {
            lock(&self.alarm.flags).is_stopped = true;
            self.alarm.changed.notify_one();
        }
        drop(slot);
        drop(thread);
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.stop();
    }
}

fn supervise<W: Worker>(mut worker: W, alarm: &Alarm) {
    let mut pause = Some(W::FIRST_PAUSE);
    while alarm.wait(pause) {
        pause = match catch_unwind(AssertUnwindSafe(|| worker.step(clock::now()))) {
            Ok(pause) => pause,
            Err(_) if W::SURVIVES_PANICS => {
                tracing::error!(worker = W::NAME, "a step panicked; the worker continues");
                Some(PAUSE_AFTER_PANIC)
            }
            Err(_) => {
                lock(&alarm.flags).is_stopped = true;
                return tracing::error!(worker = W::NAME, "a step panicked; restart the node");
            }
        };
    }
    worker.finish();
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Sender, channel};

    /// Panics in every step, after it has reported it.
    struct Faulty<const SURVIVES: bool>(Sender<&'static str>);

    impl<const SURVIVES: bool> Worker for Faulty<SURVIVES> {
        const NAME: &'static str = "faulty";
        const SURVIVES_PANICS: bool = SURVIVES;

        fn step(&mut self, _now: Instant) -> Option<Duration> {
            self.0.send("step").expect("the test listens");
            panic!("injected");
        }

        fn finish(&mut self) {
            self.0.send("finish").expect("the test listens");
        }
    }

    #[test]
    fn a_worker_continues_after_a_panic_and_finishes_when_it_is_stopped() {
        let (sender, events) = channel();
        let background = Background::spawn(Faulty::<true>(sender)).expect("a thread");
        assert_eq!(events.recv(), Ok("step"));
        background.wake();
        assert_eq!(events.recv(), Ok("step"));
        background.stop();
        assert_eq!(events.try_iter().last(), Some("finish"));
        background.start(|| -> Faulty<true> { panic!("it stays stopped") }).expect("no error");
    }

    #[test]
    fn a_worker_that_cannot_recover_does_nothing_after_a_panic() {
        let (sender, events) = channel();
        let background = Background::spawn(Faulty::<false>(sender)).expect("a thread");
        assert_eq!(Vec::from_iter(events.iter().take(2)), ["step"]);
        assert!(background.is_stopped(), "its callers would wait for it");
    }
}
