//! Shuts down the POSIX backend without freeing memory that a worker still uses.

use super::shared::PosixState;
use crate::disk::Wait;
use crate::host::DRAIN_MAX_NS;
use crate::host_clock::boot_ns;
use rustix::io::Errno;

impl Drop for PosixState {
    /// Drains, joins the workers, closes files and unlocks last. Sleeps and unsubmitted operations get `ECANCELED`.
    fn drop(&mut self) {
        // A forked child has no workers and no arena, and in-flight operations belong to the parent.
        if self.base.is_forked() {
            return self.leak();
        }
        self.base.cancel_queued();
        let asleep = self.sleeps.borrow_mut().take_all();
        asleep.for_each(|token| self.base.finish(token, Err(Errno::CANCELED)));
        if let Err(errno) = self.drain() {
            self.base.log_failed_drain(errno);
            self.leak();
        }
    }
}

impl PosixState {
    fn drain(&self) -> Result<(), Errno> {
        let deadline = boot_ns() + DRAIN_MAX_NS;
        while self.base.slots.flying() > 0 {
            if boot_ns() >= deadline {
                return Err(Errno::TIMEDOUT);
            }
            // A full turn would also submit operations that woken futures have started meanwhile.
            let waited = self.wait(Wait::Until(deadline));
            self.complete_pending();
            waited?;
        }
        Ok(())
    }

    /// Leaks the workers and a reference to everything that they use.
    fn leak(&mut self) {
        std::mem::forget(self.pools.clone());
        std::mem::forget(self.completions.clone());
        std::mem::forget(self.descriptors.clone());
        self.base.leak();
    }
}
