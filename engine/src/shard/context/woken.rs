//! A waker that sets a flag and, from another thread, also rings the doorbell.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;
use strandline_disk::Doorbell;

#[derive(Debug)]
pub(crate) struct Woken {
    woken: AtomicBool,
    doorbell: Doorbell,
    /// The thread that runs the tasks.
    owner: usize,
}

thread_local! {
    /// Set while this thread is in the application's event loop, where only the doorbell brings it back.
    static IS_AWAY: Cell<bool> = const { Cell::new(false) };
}

/// An id that is unique among live threads.
fn this_thread() -> usize {
    IS_AWAY.with(|flag| std::ptr::from_ref(flag).addr())
}

impl Woken {
    /// Pass `true` to force an initial poll.
    #[must_use]
    pub(crate) fn new(woken: bool, doorbell: Doorbell) -> Arc<Woken> {
        Arc::new(Woken { woken: AtomicBool::new(woken), doorbell, owner: this_thread() })
    }

    /// Reads and clears the flag.
    #[must_use]
    pub(crate) fn take(&self) -> bool {
        self.woken.swap(false, Ordering::Acquire)
    }

    #[must_use]
    pub(crate) fn is_set(&self) -> bool {
        self.woken.load(Ordering::Acquire)
    }

    pub(crate) fn set_away(is_away: bool) {
        IS_AWAY.set(is_away);
    }

    pub(crate) fn set(&self) {
        self.woken.store(true, Ordering::Release);
    }
}

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.set();
        // The owner wakes its own tasks during a turn, while still flagged as sleeping. Ringing then would cost two
        // system calls per commit.
        if this_thread() != self.owner || IS_AWAY.get() {
            self.doorbell.ring();
        }
    }
}
