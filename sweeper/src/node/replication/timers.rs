//! Deadlines for futures, on any runtime. Few are ever reached, so setting one rarely wakes the thread.

use crate::node::background::{Background, Worker};
use crate::node::clock;
use antidote::Mutex;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};
use strandline::pending::unblock;

type Key = (Instant, u64);

#[derive(Default)]
struct State {
    wakers: BTreeMap<Key, Waker>,
    count: u64,
    /// When the worker wakes next. `None` if it waits for a first deadline.
    wakes_at: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Timers {
    state: Arc<Mutex<State>>,
    background: Background,
}

struct Timer<'a> {
    timers: &'a Timers,
    deadline: Instant,
    registered: Option<(Key, Waker)>,
}

impl Timers {
    /// Starts the worker, unless it runs already. A node does this when it is created, so that its deadlines also
    /// hold at the limit on threads.
    pub(crate) fn start(&self) -> std::io::Result<()> {
        self.background.start(|| Expiry(self.state.clone()))
    }

    /// `None` if `work` is not complete in time.
    pub(crate) async fn within<F: Future>(&self, timeout: Duration, work: F) -> Option<F::Output> {
        let Some(deadline) = clock::now().checked_add(timeout) else { return Some(work.await) };
        let mut timer = Timer { timers: self, deadline, registered: None };
        let mut work = pin!(work);
        poll_fn(|context| match work.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => timer.poll(context.waker()).map(|()| None),
        })
        .await
    }
}

impl Timer<'_> {
    fn poll(&mut self, waker: &Waker) -> Poll<()> {
        if clock::now() >= self.deadline {
            return Poll::Ready(());
        }
        if self.registered.as_ref().is_some_and(|(_, known)| known.will_wake(waker)) {
            return Poll::Pending;
        }
        // Dropped after the lock is released, since that runs the application's code.
        let _replaced;
        let mut state = self.timers.state.lock();
        state.count += 1;
        let key = self.registered.as_ref().map_or((self.deadline, state.count), |(key, _)| *key);
        _replaced = (state.wakers.insert(key, waker.clone()), self.registered.replace((key, waker.clone())));
        if state.wakes_at.is_some_and(|at| at <= self.deadline) {
            return Poll::Pending;
        }
        if self.timers.start().is_err() {
            drop(state);
            self.cancel();
            // This runs once a thread can be started.
            let waker = waker.clone();
            drop(unblock(move || waker.wake()));
            return Poll::Pending;
        }
        self.timers.background.wake();
        state.wakes_at = Some(self.deadline);
        Poll::Pending
    }

    fn cancel(&mut self) {
        let Some((key, _own)) = self.registered.take() else { return };
        let _waker = self.timers.state.lock().wakers.remove(&key);
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        self.cancel();
    }
}

struct Expiry(Arc<Mutex<State>>);

impl Worker for Expiry {
    const NAME: &'static str = "strandline-timers";

    fn step(&mut self, now: Instant) -> Option<Duration> {
        let mut state = self.0.lock();
        if let Some(due) = state.wakers.first_entry().filter(|first| first.key().0 <= now) {
            let waker = due.remove();
            drop(state);
            waker.wake();
            return Some(Duration::ZERO);
        }
        // A cancelled deadline still counts, so that the later ones need no wakeup.
        let first = state.wakers.keys().next().map(|(at, _)| *at);
        state.wakes_at = state.wakes_at.filter(|at| *at > now).or(first);
        state.wakes_at.map(|at| at - now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_expires_only_what_is_due() {
        let start = clock::now();
        let week = Duration::from_secs(7 * 86_400);
        let mut expiry = Expiry(Arc::default());
        expiry.0.lock().wakers.insert((start + week, 0), Waker::noop().clone());
        assert_eq!(expiry.step(start), Some(week));
        assert_eq!(expiry.step(start + week), Some(Duration::ZERO));
        assert_eq!(expiry.step(start + week), None);
    }
}
