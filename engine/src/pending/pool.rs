//! Runs blocking calls on a bounded number of threads, which end when nothing is queued.

use crate::outlined;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

pub(super) const THREAD_NAME: &str = "strandline-call";

type Call = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct PoolState {
    threads: usize,
    queue: VecDeque<Call>,
}

#[derive(Default)]
struct PoolShared {
    state: Mutex<PoolState>,
    queued: Condvar,
}

/// A pool of up to `THREADS` threads. Each waits `IDLE_MS` for another call, which is cheaper than starting a thread.
#[derive(Default)]
pub struct Pool<const THREADS: usize, const IDLE_MS: u64 = 0>(Arc<PoolShared>);

impl<const THREADS: usize, const IDLE_MS: u64> std::fmt::Debug for Pool<THREADS, IDLE_MS> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Pool({THREADS} threads)")
    }
}

impl<const THREADS: usize, const IDLE_MS: u64> Pool<THREADS, IDLE_MS> {
    /// As [`unblock`](super::unblock).
    pub fn run<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
        &self,
        call: F,
    ) -> impl Future<Output = T> + Send + 'static + use<THREADS, IDLE_MS, T, F> {
        let (sender, receiver) = futures_channel::oneshot::channel();
        let idle = Duration::from_millis(IDLE_MS);
        if let Err(call) = submit(&self.0, Box::new(move || drop(sender.send(call()))), THREADS, idle) {
            submit_for_later(&self.0, call, THREADS, idle);
        }
        async { receiver.await.expect("the call panicked") }
    }

    /// Like [`Pool::run`], but returns `None` if the pool has no thread and none can be started.
    pub fn try_run<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
        &self,
        call: F,
    ) -> Option<impl Future<Output = T> + Send + 'static + use<THREADS, IDLE_MS, T, F>> {
        let (sender, receiver) = futures_channel::oneshot::channel();
        submit(&self.0, Box::new(move || drop(sender.send(call()))), THREADS, Duration::from_millis(IDLE_MS)).ok()?;
        Some(async { receiver.await.expect("the call panicked") })
    }
}

/// Returns the call if no thread would run it.
fn submit(shared: &Arc<PoolShared>, call: Call, threads_max: usize, idle: Duration) -> Result<(), Call> {
    let mut state = shared.state.lock().unwrap_or_else(PoisonError::into_inner);
    if state.threads < threads_max {
        match outlined::spawn(THREAD_NAME, server(shared, idle)) {
            Ok(_) => state.threads += 1,
            Err(_) if state.threads == 0 => return Err(call),
            Err(_) => {}
        }
    }
    state.queue.push_back(call);
    drop(state);
    if !idle.is_zero() {
        shared.queued.notify_one();
    }
    Ok(())
}

/// Queues a call for a thread that starts once the process's limit allows it.
fn submit_for_later(shared: &Arc<PoolShared>, call: Call, threads_max: usize, idle: Duration) {
    let mut state = shared.state.lock().unwrap_or_else(PoisonError::into_inner);
    state.queue.push_back(call);
    if state.threads == threads_max {
        return shared.queued.notify_one();
    }
    state.threads += 1;
    drop(state);
    super::spawn_when_possible(THREAD_NAME, server(shared, idle));
}

/// The work of one thread.
fn server(shared: &Arc<PoolShared>, idle: Duration) -> Call {
    let shared = shared.clone();
    Box::new(move || {
        while let Some(call) = next(&shared, idle) {
            // The caller learns of a panic from the dropped sender.
            drop(catch_unwind(AssertUnwindSafe(call)));
        }
    })
}

/// Takes the next call. If none arrives within `idle`, it removes the thread from the count.
fn next(shared: &PoolShared, idle: Duration) -> Option<Call> {
    let mut state = shared.state.lock().unwrap_or_else(PoisonError::into_inner);
    if !idle.is_zero() {
        let waited = shared.queued.wait_timeout_while(state, idle, |state| state.queue.is_empty());
        state = waited.unwrap_or_else(PoisonError::into_inner).0;
    }
    let call = state.queue.pop_front();
    state.threads -= usize::from(call.is_none());
    call
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pending::block_on;

    #[test]
    fn the_pool_keeps_its_thread_limit_and_survives_panics() {
        let pool = Pool::<2>::default();
        (0..2).for_each(|_| drop(pool.run(|| panic!("on purpose"))));
        let gate = Arc::new(Mutex::new(()));
        let closed = gate.lock().expect("unlocked");
        let calls = Vec::from_iter((0..100).map(|_| {
            let gate = gate.clone();
            pool.run(move || gate.lock().map(|_| std::thread::current().id()).expect("unlocked"))
        }));
        drop(closed);
        let threads: std::collections::HashSet<_> = calls.into_iter().map(block_on).collect();
        assert!(threads.len() <= 2, "{threads:?}");
    }
}
