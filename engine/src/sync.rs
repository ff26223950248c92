//! Synchronization primitives that a model checker can replace.
//!
//! `--cfg loom` and `--cfg shuttle` build the engine with those checkers' types. The queue then uses a lock, so it
//! gives stronger ordering than the real one. The waker follows the real algorithm step by step, on instrumented
//! atomics.

#[cfg(any(loom, shuttle))]
pub(crate) use modelled::*;
#[cfg(not(any(loom, shuttle)))]
pub(crate) use real::*;

#[cfg(not(any(loom, shuttle)))]
mod real {
    pub(crate) use antidote::Mutex;
    pub(crate) use crossbeam_queue::ArrayQueue;
    pub(crate) use futures_util::task::AtomicWaker;
    pub(crate) use std::sync::Arc;
    pub(crate) use std::sync::atomic::{AtomicBool, AtomicU64};
    pub(crate) use std::thread::{Thread, current, park};
    pub(crate) use std::thread_local;

    use rustix::thread::futex;
    use std::sync::atomic::{AtomicU32, Ordering};

    /// Defects are injected only under a model checker.
    pub(crate) const fn is_broken() -> bool {
        false
    }

    /// A futex-based event count on which any number of threads can sleep.
    pub(crate) struct EventCount(AtomicU32);

    impl EventCount {
        pub(crate) fn new() -> EventCount {
            EventCount(AtomicU32::new(0))
        }

        pub(crate) fn count(&self) -> u32 {
            self.0.load(Ordering::Acquire)
        }

        /// Sleeps unless the count has changed from `seen`. May wake spuriously.
        pub(crate) fn sleep(&self, seen: u32) {
            let _ = futex::wait(&self.0, futex::Flags::PRIVATE, seen, None);
        }

        pub(crate) fn notify_all(&self) {
            self.0.fetch_add(1, Ordering::Release);
            let _ = futex::wake(&self.0, futex::Flags::PRIVATE, i32::MAX as u32);
        }
    }
}

#[cfg(any(loom, shuttle))]
mod modelled {
    #[cfg(loom)]
    use loom as checker;
    #[cfg(shuttle)]
    use shuttle as checker;

    use checker::sync::Condvar;
    use checker::sync::atomic::AtomicUsize;
    use std::collections::VecDeque;
    use std::sync::atomic::Ordering;
    use std::task::Waker;

    pub(crate) use checker::sync::Arc;
    pub(crate) use checker::sync::atomic::{AtomicBool, AtomicU64};
    pub(crate) use checker::thread_local;

    #[derive(Debug, Default)]
    pub(crate) struct Mutex<T>(checker::sync::Mutex<T>);

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Mutex<T> {
            Mutex(checker::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> checker::sync::MutexGuard<'_, T> {
            self.0.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
        }
    }

    // This is std's thread-local, because all threads of a model run on one OS thread.
    std::thread_local! {
        static BROKEN: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
    }

    /// Whether a defect is injected into this thread's models. A push then does not check whether its shard has exited.
    pub(crate) fn is_broken() -> bool {
        BROKEN.get()
    }

    #[cfg(test)]
    pub(crate) fn set_broken(is_broken: bool) {
        BROKEN.set(is_broken);
    }

    /// A thread handle that supports only unparking. Loom's own lets a late unpark end whatever the thread is waiting
    /// for by then.
    #[derive(Clone)]
    pub(crate) struct Thread(std::sync::Arc<Parking>);

    struct Parking {
        is_woken: Mutex<bool>,
        changed: Condvar,
    }

    thread_local! {
        static CURRENT: Thread =
            Thread(std::sync::Arc::new(Parking { is_woken: Mutex::new(false), changed: Condvar::new() }));
    }

    pub(crate) fn current() -> Thread {
        CURRENT.with(Clone::clone)
    }

    pub(crate) fn park() {
        let Thread(parking) = current();
        let mut is_woken = parking.is_woken.lock();
        while !std::mem::take(&mut *is_woken) {
            is_woken = parking.changed.wait(is_woken).expect("no panic while it is held");
        }
    }

    impl Thread {
        pub(crate) fn unpark(&self) {
            *self.0.is_woken.lock() = true;
            self.0.changed.notify_one();
        }
    }

    /// The event count, implemented with a lock.
    pub(crate) struct EventCount {
        count: Mutex<u32>,
        changed: Condvar,
    }

    impl EventCount {
        pub(crate) fn new() -> EventCount {
            EventCount { count: Mutex::new(0), changed: Condvar::new() }
        }

        pub(crate) fn count(&self) -> u32 {
            *self.count.lock()
        }

        pub(crate) fn sleep(&self, seen: u32) {
            let mut count = self.count.lock();
            while *count == seen {
                count = self.changed.wait(count).expect("no panic while it is held");
            }
        }

        pub(crate) fn notify_all(&self) {
            *self.count.lock() += 1;
            self.changed.notify_all();
        }
    }

    /// A bounded queue under a lock, in place of crossbeam's.
    pub(crate) struct ArrayQueue<T> {
        items: Mutex<VecDeque<T>>,
        capacity: usize,
    }

    impl<T> ArrayQueue<T> {
        pub(crate) fn new(capacity: usize) -> ArrayQueue<T> {
            ArrayQueue { items: Mutex::new(VecDeque::new()), capacity }
        }

        pub(crate) fn push(&self, item: T) -> Result<(), T> {
            let mut items = self.items.lock();
            if items.len() == self.capacity {
                return Err(item);
            }
            items.push_back(item);
            Ok(())
        }

        pub(crate) fn pop(&self) -> Option<T> {
            self.items.lock().pop_front()
        }

        pub(crate) fn len(&self) -> usize {
            self.items.lock().len()
        }

        pub(crate) fn is_empty(&self) -> bool {
            self.len() == 0
        }
    }

    const WAITING: usize = 0;
    const REGISTERING: usize = 1;
    const WAKING: usize = 2;

    /// The `AtomicWaker` of `futures`. The thread that moves the state away from `WAITING` has exclusive access.
    pub(crate) struct AtomicWaker {
        state: AtomicUsize,
        /// Never contended, unless the state machine is wrong.
        waker: std::sync::Mutex<Option<Waker>>,
    }

    impl AtomicWaker {
        pub(crate) fn new() -> AtomicWaker {
            AtomicWaker { state: AtomicUsize::new(WAITING), waker: std::sync::Mutex::new(None) }
        }

        fn exchange(&self, waker: Option<Waker>) -> Option<Waker> {
            let mut held = self.waker.try_lock().expect("the state grants exclusive access");
            std::mem::replace(&mut *held, waker)
        }

        pub(crate) fn register(&self, waker: &Waker) {
            let begun = self.state.compare_exchange(WAITING, REGISTERING, Ordering::Acquire, Ordering::Acquire);
            match begun {
                Ok(_) => {
                    drop(self.exchange(Some(waker.clone())));
                    let ended = self.state.compare_exchange(REGISTERING, WAITING, Ordering::AcqRel, Ordering::Acquire);
                    if ended.is_err() {
                        // A concurrent `take` has left the wake-up to this thread.
                        let waker = self.exchange(None);
                        self.state.swap(WAITING, Ordering::AcqRel);
                        if let Some(waker) = waker {
                            waker.wake();
                        }
                    }
                }
                Err(WAKING) => waker.wake_by_ref(),
                Err(_) => {}
            }
        }

        pub(crate) fn take(&self) -> Option<Waker> {
            if self.state.fetch_or(WAKING, Ordering::AcqRel) != WAITING {
                return None;
            }
            let waker = self.exchange(None);
            self.state.fetch_and(!WAKING, Ordering::Release);
            waker
        }
    }
}
