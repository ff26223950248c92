//! Reopens a failed store in place, through the ordinary recovery. Its handles stay valid, and meanwhile fail with
//! `ShardGone`. The sweeper's `Node` decides when.

use super::keyed::KeyRule;
use super::{Appending, Log, Store, serve};
use crate::error::{AppendError, OpenError};
use crate::format::block::StoreFormat;
use crate::id::{LogId, StoreId};
use crate::layout;
use crate::log::Receipt;
use crate::manifest::ManifestError;
use crate::manifest::identity::another_store;
use crate::shard::protocol::{OpenedLog, Queue};
use futures_util::future::{Either, select};
use std::io::{self, Read};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use strandline_disk::{BLOCK, DiskError, Doorbell, Errno};

impl Store {
    /// The ID of the store in a directory, if it has one. Changes nothing.
    pub fn id_at(root: &Path) -> io::Result<Option<StoreId>> {
        let mut block = [0; BLOCK];
        match std::fs::File::open(root.join(layout::FORMAT_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?.read_exact(&mut block)?,
        }
        StoreFormat::decode(&block).map(|format| Some(format.store)).map_err(|why| io::Error::other(why.to_string()))
    }

    /// A store that waits for its first [`Store::reopen`], with handles for the logs that it should have. No I/O.
    pub fn unopened(options: crate::Config, id: StoreId, logs: &[LogId]) -> Result<(Store, Vec<Log>), OpenError> {
        let store = Store::new(options)?;
        store.reopen_state.id.get_or_init(|| id);
        store.supervise();
        let logs = logs.iter().map(|log| store.handle(log.clone(), expect_log(store.queue_of(log), log))).collect();
        Ok((store, logs))
    }

    /// A handle that is never available.
    pub fn unavailable_log(&self, id: &LogId) -> Log {
        let queue = Queue::new(self.config(), Doorbell::silent());
        queue.suspend();
        Log::new(id.clone(), expect_log(&queue, id), self.config(), queue, KeyRule::new(self.key_rules.clone()))
    }

    /// The store's ID.
    pub fn id(&self) -> StoreId {
        *self.reopen_state.id.get().expect("the ID is set before a store is returned")
    }

    /// Keeps handles valid when a shard dies. False if the application runs the shards, which cannot be restarted.
    pub fn supervise(&self) -> bool {
        self.queues().filter(|_| !self.is_driven).for_each(|queue| queue.set_supervised());
        !self.is_driven
    }

    /// Declares that the drive may hang. [`Log::unless_offline`] then watches for a suspension, at a cost per call.
    pub fn expect_hangs(&self) {
        self.queues().for_each(|queue| queue.set_may_hang());
    }

    /// Whether the store is neither suspended nor closed.
    pub fn is_available(&self) -> bool {
        self.queues().all(|queue| !queue.is_suspended() && !queue.is_closed())
    }

    /// Awaits `work`, unless the store is suspended first. A hung drive never completes it.
    pub async fn unless_offline<F: Future>(&self, work: F) -> Option<F::Output> {
        unless_suspended(self.manifest_queue(), work).await
    }

    /// Whether any request is waiting for its response.
    pub fn has_requests(&self) -> bool {
        self.queues().any(|queue| queue.outstanding() != (0, 0))
    }

    /// Describes the failure of the whole store, if there is one that lasts until it is reopened.
    pub fn lasting_failure(&self) -> Option<String> {
        if self.shards.load().iter().any(|shard| shard.thread.is_finished()) {
            return Some("a shard has stopped".to_owned());
        }
        if let Some(ManifestError::ReadOnly(error)) = self.session().as_ref().and_then(|open| open.edits.refusal()) {
            return Some(error.to_string());
        }
        let (_, flush) = self.common().failures.since(0)?;
        flush.is_device_failure().then(|| flush.to_string())
    }

    /// Why its open directory no longer works, as after its file system was shut down and mounted again. Blocks.
    pub fn directory_failure(&self) -> Option<DiskError> {
        self.root_reader()
            .ok()?
            .first_block(&[layout::FORMAT_FILE.as_ref()])
            .err()
            .filter(|error| error.errno == Errno::IO)
    }

    /// Rejects new requests until the store is reopened. Does not block.
    pub fn suspend(&self) {
        self.queues().for_each(|queue| queue.suspend());
    }

    /// Like [`Store::suspend`], but appends in flight fail at once. They may still be stored.
    pub fn suspend_hung(&self) {
        self.suspend();
        self.queues().for_each(|queue| queue.fail_overdue_appends());
    }

    /// Suspends the store, completes what is queued, and releases its directory.
    pub fn release(&self) {
        self.suspend();
        if let Some(stop) = self.end_session()
            && let Err(error) = stop()
        {
            tracing::debug!(%error, "the failed store did not close cleanly");
        }
    }

    /// Releases the store and recovers it. One thread at a time may call this or [`Store::release`].
    pub fn reopen(&self) -> Result<(), OpenError> {
        self.reopen_suspended().map(|()| self.resume())
    }

    /// Like [`Store::reopen`], but the store stays unavailable until [`Store::resume`]. Meanwhile it rejects only
    /// appends.
    pub fn reopen_suspended(&self) -> Result<(), OpenError> {
        self.release();
        // Check the ID first: taking the lock would write into an empty mount point.
        let found = Store::id_at(&self.config().root)
            .map_err(|error| OpenError::Identity { file: layout::FORMAT_FILE, reason: error.to_string() })?;
        if found != Some(self.id()) {
            return Err(another_store(self.id(), found));
        }
        self.start(None)?;
        self.reopen_state.log_changes.note(None);
        self.reopen_state.policies.note_recovery();
        Ok(())
    }

    /// Lets a suspended store accept requests.
    pub fn resume(&self) {
        self.queues().for_each(|queue| queue.resume());
    }

    /// Makes the handles of a released store fail as closed, and leaves its descriptor budget to other stores.
    pub fn close_handles(&self) {
        serve::close_handles(&self.queues);
        drop(self.take_descriptors());
    }

    /// While this is set, the sweeper starts no pass, because the store's policies may be outdated.
    pub fn set_passes_suspended(&self, is_held: bool) {
        self.passes_suspended.store(is_held, SeqCst);
    }

    /// Whether the sweeper must start no pass: passes were suspended, or the whole store is.
    pub fn passes_suspended(&self) -> bool {
        self.passes_suspended.load(SeqCst) || self.queues().any(|queue| queue.is_suspended())
    }
}

async fn unless_suspended<F: Future>(queue: &Queue, work: F) -> Option<F::Output> {
    match select(pin!(work), pin!(queue.until_suspended(true))).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(_) if queue.is_suspended() => None,
        Either::Right(((), work)) => Some(work.await),
    }
}

/// Registers a log that the next recovery should find, and returns the state for its handle.
fn expect_log(queue: &Queue, log: &LogId) -> OpenedLog {
    let mut handover = queue.handover();
    let survivor = handover.expect(log);
    OpenedLog { number: survivor.number, shared: survivor.shared.clone() }
}

impl Log {
    /// False while the log's drive is offline or being recovered. Its requests then fail with `ShardGone`, and its
    /// bounds may be outdated. The handle works again afterwards.
    #[must_use]
    #[inline]
    pub fn is_available(&self) -> bool {
        !self.queue.is_suspended()
    }

    /// False if recovery could not read its last segment. [`Log::latest`] may then lie below acknowledged records.
    #[must_use]
    pub fn is_end_known(&self) -> bool {
        self.shared.is_end_known()
    }

    /// Whether its bounds can be relied on.
    #[must_use]
    pub fn has_current_bounds(&self) -> bool {
        self.is_available() && self.is_end_known()
    }

    /// Whether its store is [supervised](Store::supervise), and so is reopened after a failure.
    #[must_use]
    pub fn is_supervised(&self) -> bool {
        self.queue.outlives_shard()
    }

    /// As [`Store::unless_offline`].
    pub async fn unless_offline<F: Future>(&self, work: F) -> Option<F::Output> {
        if self.queue.may_hang() { Box::pin(unless_suspended(&self.queue, work)).await } else { Some(work.await) }
    }

    /// Awaits an append. If its drive is one of several and hangs, this fails, and the append may still be stored.
    pub async fn outcome(&self, appending: Appending) -> Result<Receipt, AppendError> {
        self.unless_offline(appending).await.unwrap_or(Err(AppendError::ShardGone))
    }

    /// What a listing shows of a log that is not available.
    #[must_use]
    pub fn offline_info(&self) -> crate::LogInfo {
        let segment = crate::id::SegmentId { log: self.id().clone(), seq: Default::default() };
        let source = DiskError::new(strandline_disk::OperationKind::Open, "its drive", Errno::NODEV);
        crate::LogInfo {
            id: self.id().clone(),
            bounds: self.bounds(),
            epoch: self.shared.lineage.epoch(),
            fence: None,
            pinned: None,
            failed: Some(crate::error::LogFailure { segment, position: strandline_disk::Position(0), source }),
            cleaned: None,
            segment_max_age_ms: None,
            segments: Vec::new(),
        }
    }

    /// Whether both are handles of one log.
    #[must_use]
    pub fn is_same(&self, other: &Log) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }
}

impl OpenError {
    /// Whether another process or store holds the directory's lock.
    #[must_use]
    pub fn is_lock_held(&self) -> bool {
        matches!(self, OpenError::Setup(setup) if matches!(**setup, strandline_disk::host::SetupError::LockHeld { .. }))
    }
}
