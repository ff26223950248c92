//! Limits the bytes of a shard's own background writes in flight, since a commit queues behind them in the drive.

use futures_channel::oneshot;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

/// What a smaller write counts as.
const REQUEST_BYTES: usize = 32 << 10;
/// Work that has piled up may keep this fraction (1/n) of itself in flight, whatever the limit.
const BEHIND_FRACTION: usize = 8;

pub(crate) struct WriteWindow {
    limit: Cell<usize>,
    in_flight: Cell<usize>,
    waiting_bytes: Cell<usize>,
    /// A waiter receives the permit itself, so if it is cancelled, dropping the permit passes it on.
    waiters: RefCell<VecDeque<(usize, oneshot::Sender<WritePermit>)>>,
}

#[must_use]
pub(crate) struct WritePermit {
    window: Rc<WriteWindow>,
    bytes: usize,
}

impl WriteWindow {
    /// A window without a limit.
    pub(crate) fn new() -> Rc<WriteWindow> {
        Rc::new(WriteWindow {
            limit: Cell::new(usize::MAX),
            in_flight: Cell::new(0),
            waiting_bytes: Cell::new(0),
            waiters: RefCell::default(),
        })
    }

    pub(crate) fn set_limit(self: &Rc<Self>, bytes: usize) {
        if self.limit.replace(bytes) < bytes {
            self.admit_waiters();
        }
    }

    /// The largest write for a job of this size.
    pub(crate) fn piece_bytes(&self, job_bytes: usize) -> usize {
        self.limit.get().max(job_bytes / BEHIND_FRACTION)
    }

    /// Waits until a write fits, or would be the only one.
    pub(crate) async fn admit(self: &Rc<Self>, bytes: usize) -> WritePermit {
        let bytes = bytes.max(REQUEST_BYTES);
        if self.fits(bytes) && self.waiters.borrow().is_empty() {
            return self.permit(bytes);
        }
        let (waiter, permit) = oneshot::channel();
        self.waiters.borrow_mut().push_back((bytes, waiter));
        self.waiting_bytes.update(|waiting| waiting + bytes);
        self.admit_waiters();
        permit.await.expect("a waiter leaves the queue only with a permit")
    }

    fn fits(&self, bytes: usize) -> bool {
        self.in_flight.get() == 0 || self.in_flight.get() + bytes <= self.piece_bytes(self.waiting_bytes.get())
    }

    fn permit(self: &Rc<Self>, bytes: usize) -> WritePermit {
        self.in_flight.update(|in_flight| in_flight + bytes);
        WritePermit { window: self.clone(), bytes }
    }

    fn admit_waiters(self: &Rc<Self>) {
        loop {
            let next = self.waiters.borrow_mut().pop_front_if(|(bytes, _)| self.fits(*bytes));
            let Some((bytes, waiter)) = next else { return };
            self.waiting_bytes.update(|waiting| waiting - bytes);
            if !waiter.is_canceled() {
                drop(waiter.send(self.permit(bytes)));
            }
        }
    }
}

impl Drop for WritePermit {
    fn drop(&mut self) {
        self.window.in_flight.update(|in_flight| in_flight - self.bytes);
        self.window.admit_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use strandline_disk::transfer::begin;

    const PIECE: usize = 128 << 10;

    #[test]
    fn writes_go_in_order_and_cancelled_ones_keep_nothing() {
        let window = WriteWindow::new();
        window.set_limit(PIECE);
        let [holder, cancelled, first, mut second] = [(); 4].map(|()| Box::pin(begin(window.admit(PIECE))));
        drop((cancelled, holder));
        assert!((&mut second).now_or_never().is_none());
        assert!(first.now_or_never().is_some());
        assert!(second.now_or_never().is_some());
        assert_eq!((window.in_flight.get(), window.waiting_bytes.get()), (0, 0));
    }

    #[test]
    fn work_that_piles_up_exceeds_the_limit() {
        let window = WriteWindow::new();
        window.set_limit(PIECE);
        let _writes = Vec::from_iter((0..90).map(|_| Box::pin(begin(window.admit(PIECE)))));
        assert_eq!(window.in_flight.get(), 10 * PIECE);
        window.set_limit(usize::MAX);
        assert_eq!(window.in_flight.get(), 90 * PIECE);
    }
}
