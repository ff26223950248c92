//! Waits for a completion, an expired sleep, the doorbell or a deadline.

use super::shared::PosixState;
use crate::disk::Wait;
use crate::host_clock::boot_ns;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::time::Duration;

impl PosixState {
    /// Blocks according to `wait`, unless an event is already pending. Signals do not end the wait.
    pub(super) fn wait(&self, wait: Wait) -> Result<(), Errno> {
        let ends_ns = match wait {
            Wait::No => return Ok(()),
            Wait::Event => None,
            Wait::Until(ends_ns) => Some(ends_ns),
        };
        loop {
            let now_ns = boot_ns();
            let left_ns = ends_ns.map(|ends_ns| ends_ns.saturating_sub(now_ns));
            if left_ns == Some(0) || self.sleeps.borrow().is_due(now_ns) || !self.completions.begin_wait() {
                return Ok(());
            }
            let polled = self.poll(left_ns);
            let has_completion = self.completions.end_wait();
            if polled? || has_completion {
                return Ok(());
            }
        }
    }

    /// Polls once and returns whether the doorbell rang. The caller checks for other events.
    fn poll(&self, left_ns: Option<u64>) -> Result<bool, Errno> {
        let mut sleeps = self.sleeps.borrow_mut();
        let armed = sleeps.arm()?;
        let doorbell = self.base.doorbell.event();
        // The eventfds are reset by reading. The timer is reset by rearming, so poll it only while a sleep is pending.
        let timer = (!sleeps.is_empty()).then(|| sleeps.timer());
        let mut watched = [Some(self.completions.event()), doorbell, timer].map(|descriptor| match descriptor {
            Some(descriptor) => PollFd::from_borrowed_fd(descriptor, PollFlags::IN),
            None => PollFd::from_borrowed_fd(self.completions.event(), PollFlags::empty()),
        });
        let limit =
            left_ns.map(|ns| Timespec { tv_sec: (ns / 1_000_000_000) as i64, tv_nsec: (ns % 1_000_000_000) as i64 });
        self.base.counters.add_enters(1 + u64::from(armed));
        let [is_signalled, has_rung] = match poll(&mut watched, limit.as_ref()) {
            Ok(_) => [0, 1].map(|index| watched[index].revents().contains(PollFlags::IN)),
            Err(Errno::INTR) => return Ok(false),
            // `poll` refuses more descriptors than RLIMIT_NOFILE, even if they are open. The reads below do not block.
            Err(Errno::INVAL) => {
                std::thread::sleep(Duration::from_millis(1));
                [true; 2]
            }
            Err(errno) => return Err(errno),
        };
        if is_signalled {
            self.base.counters.add_enters(1);
            let _ = rustix::io::read(self.completions.event(), &mut [0; 8]);
        }
        let Some(bell) = doorbell.filter(|_| has_rung) else { return Ok(false) };
        self.base.counters.add_enters(1);
        Ok(rustix::io::read(bell, &mut [0; 8]).is_ok())
    }
}
