//! Shuts down the io_uring backend without freeing memory that the kernel still uses.

use super::operation::CANCEL;
use super::shared::UringState;
use crate::disk::{Operation, Wait};
use crate::host::DRAIN_MAX_NS;
use crate::host_clock::boot_ns;
use crate::slot::Token;
use io_uring::opcode;
use rustix::io::Errno;

impl Drop for UringState {
    /// Drains, unregisters, closes files and unlocks last. Sleeps and unsubmitted operations get `ECANCELED`.
    fn drop(&mut self) {
        // A forked child has neither the ring nor the arena, and in-flight operations belong to the parent.
        if self.base.is_forked() {
            return self.leak();
        }
        self.is_draining = true;
        if let Some(admission) = &mut self.admission {
            self.base.queue.get_mut().extend(admission.get_mut().take_waiting());
        }
        self.base.cancel_queued();
        if let Err(errno) = self.drain() {
            self.base.log_failed_drain(errno);
            return self.leak();
        }
        self.ring.borrow().unregister();
    }
}

impl UringState {
    fn drain(&self) -> Result<(), Errno> {
        let deadline = boot_ns() + DRAIN_MAX_NS;
        if self.base.slots.flying() > 0 && self.base.failed.get().is_none() {
            self.cancel_sleeps()?;
        }
        while self.base.slots.flying() > 0 {
            if let Some(errno) = self.base.failed.get() {
                return Err(errno);
            }
            if boot_ns() >= deadline {
                return Err(Errno::TIMEDOUT);
            }
            // A full turn would also submit operations that woken futures have started meanwhile.
            let cycled = self.ring.borrow_mut().cycle(Wait::Until(deadline));
            self.complete_pending();
            cycled?;
        }
        Ok(())
    }

    /// A cancel is a hint: the sleep's own completion is what counts.
    fn cancel_sleeps(&self) -> Result<(), Errno> {
        let asleep = |token: &Token| {
            self.base.slots.with(*token, |operation| matches!(operation, Operation::Sleep { .. })).unwrap_or(false)
        };
        for token in self.base.slots.tokens().into_iter().filter(asleep) {
            let cancel = opcode::AsyncCancel::new(token.to_bits()).build().user_data(CANCEL);
            // SAFETY: a cancel points to no memory: it carries the token's number (invariant 2).
            unsafe { self.ring.borrow_mut().push(&cancel)? };
        }
        Ok(())
    }

    /// Leaks a reference to each resource, so that it stays valid for the kernel.
    fn leak(&self) {
        std::mem::forget(self.ring.clone());
        std::mem::forget(self.sleeps.clone());
        std::mem::forget(self.descriptors.clone());
        self.base.leak();
    }
}
