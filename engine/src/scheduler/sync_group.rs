//! Starts the syncs of several files together, so that the kernel merges their flushes. Each file keeps its own sync.

use futures_channel::oneshot;
use futures_util::future::{Either, select};
use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::time::Duration;

#[derive(Default)]
pub struct SyncGroup {
    wait: Cell<Duration>,
    /// Dropping a sender releases its member.
    members: RefCell<Vec<oneshot::Sender<()>>>,
}

impl SyncGroup {
    /// Sets how long a sync may wait for others. Zero releases those that wait.
    pub fn set_wait(&self, wait: Duration) {
        self.wait.set(wait);
        if wait.is_zero() {
            self.members.borrow_mut().clear();
        }
    }

    pub fn is_open(&self) -> bool {
        !self.wait.get().is_zero()
    }

    /// Waits until the `timeout` of any member ends.
    pub async fn join(&self, timeout: impl AsyncFnOnce(Duration)) {
        if !self.is_open() {
            return;
        }
        let (member, released) = oneshot::channel();
        self.members.borrow_mut().push(member);
        if let Either::Right(_) = select(released, pin!(timeout(self.wait.get()))).await {
            self.members.borrow_mut().clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use strandline_disk::transfer::begin;

    #[test]
    fn members_wait_until_one_times_out_or_the_group_closes() {
        let group = SyncGroup::default();
        let join = || Box::pin(begin(group.join(async |_| std::future::pending().await)));
        assert!(join().now_or_never().is_some());

        group.set_wait(Duration::from_millis(1));
        let mut first = join();
        drop(join());
        assert!((&mut first).now_or_never().is_none());
        assert!(group.join(async |_| {}).now_or_never().is_some());
        assert!(first.now_or_never().is_some());

        let mut next = join();
        assert!((&mut next).now_or_never().is_none());
        group.set_wait(Duration::ZERO);
        assert!(next.now_or_never().is_some());
    }
}
