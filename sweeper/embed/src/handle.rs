//! The open store and its shutdown.

use crate::calls::Calls;
use strandline::outlined::boxed_send;
use strandline_sweeper::node::Node;

use crate::monitoring::Exporters;
use crate::root::Claim;
use crate::{Error, Leader, Result};
use antidote::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use strandline::Store;
use strandline::pending::{spawn_when_possible, unblock};
use strandline_sweeper::schedule::Sweeper;

/// The parts of an open store. They stop in the order of the fields.
#[derive(Debug)]
pub(crate) struct Services {
    pub pools: crate::pool::Runner,
    #[cfg(feature = "ops")]
    pub admin: crate::admin::Admin,
    pub exporters: Exporters,
    pub node: Node,
}

impl Services {
    /// Runs a call of the engine, which may create partitions that consumers wait for.
    pub(crate) fn announcing<T>(&self, call: impl FnOnce() -> T) -> T {
        let version = self.node.version();
        let result = call();
        if self.node.version() != version {
            self.node.announce_partitions();
        }
        result
    }

    fn is_on_shard_thread(&self) -> bool {
        self.node.all_drives().iter().any(|drive| drive.store().is_on_shard_thread())
    }

    fn close(self: Arc<Self>, calls: &Calls) -> Result<()> {
        let store = self.node.store().clone();
        let node = self.node.without_workers();
        drop(wait_for_sole_owner(self, calls));
        while node.is_shared() {
            calls.cancel();
            std::thread::sleep(Duration::from_millis(1));
        }
        let may_hang = node.home().can_go_offline();
        drop(node);
        // Closing the drives has a deadline, and leaves a hung one behind.
        if may_hang && !store.is_available() {
            return Ok(());
        }
        Ok(wait_for_sole_owner(store, calls).close()?)
    }
}

fn wait_for_sole_owner<T>(mut shared: Arc<T>, calls: &Calls) -> T {
    loop {
        calls.cancel();
        match Arc::try_unwrap(shared) {
            Ok(value) => return value,
            Err(still_shared) => shared = still_shared,
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// `None` once the store is closed.
type Open = Option<(Claim, Arc<Services>)>;

#[derive(Debug)]
struct State {
    open: Mutex<Open>,
    calls: Calls,
    /// The nodes that have a name, by their IDs.
    addresses: Mutex<HashMap<u64, Leader>>,
}

impl Drop for State {
    fn drop(&mut self) {
        let open = self.open.get_mut();
        // Stopping the services waits for the shards, so it must not run on one.
        if let Some((_, services)) = open.take_if(|(_, services)| services.is_on_shard_thread()) {
            spawn_when_possible("strandline-close", Box::new(|| drop(services)));
        }
    }
}

/// An open store with its maintenance running. Clones share it. It closes with [`Strandline::close`], or when the last
/// clone and the last of its logs are dropped.
#[derive(Clone, Debug)]
pub struct Strandline(Arc<State>);

impl Strandline {
    pub(crate) fn new(claim: Claim, services: Services) -> Strandline {
        let open = Mutex::new(Some((claim, Arc::new(services))));
        Strandline(Arc::new(State { open, calls: Calls::default(), addresses: Mutex::default() }))
    }

    /// Calls the engine or the sweeper directly. Closing waits for the call, so do not close inside it. Of several
    /// drives, it gets the first that opened, and cannot open the partitions of the others: use
    /// [`Strandline::with_drive_of`] or [`Strandline::with_each_drive`].
    pub fn with<T>(&self, call: impl FnOnce(&Store, &Sweeper) -> T) -> Result<T> {
        let services = self.services()?;
        Ok(services.announcing(|| call(services.node.store(), services.node.sweeper().expect("the builder starts it"))))
    }

    /// Like [`Strandline::with`], on another thread. Up to 32 such calls run at once.
    pub async fn with_async<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Store, &Sweeper) -> T + Send + 'static,
    ) -> Result<T> {
        let handle = self.clone();
        let running = self.node()?.unblock_application(move || handle.with(call));
        running.await
    }

    /// Stops the admin server and maintenance, and closes the store for all clones. It waits for [`Strandline::with`].
    /// Streams from [`Log::follow`](crate::Log::follow) end, and other calls fail with
    /// [`Closed`](crate::ErrorKind::Closed). In an `on_ready` callback it returns at once, and the store closes in the background.
    ///
    /// ```
    /// # use strandline_embed::{ErrorKind, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// store.close()?;
    /// assert_eq!(log.append("late").unwrap_err().kind(), ErrorKind::Closed);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Closed`] if a clone has closed it already. After [`Error::Close`], durable records are still safe.
    pub fn close(self) -> Result<()> {
        let services = self.take()?;
        if services.is_on_shard_thread() {
            spawn_when_possible("strandline-close", Box::new(move || _ = services.close(&self.0.calls)));
            return Ok(());
        }
        services.close(&self.0.calls)
    }

    /// The non-blocking form of [`Strandline::close`]. Once polled, it finishes even if the future is dropped.
    pub async fn close_async(self) -> Result<()> {
        let services = self.take()?;
        unblock(move || services.close(&self.0.calls)).await
    }

    /// Runs a call that holds the store across an await, so that a close can cancel it.
    pub(crate) async fn call<T: 'static, F>(&self, call: impl FnOnce(Node) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let future = boxed_send(call(self.node()?));
        self.0.calls.run(future).await
    }

    pub(crate) fn services(&self) -> Result<Arc<Services>> {
        self.state().as_ref().map(|(_, services)| services.clone()).ok_or(Error::Closed)
    }

    /// Runs a blocking call on another thread. Once polled, it finishes even if the future is dropped.
    pub(crate) async fn unblock<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Strandline) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let handle = self.clone();
        let running = self.node()?.unblock(move || call(&handle));
        running.await
    }

    /// A handle without the workers, so that dropping it never waits for them.
    #[doc(hidden)]
    pub fn node(&self) -> Result<Node> {
        Ok(self.services()?.node.without_workers())
    }

    pub(crate) fn addresses(&self) -> MutexGuard<'_, HashMap<u64, Leader>> {
        self.0.addresses.lock()
    }

    fn take(&self) -> Result<Arc<Services>> {
        self.state().take().map(|(_, services)| services).ok_or(Error::Closed)
    }

    fn state(&self) -> MutexGuard<'_, Open> {
        self.0.open.lock()
    }
}
