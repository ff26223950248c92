//! One store of a node, with its workers and all state that is derived from it. It knows nothing of other drives.

mod backup;
mod epochs;
mod failures;
mod intent;
mod lifecycle;
mod listing;
mod maintenance;
mod migrate;
mod missing;
mod offsets;
mod problems;
mod rolling;
mod state;
mod stuck;
mod watch;

pub use intent::{is_unfinished, reencode_intent};
pub(super) use lifecycle::{EDITS_PER_COMMIT, Exclusive, is_unused};
pub(super) use listing::Topics;
pub use offsets::Committed;
pub(super) use offsets::{Author, GroupChange, GroupCursor, Purge, may_be_queue, record_lost_offsets};
pub use rolling::Rolling;
pub(super) use watch::Supervisor;

use super::catalog::Catalog;
use super::error::{NodeError, Reason, Result};
use crate::node::atomic::IntentLog;
use crate::passes::schedule::Sweeper;
use std::any::Any;
use std::collections::HashMap;

use antidote::Mutex;
use std::sync::{Arc, Weak};
use strandline::outlined::boxed_send;
use strandline::pending::{Pool, block_on};
use strandline::{Store, Topic};

/// A single thread that runs calls in order, which exits after 20 ms without one.
pub(super) type SerialThread = Pool<1, 20>;

/// A handle to one drive of a node. Clones share its state.
#[derive(Clone, Debug)]
pub struct Drive {
    pub(super) number: usize,
    pub(super) store: Arc<Store>,
    state: Arc<DriveState>,
}

/// A drive's shared state. The store holds it, so it survives when all `Node` handles are dropped.
#[derive(Debug, Default)]
pub(super) struct DriveState {
    sweeper: Mutex<Weak<Sweeper>>,
    workers: Mutex<maintenance::Workers>,
    /// The latest catalog. It is locked while the next is built.
    catalog: Mutex<Arc<Catalog>>,
    lifecycle: lifecycle::Lifecycle,
    offsets: offsets::Offsets,
    intents: Arc<IntentLog>,
    watched: watch::Watched,
    probes: failures::Probes,
    files: missing::Files,
    /// Why the master keys would not open the store, when they were last read.
    key_error: Mutex<Option<String>>,
    /// Whether the file system had no free inodes at the last check.
    lacked_inodes: Mutex<bool>,
    /// The segment sizes that policies have set.
    segment_bytes: Mutex<HashMap<Topic, u64>>,
    /// These calls stay in order even if their caller has stopped waiting.
    serial_calls: SerialThread,
    calls: Pool<4>,
}

impl Drive {
    pub(super) fn new(number: usize, store: Arc<Store>, state: Arc<DriveState>) -> Drive {
        Drive { number, store, state }
    }

    /// Its number in the drive layout.
    pub fn number(&self) -> usize {
        self.number
    }

    /// Its store.
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Its sweeper, if one runs.
    pub fn sweeper(&self) -> Option<Arc<Sweeper>> {
        self.state.sweeper.lock().upgrade()
    }

    pub(super) fn intents(&self) -> &Arc<IntentLog> {
        &self.state.intents
    }

    /// Fails while the drive has the record of an unfinished atomic write, which the other drives depend on.
    pub(super) fn check_atomic_writes(&self) -> Result<()> {
        let unfinished =
            |why| Reason::BadDrive.because(format!("{} has an unfinished atomic write: {why}", self.name()));
        self.intents().problem().map_or(Ok(()), |why| Err(unfinished(why)))
    }

    pub(super) fn name(&self) -> String {
        format!("drive {} ({})", self.number, self.store.config().root.display())
    }

    pub(super) fn offline(&self) -> NodeError {
        let cause = self.failure().unwrap_or("it was being recovered".to_owned());
        Reason::DriveOffline.because(format!("{} is offline: {cause}", self.name()))
    }

    /// Runs a blocking call, and stops waiting for it if the drive is taken offline.
    pub fn call<T: Send + 'static>(&self, call: impl FnOnce(&Drive) -> Result<T> + Send + 'static) -> Result<T> {
        if !self.can_go_offline() {
            return call(self);
        }
        block_on(self.run_on(&self.state.calls, erase(call))).map(restore)
    }

    /// Like [`Drive::call`], but async. Once polled, the call runs even if the future is dropped.
    pub(super) async fn call_async<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Drive) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        boxed_send(self.run_on(&self.state.calls, erase(call))).await.map(restore)
    }

    /// Like [`Drive::call`], but async, and runs after all calls that it queued earlier.
    pub(super) async fn call_in_order<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Drive) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        boxed_send(self.run_on(&self.state.serial_calls, erase(call))).await.map(restore)
    }

    async fn run_on<const THREADS: usize, const IDLE: u64>(
        &self,
        pool: &Pool<THREADS, IDLE>,
        call: Call,
    ) -> Result<Output> {
        if !self.store.is_available() {
            return Err(self.offline());
        }
        let drive = self.clone();
        let _in_flight = self.state.watched.calls.clone();
        let Some(running) = pool.try_run(move || call(&drive)) else {
            let why = format!("{} waits for a thread: the process is at its limit, so try again", self.name());
            return Err(Reason::DriveOffline.because(why));
        };
        let result = self.store.unless_offline(running).await;
        result.unwrap_or_else(|| Err(self.offline()))
    }
}

/// A call without its types, so that [`Drive::run_on`] is not compiled for each.
type Call = Box<dyn FnOnce(&Drive) -> Result<Output> + Send>;
type Output = Box<dyn Any + Send>;

fn erase<T: Send + 'static>(call: impl FnOnce(&Drive) -> Result<T> + Send + 'static) -> Call {
    Box::new(|drive| Ok(Box::new(call(drive)?)))
}

fn restore<T: 'static>(output: Output) -> T {
    *output.downcast().expect("the type that the call returns")
}
