//! Wakes the tailing readers of committed logs once the shard has nothing more urgent to do, so that they run while the
//! next commit is on the disk and not ahead of its producers.

use crate::log::Log;
use crate::log::waiters::WakeList;

#[derive(Default)]
pub(crate) struct TailingReaders(WakeList);

impl TailingReaders {
    /// Publishes a log's bounds now, and queues its tailing readers to be woken.
    #[inline]
    pub(crate) fn publish<A>(&mut self, log: &Log<A>) {
        log.store_bounds();
        log.shared.waiters.take(&mut self.0);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn wake(&mut self) {
        self.0.wake();
    }
}

impl Drop for TailingReaders {
    fn drop(&mut self) {
        self.wake();
    }
}
