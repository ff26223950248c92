//! A waker that sets a flag and, from another thread, also rings the doorbell.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;
use strandline_disk::Doorbell;

#[derive(Debug)]
pub struct Woken {
    woken: AtomicBool,
    doorbell: Doorbell,
    /// The thread that runs the tasks.
    owner: usize,
}

thread_local! {
    static ME: u8 = const { 0 };
}

/// An id that is unique among live threads.
fn this_thread() -> usize {
    ME.with(|me| std::ptr::from_ref(me).addr())
}

impl Woken {
    /// Pass `true` to force an initial poll.
    #[must_use]
    pub fn new(woken: bool, doorbell: Doorbell) -> Arc<Woken> {
        Arc::new(Woken { woken: AtomicBool::new(woken), doorbell, owner: this_thread() })
    }

    /// Reads and clears the flag.
    #[must_use]
    pub fn take(&self) -> bool {
        self.woken.swap(false, Ordering::Acquire)
    }

    #[must_use]
    pub fn is_set(&self) -> bool {
        self.woken.load(Ordering::Acquire)
    }

    pub fn set(&self) {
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
        if this_thread() != self.owner {
            self.doorbell.ring();
        }
    }
}
