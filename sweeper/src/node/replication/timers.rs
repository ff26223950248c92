//! Deadlines for futures, on any runtime. Few are ever reached, so setting one rarely wakes the thread.

use crate::sync::lock;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};
use strandline::outlined;

/// The thread wakes at least this often, and ends once it finds no deadline.
const SLEEP_MAX: Duration = Duration::from_secs(1);

type Key = (Instant, u64);

#[derive(Default)]
struct State {
    wakers: BTreeMap<Key, Waker>,
    count: u64,
    /// When the thread wakes next. `None` if no thread is running.
    wakes_at: Option<Instant>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
pub(super) struct Timers(Arc<Shared>);

struct Timer<'a> {
    shared: &'a Arc<Shared>,
    deadline: Instant,
    registered: Option<(Key, Waker)>,
}

impl Timers {
    /// `None` if `work` is not complete in time.
    pub async fn within<F: Future>(&self, timeout: Duration, work: F) -> Option<F::Output> {
        let Some(deadline) = Instant::now().checked_add(timeout) else { return Some(work.await) };
        let mut timer = Timer { shared: &self.0, deadline, registered: None };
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
        if Instant::now() >= self.deadline {
            return Poll::Ready(());
        }
        if self.registered.as_ref().is_some_and(|(_, known)| known.will_wake(waker)) {
            return Poll::Pending;
        }
        // Dropped after the lock is released, since that runs the application's code.
        let _replaced;
        let mut state = lock(&self.shared.state);
        state.count += 1;
        let key = self.registered.as_ref().map_or((self.deadline, state.count), |(key, _)| *key);
        _replaced = (state.wakers.insert(key, waker.clone()), self.registered.replace((key, waker.clone())));
        match state.wakes_at {
            Some(at) if at <= self.deadline => return Poll::Pending,
            Some(_) => self.shared.changed.notify_one(),
            None => {
                let shared = self.shared.clone();
                // Without the thread, the call could only wait forever.
                if outlined::spawn("strandline-timers", Box::new(move || shared.run())).is_err() {
                    return Poll::Ready(());
                }
            }
        }
        state.wakes_at = Some(self.deadline);
        Poll::Pending
    }
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        let _waker = self.registered.as_ref().and_then(|(key, _)| lock(&self.shared.state).wakers.remove(key));
    }
}

impl Shared {
    fn run(&self) {
        let mut state = lock(&self.state);
        let mut last_count = 0;
        while !state.wakers.is_empty() || std::mem::replace(&mut last_count, state.count) != state.count {
            let now = Instant::now();
            if let Some(due) = state.wakers.first_entry().filter(|first| first.key().0 <= now) {
                let waker = due.remove();
                drop(state);
                waker.wake();
                state = lock(&self.state);
                continue;
            }
            let next = state.wakers.keys().next().map_or(now + SLEEP_MAX, |(at, _)| (now + SLEEP_MAX).min(*at));
            state.wakes_at = Some(next);
            state = self.changed.wait_timeout(state, next - now).unwrap_or_else(PoisonError::into_inner).0;
        }
        state.wakes_at = None;
    }
}
