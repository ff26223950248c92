//! A FIFO semaphore for the tasks of one thread.

use futures_channel::oneshot;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

pub(crate) struct Semaphore {
    free: Cell<usize>,
    /// A waiter receives the permit itself, so if it is cancelled, dropping the permit passes it on.
    waiters: RefCell<VecDeque<oneshot::Sender<Permit>>>,
}

pub(crate) struct Permit(Rc<Semaphore>);

impl Semaphore {
    pub(crate) fn new(permits: usize) -> Rc<Semaphore> {
        Rc::new(Semaphore { free: Cell::new(permits), waiters: RefCell::default() })
    }

    pub(crate) async fn acquire(self: &Rc<Self>) -> Permit {
        if let Some(free) = self.free.get().checked_sub(1) {
            self.free.set(free);
            return Permit(self.clone());
        }
        let (waiter, permit) = oneshot::channel();
        self.waiters.borrow_mut().push_back(waiter);
        permit.await.expect("a waiter leaves the queue only with a permit")
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        match std::iter::from_fn(|| self.0.waiters.borrow_mut().pop_front()).find(|waiter| !waiter.is_canceled()) {
            Some(waiter) => drop(waiter.send(Permit(self.0.clone()))),
            None => self.0.free.update(|free| free + 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use strandline_disk::transfer::begin;

    #[test]
    fn permits_go_in_order_and_cancelled_waiters_keep_none() {
        let semaphore = Semaphore::new(1);
        let [holder, cancelled, granted, first, mut second] = [(); 5].map(|()| Box::pin(begin(semaphore.acquire())));
        drop((cancelled, holder, granted));
        assert!((&mut second).now_or_never().is_none());
        assert!(first.now_or_never().is_some());
        assert!(second.now_or_never().is_some());
        assert_eq!(semaphore.free.get(), 1);
    }
}
