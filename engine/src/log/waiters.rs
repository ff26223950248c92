//! The tasks that wait for a log to change. Waiting does not allocate.

use super::footprint::Footprint;
use super::ready_set::Member;
use crate::sync::{AtomicBool, Mutex};
use smallvec::SmallVec;
use std::ops::DerefMut;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

#[derive(Debug)]
pub enum Waiter {
    Task(Waker),
    /// A member of a subscription. Its task does not check the log, so it is marked ready at once even if the wake-up
    /// is deferred.
    Member(Arc<Member>),
}

impl Waiter {
    /// The address of the waiter's state, for prefetching.
    pub fn address(&self) -> usize {
        match self {
            Waiter::Task(waker) => waker.data().addr(),
            Waiter::Member(member) => Arc::as_ptr(member).addr(),
        }
    }
}

/// Identifies a waiter's slot. It is valid until the next wake-up.
#[derive(Clone, Copy, Debug)]
pub struct WaiterKey {
    round: u64,
    index: usize,
}

#[derive(Debug, Default)]
struct Slots {
    round: u64,
    vacant: usize,
    waiters: SmallVec<Option<Waiter>, 1>,
    /// The first waiter's footprint. After a wake-up, it is the footprint to prefetch when that waiter registers again.
    footprint: Footprint,
}

/// Wakers are dropped and woken outside the lock, since that runs the application's code.
#[derive(Debug, Default)]
pub struct Waiters {
    has_any: AtomicBool,
    slots: Mutex<Slots>,
}

impl Waiters {
    fn lock(&self) -> impl DerefMut<Target = Slots> {
        self.slots.lock()
    }

    /// Adds a waiter or replaces a `previous` one. Check the log again before waiting.
    pub fn register(&self, previous: Option<WaiterKey>, waiter: Waiter, footprint: Footprint) -> WaiterKey {
        let _replaced;
        let mut slots = self.lock();
        let next = slots.waiters.is_empty().then(|| std::mem::replace(&mut slots.footprint, footprint));
        let index = match previous.filter(|key| key.round == slots.round) {
            Some(key) => key.index,
            None if slots.vacant > 0 => {
                slots.vacant -= 1;
                slots.waiters.iter().rposition(Option::is_none).expect("a slot is vacant")
            }
            None => {
                slots.waiters.push(None);
                slots.waiters.len() - 1
            }
        };
        _replaced = slots.waiters[index].replace(waiter);
        // Pairs with the exchange in `take`: either that sees this waiter, or this waiter sees the change.
        self.has_any.swap(true, Ordering::AcqRel);
        let key = WaiterKey { round: slots.round, index };
        drop(slots);
        next.inspect(Footprint::prefetch);
        key
    }

    pub fn remove(&self, key: WaiterKey) -> Option<Waiter> {
        let mut slots = Some(self.lock()).filter(|slots| slots.round == key.round)?;
        slots.vacant += 1;
        slots.waiters[key.index].take()
    }

    /// Moves all wakers to `list`, after a change to the log.
    #[inline]
    pub fn take(&self, list: &mut WakeList) {
        if self.has_any.compare_exchange(false, false, Ordering::AcqRel, Ordering::Relaxed).is_err() {
            let mut slots = self.lock();
            slots.round += 1;
            slots.vacant = 0;
            list.recent = [list.recent[1], std::mem::replace(&mut slots.footprint, list.recent[0])];
            for waiter in slots.waiters.drain(..).flatten() {
                match waiter {
                    Waiter::Task(waker) => list.wakers.push(waker),
                    Waiter::Member(member) => {
                        list.wakers.extend(member.mark_ready());
                        list.members.push(member);
                    }
                }
            }
            // Last, so that a concurrent call does not return before the members are marked.
            self.has_any.store(false, Ordering::Release);
            drop(slots);
            list.members.clear();
        }
    }
}

/// The waiters of logs that have changed.
#[derive(Default)]
pub struct WakeList {
    wakers: Vec<Waker>,
    /// Keeps the members alive until the lock is released, since dropping their set may drop a waker.
    members: Vec<Arc<Member>>,
    /// The footprints of the last two logs. A prefetch takes about as long as one woken reader runs.
    recent: [Footprint; 2],
}

impl WakeList {
    pub fn is_empty(&self) -> bool {
        self.wakers.is_empty()
    }

    pub fn wake(&mut self) {
        // Each log was given the footprint of an earlier one in the list, so wake them in reverse order.
        self.wakers.reverse();
        self.recent = Default::default();
        wake_all(&mut self.wakers);
    }
}

/// Wakes tasks whose state another core has written, and overlaps those cache misses.
pub(crate) fn wake_all(wakers: &mut Vec<Waker>) {
    const AHEAD: usize = 8;
    let prefetch = |waker: &Waker| strandline_disk::prefetch::prefetch_for_write(waker.data(), 1);
    wakers.iter().take(AHEAD).for_each(prefetch);
    let mut rest = wakers.drain(..);
    while let Some(waker) = rest.next() {
        rest.as_slice().get(AHEAD - 1).map(prefetch);
        waker.wake();
    }
}

#[cfg(all(test, loom))]
mod loom_models {
    use super::*;
    use crate::log::ready_set::ReadySet;

    fn register(waiters: &Waiters) -> Arc<ReadySet> {
        let set = Arc::<ReadySet>::default();
        waiters.register(None, Waiter::Member(Arc::new(Member { index: 7, set: set.clone() })), Footprint::default());
        set
    }

    #[test]
    fn loom_a_waiter_sees_a_change_or_is_marked() {
        loom::model(|| {
            let log = Arc::<(Waiters, AtomicBool)>::default();
            let shared = log.clone();
            let shard = loom::thread::spawn(move || {
                shared.1.store(true, Ordering::Release);
                shared.0.take(&mut WakeList::default());
            });
            let set = register(&log.0);
            let is_seen = log.1.load(Ordering::Acquire);
            shard.join().expect("no panic");
            assert!(is_seen || set.take(Waker::noop().clone()) == [7]);
        });
    }

    #[test]
    fn loom_a_member_is_marked_when_either_of_two_changes_returns() {
        loom::model(|| {
            let waiters = Arc::<Waiters>::default();
            let set = register(&waiters);
            let shared = waiters.clone();
            let shard = loom::thread::spawn(move || shared.take(&mut WakeList::default()));
            waiters.take(&mut WakeList::default());
            assert_eq!(set.take(Waker::noop().clone()), [7]);
            shard.join().expect("no panic");
        });
    }
}
