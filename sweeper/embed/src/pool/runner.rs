//! Runs the drivers of a store's pools on one thread, and lets a job run without any other.

use super::inbox::Pool;
use crate::{Result, Strandline};
use antidote::Mutex;
use futures_channel::mpsc::{UnboundedSender, unbounded};
use futures_util::future::{AbortHandle, BoxFuture, abortable, join_all};
use futures_util::{FutureExt, StreamExt};
use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use strandline::pending::{block_on, block_until};

/// A close waits this long for the pools to end their leases. Those that are left count as cut short.
const RELEASE_TIME: Duration = Duration::from_secs(10);

/// Counts at the [`Gate`] until it is dropped.
pub(super) struct Permit {
    _count: Arc<()>,
}

/// Admits any number of ordinary jobs, or one that runs alone. Only the runner's thread asks it.
#[derive(Default)]
pub(super) struct Gate {
    ordinary: Arc<()>,
    alone: Arc<()>,
    reserved: Arc<()>,
}

impl Gate {
    pub(super) fn admit(&self, is_alone: bool) -> Option<Permit> {
        let is_used = |count: &Arc<()>| Arc::strong_count(count) > 1;
        let (own, other) = if is_alone { (&self.alone, &self.ordinary) } else { (&self.ordinary, &self.reserved) };
        (!is_used(&self.alone) && !is_used(other)).then(|| Permit { _count: own.clone() })
    }

    /// Keeps further ordinary jobs out, so that one that has to run alone gets its turn.
    pub(super) fn reserve(&self) -> Permit {
        Permit { _count: self.reserved.clone() }
    }
}

struct Thread {
    drivers: UnboundedSender<BoxFuture<'static, ()>>,
    abort: AbortHandle,
    handle: JoinHandle<()>,
}

impl Thread {
    fn start() -> std::io::Result<Thread> {
        let (drivers, receiver) = unbounded::<BoxFuture<'static, ()>>();
        // A driver that panics ends its own pool.
        let (all, abort) =
            abortable(receiver.for_each_concurrent(None, |driver| AssertUnwindSafe(driver).catch_unwind().map(drop)));
        let handle = strandline::outlined::spawn("strandline-jobs", Box::new(|| _ = block_on(all)))?;
        Ok(Thread { drivers, abort, handle })
    }
}

#[derive(Default)]
struct State {
    /// Started with the first pool.
    thread: Option<Thread>,
    /// By queue and group.
    pools: HashMap<(String, String), Arc<Pool>>,
}

/// The pools of a store. Dropping it ends them.
#[derive(Default)]
pub(crate) struct Runner {
    state: Mutex<State>,
    gate: Arc<Gate>,
}

impl Runner {
    /// A group's pool, unless that is not `current`. Otherwise `create` returns a new one with its driver.
    pub(super) fn pool(
        &self,
        queue: &str,
        group: &str,
        is_current: impl Fn(&Pool) -> bool,
        create: impl FnOnce(Arc<Gate>) -> (Arc<Pool>, BoxFuture<'static, ()>),
    ) -> Result<Arc<Pool>> {
        let State { thread, pools } = &mut *self.state.lock();
        let key = (queue.to_owned(), group.to_owned());
        if let Some(pool) = pools.get(&key).filter(|pool| is_current(pool)) {
            return Ok(pool.clone());
        }
        let thread = match thread {
            Some(thread) => thread,
            None => thread.insert(Thread::start()?),
        };
        let (pool, driver) = create(self.gate.clone());
        // If the thread has ended, dropping the driver ends the pool.
        _ = thread.drivers.unbounded_send(driver);
        if pools.len() == pools.capacity() {
            pools.retain(|_, pool| pool.lock().check_running().is_ok());
        }
        pools.insert(key, pool.clone());
        Ok(pool)
    }
}

impl Strandline {
    /// Before this node stops leading: ends the leases of its replicated queues, so that their jobs are not suspected of a
    /// crash. Those queues lease no job until they are promoted again.
    #[doc(hidden)]
    pub async fn release_jobs(&self) {
        let Ok(services) = self.services() else { return };
        let mut pools = Vec::from_iter(services.pools.state.lock().pools.values().cloned());
        drop(services);
        pools.retain(|pool| pool.table.stored_role().is_some());
        join_all(pools.iter().map(|pool| pool.release())).await;
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        let State { thread, pools } = self.state.get_mut();
        let Some(Thread { abort, handle, .. }) = thread.take() else { return };
        // A waker that the thread has called may have dropped the store's last handle.
        if handle.thread().id() == std::thread::current().id() {
            return abort.abort();
        }
        block_until(join_all(pools.values().map(|pool| pool.release())), Some(Instant::now() + RELEASE_TIME));
        abort.abort();
        _ = handle.join();
    }
}

impl std::fmt::Debug for Runner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Runner")
    }
}
