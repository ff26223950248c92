//! Asynchronous calls that a close can cancel. A suspended future would otherwise hold the store open until its owner
//! polls it again, which may be never.

use crate::{Error, Result};
use antidote::Mutex;
use futures_util::future::BoxFuture;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Poll, Waker};

type Cancel = Box<dyn FnOnce() + Send>;

/// The running calls.
#[derive(Default)]
pub(crate) struct Calls {
    next: AtomicU64,
    running: Mutex<HashMap<u64, Cancel>>,
}

struct Call<T> {
    /// `None` once cancelled.
    future: Option<BoxFuture<'static, Result<T>>>,
    waker: Waker,
}

struct Registration<'a>(&'a Calls, u64);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let _cancel = self.0.running.lock().remove(&self.1);
    }
}

impl Calls {
    /// Runs `future`, or fails with [`Error::Closed`] if it is cancelled first.
    pub(crate) async fn run<T: 'static>(&self, future: BoxFuture<'static, Result<T>>) -> Result<T> {
        let call = Arc::new(Mutex::new(Call { future: Some(future), waker: Waker::noop().clone() }));
        let (registration, cancelled) = (Registration(self, self.next.fetch_add(1, Ordering::Relaxed)), call.clone());
        let cancel = move || {
            let waker = {
                let mut call = cancelled.lock();
                call.future = None;
                call.waker.clone()
            };
            waker.wake();
        };
        self.running.lock().insert(registration.1, Box::new(cancel));
        std::future::poll_fn(|context| {
            let mut call = call.lock();
            call.waker.clone_from(context.waker());
            call.future.as_mut().map_or(Poll::Ready(Err(Error::Closed)), |future| future.as_mut().poll(context))
        })
        .await
    }

    /// Drops the future of every running call.
    pub(crate) fn cancel(&self) {
        let running = std::mem::take(&mut *self.running.lock());
        running.into_values().for_each(|cancel| cancel());
    }
}

impl std::fmt::Debug for Calls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Calls({} running)", self.running.lock().len())
    }
}
