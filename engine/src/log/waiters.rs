//! The tasks that wait for a log to change. Waiting does not allocate.

use super::footprint::Footprint;
use smallvec::SmallVec;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Waker;

/// A waiter's slot, until all are woken.
#[derive(Clone, Copy, Debug)]
pub struct WaiterKey {
    round: u64,
    index: usize,
}

#[derive(Debug, Default)]
struct Slots {
    round: u64,
    vacant: usize,
    wakers: SmallVec<[Option<Waker>; 1]>,
    /// That of the first waiter. Once it is woken, the one to prefetch when it waits again.
    footprint: Footprint,
}

/// Wakers are dropped and woken outside the lock, since that runs the application's code.
#[derive(Debug, Default)]
pub struct Waiters {
    has_any: AtomicBool,
    slots: Mutex<Slots>,
}

impl Waiters {
    fn lock(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a waker or replaces a `previous` one. Check the log again before waiting.
    pub fn register(&self, previous: Option<WaiterKey>, waker: Waker, footprint: Footprint) -> WaiterKey {
        let _replaced;
        let mut slots = self.lock();
        let next = slots.wakers.is_empty().then(|| std::mem::replace(&mut slots.footprint, footprint));
        let index = match previous.filter(|key| key.round == slots.round) {
            Some(key) => key.index,
            None if slots.vacant > 0 => {
                slots.vacant -= 1;
                slots.wakers.iter().rposition(Option::is_none).expect("a slot is vacant")
            }
            None => {
                slots.wakers.push(None);
                slots.wakers.len() - 1
            }
        };
        _replaced = slots.wakers[index].replace(waker);
        // Pairs with the swap in `take`: either that sees this waiter, or this waiter sees the change.
        self.has_any.swap(true, Ordering::AcqRel);
        let key = WaiterKey { round: slots.round, index };
        drop(slots);
        next.inspect(Footprint::prefetch);
        key
    }

    pub fn remove(&self, key: WaiterKey) -> Option<Waker> {
        let mut slots = Some(self.lock()).filter(|slots| slots.round == key.round)?;
        slots.vacant += 1;
        slots.wakers[key.index].take()
    }

    /// Moves all wakers to `list`, after a change to the log.
    #[inline]
    pub fn take(&self, list: &mut WakeList) {
        if self.has_any.swap(false, Ordering::AcqRel) {
            let mut slots = self.lock();
            slots.round += 1;
            slots.vacant = 0;
            list.recent = [list.recent[1], std::mem::replace(&mut slots.footprint, list.recent[0])];
            list.wakers.extend(slots.wakers.drain(..).flatten());
        }
    }
}

/// The waiters of logs that have changed.
#[derive(Default)]
pub struct WakeList {
    wakers: Vec<Waker>,
    /// Of the last two logs. A prefetch needs about one follower's turn to complete.
    recent: [Footprint; 2],
}

impl WakeList {
    pub fn is_empty(&self) -> bool {
        self.wakers.is_empty()
    }

    pub fn wake(&mut self) {
        // Each log has the footprint of an earlier one.
        self.wakers.reverse();
        self.recent = Default::default();
        wake_all(&mut self.wakers);
    }
}

/// Wakes tasks whose state another core has written, and overlaps those cache misses.
pub fn wake_all(wakers: &mut Vec<Waker>) {
    const AHEAD: usize = 8;
    let prefetch = |waker: &Waker| strandline_disk::prefetch::prefetch_for_write(waker.data(), 1);
    wakers.iter().take(AHEAD).for_each(prefetch);
    let mut rest = wakers.drain(..);
    while let Some(waker) = rest.next() {
        rest.as_slice().get(AHEAD - 1).map(prefetch);
        waker.wake();
    }
}
