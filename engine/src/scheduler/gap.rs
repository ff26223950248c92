//! Lets a shard's reads start just as a commit ends. The disk is then idle until the producers come back.

use futures_util::future::select;
use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::task::{Poll, Waker};
use std::time::Duration;
use strandline_disk::{Disk, transfer};

/// Commits that are further apart than this are not waited for.
const WAIT_MAX: Duration = Duration::from_millis(1);

#[derive(Debug, Default)]
pub struct Gaps {
    last_ns: Cell<u64>,
    count: Cell<u64>,
    waiting: RefCell<Vec<Waker>>,
}

impl Gaps {
    /// Records the end of a commit. Returns whether a read waited for it.
    #[inline]
    pub fn begin(&self, now_ns: u64) -> bool {
        self.last_ns.set(now_ns);
        self.count.update(|count| count + 1);
        let mut waiting = self.waiting.borrow_mut();
        !waiting.is_empty() && waiting.drain(..).map(Waker::wake).count() > 0
    }

    /// Waits for the end of the next commit, if that is probably soon.
    pub(super) async fn next(&self, disk: &impl Disk, now_ns: u64) {
        if now_ns > self.last_ns.get() + WAIT_MAX.as_nanos() as u64 {
            return;
        }
        let count = self.count.get();
        let gap = std::future::poll_fn(|context| {
            if self.count.get() != count {
                return Poll::Ready(());
            }
            self.waiting.borrow_mut().push(context.waker().clone());
            Poll::Pending
        });
        select(pin!(gap), pin!(transfer::sleep(disk, WAIT_MAX))).await;
    }
}
