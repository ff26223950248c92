//! Runs a future and its disk's event loop on the calling thread, in virtual time.

use crate::disk::{Disk, Wait};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// The result of [`drive_steps`].
#[derive(Debug)]
pub enum Driven<F: Future> {
    /// The future is done.
    Ready(F::Output),
    /// The unfinished future. Dropping it does not cancel in-flight operations.
    Pending(F),
}

/// Runs the disk's event loop until the future completes.
///
/// # Panics
/// If a turn fails, or on deadlock: the future is pending with no operation in flight.
pub fn drive<D: Disk, F: Future>(disk: &D, future: F) -> F::Output {
    let mut future = pin!(future);
    let woken = Arc::new(Woken::default());
    let waker = Waker::from(woken.clone());
    let mut context = Context::from_waker(&waker);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return output;
        }
        // The future may have woken itself.
        if woken.0.swap(false, Ordering::Relaxed) {
            continue;
        }
        assert!(disk.in_flight() > 0, "the future waits for something that this disk will never complete");
        disk.turn(Wait::Event).expect("the disk can be turned while it is driven");
    }
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Like [`drive`], but stops after `turns` turns so that a test can crash midway. Wrap `async` blocks in `Box::pin`.
///
/// # Panics
/// If a turn fails.
pub fn drive_steps<D: Disk, F: Future + Unpin>(disk: &D, mut future: F, turns: usize) -> Driven<F> {
    let mut context = Context::from_waker(Waker::noop());
    for turn in 0..=turns {
        if let Poll::Ready(output) = pin!(&mut future).poll(&mut context) {
            return Driven::Ready(output);
        }
        if turn < turns {
            disk.turn(Wait::Event).expect("the disk can be turned while it is driven");
        }
    }
    Driven::Pending(future)
}
