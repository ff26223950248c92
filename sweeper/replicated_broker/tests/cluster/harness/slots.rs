//! Limits how many tests run clusters at once. Members that starve for CPU time miss their heartbeats, and never settle.

use std::cell::OnceCell;
use std::num::NonZeroUsize;
use std::sync::{Condvar, Mutex};

const SLOTS_PER_CORE: usize = 2;

static TAKEN: Mutex<usize> = Mutex::new(0);
static RELEASED: Condvar = Condvar::new();

struct Slot;

impl Slot {
    fn take() -> Slot {
        let slots = SLOTS_PER_CORE * std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let taken = TAKEN.lock().expect("no panic");
        *RELEASED.wait_while(taken, |taken| *taken >= slots).expect("no panic") += 1;
        Slot
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        *TAKEN.lock().expect("no panic") -= 1;
        RELEASED.notify_one();
    }
}

/// Waits for a slot, which the test's thread keeps until it ends. So one test can have several clusters.
pub(crate) fn reserve() {
    thread_local!(static SLOT: OnceCell<Slot> = const { OnceCell::new() });
    SLOT.with(|slot| _ = slot.get_or_init(Slot::take));
}
