//! Runs a shard on a thread of the application, so that its appends need no thread hop.

use crate::shard::protocol::Queue;
use crate::shard::{Shard, ShardState, Woken};
use std::cell::RefCell;
use std::os::fd::OwnedFd;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use strandline_disk::real::RealDisk;
use strandline_disk::{Disk, DiskError, Wait};

/// An open shard. Its fields are dropped in this order.
pub(super) struct Running {
    pub shard: Shard<RealDisk>,
    pub _closes: CloseOnDrop,
    pub disk: RealDisk,
}

/// Fails outstanding requests however a shard ends.
pub(super) struct CloseOnDrop(pub Arc<Queue>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        if !self.0.outlives_shard() {
            self.0.close();
        }
        self.0.abandon();
    }
}

/// Signals to the store that a shard has released its resources.
#[derive(Default)]
pub(super) struct Exit(pub Arc<OnceLock<()>>);

impl Exit {
    /// Records that the shard runs on this thread.
    fn claim_thread(&self) {
        DRIVEN.with_borrow_mut(|driven| {
            driven.retain(|exit| exit.get().is_none());
            driven.push(self.0.clone());
        });
    }
}

impl Drop for Exit {
    fn drop(&mut self) {
        let _ = self.0.set(());
    }
}

thread_local! {
    /// The exit signals of the shards that this thread has started.
    static DRIVEN: RefCell<Vec<Arc<OnceLock<()>>>> = const { RefCell::new(Vec::new()) };
}

/// Whether waiting for `exit` on this thread would wait forever.
pub(super) fn is_driven_here(exit: &Arc<OnceLock<()>>) -> bool {
    exit.get().is_none()
        && DRIVEN.try_with(|driven| driven.borrow().iter().any(|own| Arc::ptr_eq(own, exit))) == Ok(true)
}

/// A shard that [`Store::open_driven`](crate::Store::open_driven) has not started yet. Send it to its thread.
#[must_use = "dropping it fails the open"]
pub struct ShardStarter {
    pub(super) index: usize,
    pub(super) open: Box<dyn FnOnce() -> Option<Running> + Send>,
    pub(super) exit: Exit,
}

impl ShardStarter {
    /// The shard's number, as [`Store::shard_of`](crate::Store::shard_of) gives it.
    #[must_use]
    pub fn index(&self) -> usize {
        self.index
    }

    /// Recovers the shard on this thread. `None` if that failed; the store's open then returns the error.
    #[must_use]
    pub fn start(self) -> Option<ShardDriver> {
        let mut running = (self.open)()?;
        self.exit.claim_thread();
        let woken = Woken::new(false, running.disk.doorbell());
        running.shard.share_thread(woken.clone());
        running.shard.gather_for(Duration::ZERO); // Producers on this thread cannot run meanwhile.
        Some(ShardDriver { running: Some((running, self.exit)), woken })
    }

    /// Runs the shard on a thread of its own.
    pub(super) fn run_alone(self) {
        let Some(running) = (self.open)() else { return };
        self.exit.claim_thread();
        let woken = Woken::new(false, running.disk.doorbell());
        ShardDriver { running: Some((running, self.exit)), woken }.run();
    }
}

/// A shard on the current thread. Keep driving it until the store is closed: other shards may wait for it.
///
/// On this thread, await results and never block on them, or nothing drives the shard. Dropping the driver stops the
/// shard as a crash would. Dropping the store here closes it in the background.
#[must_use = "the shard stops when this is dropped"]
pub struct ShardDriver {
    running: Option<(Running, Exit)>,
    woken: Arc<Woken>,
}

impl ShardDriver {
    /// Drives the shard until `future` is ready, sleeping while both wait. `None` if the shard stopped first.
    pub fn block_on<F: Future>(&mut self, future: F) -> Option<F::Output> {
        let (mut future, waker) = (std::pin::pin!(future), Waker::from(self.woken.clone()));
        self.woken.set();
        loop {
            if self.woken.take()
                && let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker))
            {
                return Some(output);
            }
            self.running.as_ref()?;
            self.step(|running| Ok((running.shard.turn()? == ShardState::Open).then_some(())));
        }
    }

    /// Drives the shard until the store is closed.
    pub fn run(mut self) {
        self.block_on(std::future::pending::<()>());
    }

    /// Does all work that is ready, without sleeping. Call it again when [`ShardDriver::readiness`] is readable, or
    /// after the returned time. `None` once the shard has stopped.
    pub fn poll(&mut self) -> Option<Duration> {
        let _ = self.woken.take();
        self.step(|Running { shard, disk, .. }| {
            disk.doorbell().awake();
            disk.turn(Wait::No)?;
            (shard.advance() == ShardState::Open).then(|| shard.submit()).transpose()
        })
        .inspect(|_| Woken::set_away(true))
    }

    /// A descriptor for the application's event loop; see [`ShardDriver::poll`].
    ///
    /// # Errors
    /// The shard has stopped, or uses the POSIX backend, where only `block_on` and `run` work.
    pub fn readiness(&self) -> std::io::Result<OwnedFd> {
        self.running.as_ref().ok_or_else(|| std::io::Error::other("the shard has stopped"))?.0.disk.readiness()
    }

    /// Drops the shard if `step` fails or returns `None`.
    fn step<T>(&mut self, step: impl FnOnce(&mut Running) -> Result<Option<T>, DiskError>) -> Option<T> {
        Woken::set_away(false);
        let (running, _) = self.running.as_mut()?;
        let outcome = step(running).inspect_err(|error| running.shard.abort(error)).ok().flatten();
        if outcome.is_none() {
            self.running = None;
        }
        outcome
    }
}

impl std::fmt::Debug for ShardStarter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ShardStarter({})", self.index)
    }
}

impl std::fmt::Debug for ShardDriver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShardDriver").finish_non_exhaustive()
    }
}
