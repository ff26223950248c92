//! An append in flight.

use crate::{Log, Result};
use antidote::Mutex;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::task::{ArcWake, waker_ref};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::{Context, Poll, Waker};
use strandline::Receipt;
use strandline::pending::block_on;
use strandline_sweeper::node::Confirmation;

/// An append that [`Log::submit`] has started. Await it, or call [`Appending::wait`]. It succeeds once the records are
/// durable, and on a leader once its in-sync replicas have them too. Dropping it does not cancel the append.
#[must_use = "dropping this discards the result but does not cancel the append"]
pub struct Appending(Stage);

enum Stage {
    Alone(strandline::Appending),
    /// `None` once it has returned its result. The lock only makes it `Sync`.
    Replicated(Mutex<Option<BoxFuture<'static, Result<Receipt>>>>),
}

impl Appending {
    #[inline]
    pub(crate) fn new(log: &Log, appending: strandline::Appending, confirmation: Option<Confirmation>) -> Appending {
        if log.inner.stored_role().is_none() {
            return Appending(Stage::Alone(appending));
        }
        let log = log.clone();
        let confirmed = async move { log.confirm(log.inner.outcome(appending).await, confirmation).await };
        Appending(Stage::Replicated(Mutex::new(Some(confirmed.boxed()))))
    }

    /// Blocks until the append has ended.
    ///
    /// # Errors
    ///
    /// Those of [`Log::append`].
    #[inline]
    pub fn wait(self) -> Result<Receipt> {
        match self.0 {
            Stage::Alone(appending) => Ok(appending.wait()?),
            Stage::Replicated(_) => block_on(self),
        }
    }

    /// Takes the result if it is ready. Always returns `None` once it has been taken.
    pub fn try_take(&mut self) -> Option<Result<Receipt>> {
        if let Stage::Alone(appending) = &mut self.0 {
            return Some(appending.try_take()?.map_err(Into::into));
        }
        match self.poll_unpin(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => Some(result),
            Poll::Pending => None,
        }
    }

    /// Calls `f` with the result: at once if that is ready, and otherwise on the thread that completes the append. `f`
    /// must not block.
    pub fn on_ready(self, f: impl FnOnce(Result<Receipt>) + Send + 'static) {
        match self.0 {
            Stage::Alone(appending) => appending.on_ready(|result| f(result.map_err(Into::into))),
            Stage::Replicated(_) => {
                Arc::new(Callback { wakes: AtomicUsize::new(0), work: Mutex::new(Some(self.map(f).boxed())) }).wake()
            }
        }
    }
}

impl Future for Appending {
    type Output = Result<Receipt>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<Receipt>> {
        match &mut self.0 {
            Stage::Alone(appending) => appending.poll_unpin(context).map_err(Into::into),
            Stage::Replicated(confirmed) => {
                let confirmed = confirmed.get_mut();
                let polled = confirmed.as_mut().map_or(Poll::Pending, |confirmed| confirmed.poll_unpin(context));
                confirmed.take_if(|_| polled.is_ready());
                polled
            }
        }
    }
}

impl std::fmt::Debug for Appending {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Appending")
    }
}

/// A future that runs on whichever thread wakes it, and so needs no runtime.
struct Callback {
    /// The wakeups that it has yet to act on. Only the caller that raises this from 0 polls.
    wakes: AtomicUsize,
    work: Mutex<Option<BoxFuture<'static, ()>>>,
}

impl ArcWake for Callback {
    fn wake_by_ref(callback: &Arc<Callback>) {
        if callback.wakes.fetch_add(1, SeqCst) > 0 {
            return;
        }
        let waker = waker_ref(callback);
        loop {
            callback.work.lock().take_if(|work| work.poll_unpin(&mut Context::from_waker(&waker)).is_ready());
            if callback.wakes.fetch_sub(1, SeqCst) == 1 {
                return;
            }
        }
    }
}
