//! Spreads write-back evenly over commits, because a commit's flush waits for whatever else the drive has cached.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::{Poll, Waker};
use strandline_disk::BLOCK;

/// Opening and syncing a file costs about as much as writing this many bytes.
const JOB_COST: i64 = 32 << 10;
const PIECE_BYTES_MIN: i64 = 64 << 10;

/// A token bucket, in bytes.
#[derive(Default)]
pub(crate) struct Pacer {
    credit: Cell<i64>,
    /// Paced I/O gets one turn per commit, so a piece has to match what is journalled meanwhile.
    piece_bytes: Cell<i64>,
    /// What the running jobs have yet to write.
    owed: Cell<i64>,
    waiting: RefCell<Vec<Waker>>,
    /// Whether a commit is in flight, and the I/O that waits for its end.
    is_holding: Cell<bool>,
    held: RefCell<Vec<Waker>>,
    /// The jobs that have written everything and wait for their sync, and their bytes.
    unsynced_jobs: Cell<usize>,
    unsynced_bytes: Cell<usize>,
}

impl Pacer {
    pub(crate) fn set_piece_bytes(&self, bytes: usize) {
        self.piece_bytes.set(bytes as i64);
    }

    /// Adds credit. Little of it is saved up, so that no burst follows.
    pub(crate) fn grant(&self, bytes: i64) {
        self.credit.set(self.credit.get().min(bytes.max(self.piece_bytes.get())) + bytes);
        if self.credit.get() > 0 {
            self.wake();
        }
    }

    /// Pauses paced I/O for a commit, or resumes it. Returns whether any was resumed.
    pub(crate) fn hold(&self, is_holding: bool) -> bool {
        self.is_holding.set(is_holding);
        !is_holding && self.held.borrow_mut().drain(..).map(Waker::wake).count() > 0
    }

    pub(crate) fn has_spare_credit(&self) -> bool {
        self.credit.get() > self.owed.get()
    }

    pub(crate) fn is_owed(&self) -> bool {
        self.owed.get() > 0
    }

    pub(crate) fn unsynced_jobs(&self) -> usize {
        self.unsynced_jobs.get()
    }

    pub(crate) fn unsynced_bytes(&self) -> usize {
        self.unsynced_bytes.get()
    }

    /// Registers a job that writes `bytes`.
    pub(crate) fn ticket(self: &Rc<Self>, bytes: usize) -> Rc<Ticket> {
        let left = bytes as i64 + JOB_COST;
        self.owed.update(|owed| owed + left);
        Rc::new(Ticket {
            pacer: self.clone(),
            left: Cell::new(left),
            is_hurried: Cell::new(false),
            on_hurry: Cell::new(None),
        })
    }

    fn wake(&self) {
        self.waiting.borrow_mut().drain(..).for_each(Waker::wake);
    }
}

/// One job's account with the pacer.
pub(crate) struct Ticket {
    pacer: Rc<Pacer>,
    /// 0 once the job is no longer paced.
    left: Cell<i64>,
    is_hurried: Cell<bool>,
    on_hurry: Cell<Option<Waker>>,
}

impl Ticket {
    /// Stops pacing the job.
    pub(crate) fn hurry(&self) {
        self.is_hurried.set(true);
        if let Some(waker) = self.on_hurry.take() {
            waker.wake();
        }
        if self.left.get() > 0 {
            self.pacer.owed.update(|owed| owed - self.left.take());
            self.pacer.wake();
        }
    }

    pub(crate) fn is_hurried(&self) -> bool {
        self.is_hurried.get()
    }

    /// Waits until [`Ticket::hurry`] is called.
    pub(crate) async fn hurried(&self) {
        std::future::poll_fn(|context| {
            if self.is_hurried.get() {
                return Poll::Ready(());
            }
            self.on_hurry.set(Some(context.waker().clone()));
            Poll::Pending
        })
        .await;
    }

    /// Waits for the end of the commit in flight, after which the disk is idle until its producers come back.
    pub(crate) async fn after_commit(&self) {
        std::future::poll_fn(|context| {
            if !self.pacer.is_holding.get() {
                return Poll::Ready(());
            }
            self.pacer.held.borrow_mut().push(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Counts the job's `bytes` as unsynced while `sync` runs.
    pub(crate) async fn unsynced<T>(&self, bytes: usize, sync: impl Future<Output = T>) -> T {
        let Pacer { unsynced_jobs, unsynced_bytes, .. } = &*self.pacer;
        unsynced_jobs.update(|jobs| jobs + 1);
        unsynced_bytes.update(|total| total + bytes);
        let result = sync.await;
        unsynced_jobs.update(|jobs| jobs - 1);
        unsynced_bytes.update(|total| total - bytes);
        result
    }

    /// Waits for credit, and returns how many of `wanted` bytes to write now.
    pub(crate) async fn take(&self, wanted: usize) -> usize {
        let Pacer { credit, owed, waiting, piece_bytes, .. } = &*self.pacer;
        std::future::poll_fn(|context| {
            if self.left.get() == 0 {
                return Poll::Ready(wanted);
            }
            if credit.get() <= 0 {
                waiting.borrow_mut().push(context.waker().clone());
                return Poll::Pending;
            }
            let piece = (credit.get().max(piece_bytes.get()).max(PIECE_BYTES_MIN) as usize).next_multiple_of(BLOCK);
            let piece = if wanted <= piece + piece / 2 { wanted } else { piece };
            let cost = if self.left.get() - piece as i64 <= JOB_COST { self.left.get() } else { piece as i64 };
            [credit, owed, &self.left].into_iter().for_each(|account| account.update(|bytes| bytes - cost));
            Poll::Ready(piece)
        })
        .await
    }
}
