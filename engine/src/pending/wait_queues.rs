//! Lets threads that wait on one log share a futex, so that one system call wakes all that a commit acknowledged.
//!
//! Waking them one by one would be the largest cost of a commit with many producers. Each wake-up is a system call, and
//! with few cores the woken thread preempts the shard before it has woken the rest.

use crate::sync::EventCount;
use std::sync::Arc;
use std::task::{Wake, Waker};

/// A shared futex. A woken thread checks whether its own result is ready, and otherwise sleeps again.
pub(super) struct WaitQueue(EventCount);

impl Wake for WaitQueue {
    fn wake(self: Arc<Self>) {
        self.0.notify_all();
    }
}

/// A shard's futexes. Logs share them if there are more logs than futexes.
pub(crate) struct WaitQueues(Box<[(Arc<WaitQueue>, Waker)]>);

impl WaitQueues {
    pub(crate) fn new(count: usize) -> WaitQueues {
        let pair = |_| {
            let queue = Arc::new(WaitQueue(EventCount::new()));
            (queue.clone(), Waker::from(queue))
        };
        WaitQueues((0..count).map(pair).collect())
    }

    /// Sleeps until `poll` returns a value. `poll` must register the waker before it checks.
    pub(crate) fn sleep_until<T>(&self, lane: usize, mut poll: impl FnMut(&Waker) -> Option<T>) -> T {
        let (queue, waker) = &self.0[lane % self.0.len()];
        loop {
            // Read before the waker is registered, so that a wake-up before the sleep is not lost.
            let seen = queue.0.count();
            if let Some(value) = poll(waker) {
                return value;
            }
            queue.0.sleep(seen);
        }
    }
}
