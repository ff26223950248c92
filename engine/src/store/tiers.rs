//! The store's part of tiered storage, for the sweeper that drives it. Nothing here blocks.

use super::encryption::change_keys;
use super::serve::{drive, options};
use super::store::Store;
use crate::batch::ReadMemory;
use crate::config::CheckedConfig;
use crate::encryption::{KeyId, Keyring, StoredKey};
use crate::error::{OpenError, OperationError, ReadError};
use crate::format::manifest::Edit;
use crate::format::object::Objects;
use crate::format::remote_edit::RemoteEdit;
use crate::format::segment::{SegmentHeader, SegmentState};
use crate::id::{LogId, Offset, SegmentId, StoreId, Topic};
use crate::layout;
use crate::log::eviction::Eviction;
use crate::log::shared::Bounds;
use crate::manifest::state::{Stage, State};
use crate::manifest::{identity, page};
use crate::pending::{Answer, Pending, pair};
use crate::removal::workers::upload_reader::ExportRequest;
use crate::segment::export::Export;
use crate::segment::salvage::Predecessors;
use crate::shard::CommonState;
use crate::shard::Suspects;
use crate::shard::protocol::{
    Class, Command, KeyChange, Loss, OpenedLog, Operation, OperationResult, Queue, Repaired, Sealed, Uploaded, shard_of,
};
use bytes::Bytes;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use strandline_disk::Disk;
use strandline_disk::real::RealDisk;

/// A store's tiering operations. The handle can outlive the store.
#[derive(Clone, Debug)]
pub struct Tiers {
    queues: Vec<Arc<Queue>>,
    common: Arc<CommonState>,
    is_roll_age_configured: bool,
}

impl Store {
    /// The operations of tiered storage, for the sweeper.
    #[must_use]
    pub fn tiers(&self) -> Tiers {
        let is_roll_age_configured = self.config().segment_max_age != Some(crate::config::SEGMENT_MAX_AGE_DEFAULT);
        Tiers { is_roll_age_configured, ..Tiers::new(self.queues().cloned().collect(), self.common()) }
    }
}

impl super::Log {
    /// Which of its records are only in the bucket.
    #[must_use]
    pub fn eviction(&self) -> &Eviction {
        &self.shared.eviction
    }
}

impl Tiers {
    /// For simulations.
    #[must_use]
    pub fn new(queues: Vec<Arc<Queue>>, common: Arc<CommonState>) -> Tiers {
        Tiers { queues, common, is_roll_age_configured: false }
    }

    /// Whether the store's settings have another `segment_max_age` than the default.
    #[must_use]
    pub fn is_roll_age_configured(&self) -> bool {
        self.is_roll_age_configured
    }

    /// For reporting the upload backlog.
    #[must_use]
    pub fn scheduler(&self) -> &crate::scheduler::Scheduler {
        &self.common.services.scheduler
    }

    /// A counter that grows whenever the manifest's state may have changed.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.common.manifest_commits.load(Ordering::Relaxed)
    }

    /// Whether a manifest copy was damaged at open, so that the state may lack something.
    #[must_use]
    pub fn is_degraded(&self) -> bool {
        self.common.degraded
    }

    /// The manifest's durable state.
    pub fn state(&self) -> Pending<OperationResult<(StoreId, State)>> {
        self.state_of(None)
    }

    /// Like [`Tiers::state`]. With `only`, it copies just that log, the policies and the bucket's ownership claim.
    /// Copying everything can stall a shard.
    pub fn state_of(&self, only: Option<LogId>) -> Pending<OperationResult<(StoreId, State)>> {
        self.queues[0].request(Class::Maintenance, |reply, admitted| Command::State { only, reply, admitted })
    }

    /// Whether the store has a bucket, or has had one.
    #[must_use]
    pub fn is_used(&self) -> bool {
        !self.common.remote.url().is_empty()
    }

    /// Commits entries atomically. Evictions must go through [`Tiers::evict`].
    pub fn commit(&self, entries: impl IntoIterator<Item = RemoteEdit>) -> Pending<OperationResult<()>> {
        if self.common.has_ended.load(Ordering::SeqCst) {
            return pair().1;
        }
        let entries = Vec::from_iter(entries.into_iter().map(Edit::Remote));
        for entry in &entries {
            if let Edit::Remote(RemoteEdit::Moved { segment: SegmentId { log, seq }, uid, tier, .. }) = entry {
                let segment = Uploaded { seq: *seq, uid: *uid, tier: *tier };
                self.queue_of(log).push(Command::Uploading { log: log.clone(), segment });
            }
        }
        self.queues[0].request(Class::Maintenance, |reply, admitted| Command::Commit { entries, reply, admitted })
    }

    /// Starts reading a segment whose upload `state` records, into buffers from `memory`.
    #[must_use]
    pub fn export((store, state): (StoreId, &State), segment: &SegmentId, memory: &ReadMemory) -> Option<Export> {
        let log = state.logs.get(&segment.log)?;
        let record = log.segments.get(&segment.seq)?;
        let Stage::Sealed { opening, closing } = record.stage else { return None };
        let header = SegmentHeader {
            uid: record.uid,
            store,
            state: SegmentState::Live,
            segment: segment.clone(),
            generation: record.generation,
            base: opening.base,
            opened_at_ms: opening.opened_at_ms,
            epoch: log.epoch,
            size: record.size,
            look_ahead: record.look_ahead,
        };
        Some(Export::new(header, record.objects()?, closing.end, closing.sealed_at_ms, memory.clone()))
    }

    /// Reads and verifies the next part.
    pub fn read_part(&self, export: Export) -> Pending<OperationResult<(Export, Bytes)>> {
        let (reply, pending) = pair();
        self.common.services.exports.put([ExportRequest(export, reply)]);
        pending
    }

    /// Releases the local files of uploaded segments, and returns how many.
    pub fn evict(&self, log: &LogId, segments: Vec<Uploaded>) -> Pending<OperationResult<usize>> {
        self.run(log, |reply| Operation::Evict { segments, reply })
    }

    /// Seals the active segment.
    pub fn seal(&self, log: &LogId) -> Pending<OperationResult<Sealed>> {
        self.run(log, |reply| Operation::Seal { at: None, reply })
    }

    /// The log's current high watermark. The one in the manifest can be a minute old.
    ///
    /// # Errors
    /// The store is overloaded or closed.
    pub async fn high_watermark(&self, log: &LogId) -> OperationResult<Option<Offset>> {
        Ok(self.find(log).await?.and_then(|opened| opened.shared.replica.high_watermark()))
    }

    /// The offset up to which the application lets a log be evicted. Records a delay if that is less than `wanted`.
    ///
    /// # Errors
    /// The store is overloaded or closed.
    pub async fn evictable_end(&self, log: &LogId, wanted: Offset) -> OperationResult<Offset> {
        // Ignore the application's hold on eviction while appends are rejected: ending it may need an append.
        let holds_apply = self.common.services.gauge.stage() != crate::Stage::Hard;
        let opened = self.find(log).await?.filter(|_| holds_apply);
        let end = opened.map_or(wanted, |opened| opened.shared.eviction.held_from());
        self.common.awaits_hold.fetch_or(end < wanted, Ordering::Relaxed);
        Ok(end)
    }

    /// Whether the application has delayed an eviction since the last call.
    #[must_use]
    pub fn take_awaits_hold(&self) -> bool {
        self.common.awaits_hold.swap(false, Ordering::Relaxed)
    }

    /// Segments whose file a read or a scrub found damaged.
    #[must_use]
    pub fn damaged_files(&self) -> &Suspects {
        &self.common.damaged_files
    }

    /// Segments of which a scrub has checked only the file.
    #[must_use]
    pub fn unscrubbed_objects(&self) -> &Suspects {
        &self.common.unscrubbed_objects
    }

    /// Rebuilds a damaged file from its copy in the bucket, or else from `published`, the upload from before a rewrite,
    /// if that loses no record.
    pub fn heal(&self, segment: &SegmentId, published: Option<Objects>) -> Pending<OperationResult<Repaired>> {
        let predecessors = Box::new(Predecessors { published, candidates: Vec::new() });
        self.run(&segment.log, |reply| Operation::Repair { seq: segment.seq, loss: Loss::Refused, predecessors, reply })
    }

    /// Restores the topic keys whose files were lost from the bucket's `catalog`, except those of deleted topics.
    /// Returns their topics.
    ///
    /// # Errors
    /// A key cannot be stored, or a topic was deleted meanwhile.
    pub async fn restore_keys(&self, catalog: &State) -> OperationResult<Vec<Topic>> {
        let destructions = self.common.services.keyring.destructions();
        let (_, state) = self.state().await?;
        let present: HashSet<_> = HashSet::from_iter(state.keys.iter().map(|key| (&key.topic, key.wrapped.id)));
        let mut restored = Vec::new();
        for key in catalog.keys.iter().filter(|key| !present.contains(&(&key.topic, key.wrapped.id))) {
            let mut is_needed = state.shares_segment_with(catalog, &key.topic);
            for log in state.logs.keys().filter(|log| log.topic == key.topic) {
                is_needed = is_needed || self.may_use_key(log, key.wrapped.id).await?;
            }
            if is_needed {
                change_keys(&self.queues[0], KeyChange::Restore(Box::new(key.clone()), destructions)).await?;
                restored.push(key.topic.clone());
            }
        }
        Ok(restored)
    }

    /// Reads a log up to the first batch that has this key.
    async fn may_use_key(&self, id: &LogId, key: KeyId) -> OperationResult<bool> {
        let Some(OpenedLog { number: log, shared }) = self.find(id).await? else { return Ok(false) };
        let Bounds { start: mut offset, end, .. } = shared.bounds();
        let queue = self.queue_of(id);
        while offset < end {
            let admitted = queue.wait_for_admission(Class::Read).await.ok_or(OperationError::Closed)?;
            let (reply, pending) = pair();
            queue.push(Command::Read { log, offset, bytes: 1 << 20, past_durable: false, reply, admitted });
            offset = match pending.await {
                Ok(read) if read.batches().iter().any(|batch| batch.key() == Some(key)) => return Ok(true),
                Ok(read) if read.next() > offset => read.next(),
                Err(ReadError::Corrupt { to: next, .. } | ReadError::OutOfRange { earliest: next, .. })
                    if next > offset =>
                {
                    next
                }
                Ok(_) | Err(ReadError::OutOfRange { .. } | ReadError::Deleted { .. }) => break,
                Err(error) => return Err(OperationError::Read(Box::new(error))),
            };
        }
        Ok(false)
    }

    fn find(&self, log: &LogId) -> Pending<OperationResult<Option<OpenedLog>>> {
        let command = |reply, admitted| Command::FindLog { log: log.clone(), reply, admitted };
        self.queue_of(log).request(Class::Maintenance, command)
    }

    fn queue_of(&self, log: &LogId) -> &Arc<Queue> {
        &self.queues[shard_of(log, self.queues.len())]
    }

    fn run<T>(
        &self,
        log: &LogId,
        operation: impl FnOnce(Answer<OperationResult<T>>) -> Operation,
    ) -> Pending<OperationResult<T>> {
        if self.common.has_ended.load(Ordering::SeqCst) {
            return pair().1;
        }
        let command = |reply, admitted| Command::OfLog { log: log.clone(), operation: operation(reply), admitted };
        self.queue_of(log).request(Class::Maintenance, command)
    }
}

/// Creates a store from a catalog. `claim` runs once the directory is locked and known to be empty, and returns the
/// state.
///
/// # Errors
/// The directory is not empty, `claim` failed, or an I/O error occurred.
pub fn create_from_state<E: From<OpenError>>(
    config: &CheckedConfig,
    claim: impl FnOnce() -> Result<(StoreId, State), E>,
) -> Result<(), E> {
    let disk = prepare_root(config)?;
    let (store, state) = claim()?;
    Ok(write_state(&disk, config, store, &state)?)
}

/// Replaces the manifest of the unfinished copy of a snapshot at `root`. It is not atomic.
///
/// # Errors
/// Any I/O error.
pub fn replace_manifest(root: &std::path::Path, store: StoreId, state: &State) -> Result<(), OpenError> {
    let config = crate::Config { backend: crate::Backend::Posix, ..crate::Config::new(root) }.check()?;
    let disk = RealDisk::open(root, &options(&config)).map_err(|error| OpenError::Setup(Arc::new(error)))?;
    let replace = async {
        let name = layout::plain(layout::MANIFEST_DIRECTORY);
        let directory = strandline_disk::transfer::open_directory(&disk, &disk.root(), &name).await?;
        crate::manifest::load::create(&disk, &directory, store, (state, manifest_bytes(&config, state))).await
    };
    Ok(drive(&disk, replace)??)
}

fn manifest_bytes(config: &CheckedConfig, state: &State) -> u64 {
    (2 * page::bytes_at_most(state.reserved_bytes())).next_power_of_two().max(config.manifest_bytes)
}

fn prepare_root(config: &CheckedConfig) -> Result<RealDisk, OpenError> {
    let disk = RealDisk::open(&config.root, &options(config)).map_err(|error| OpenError::Setup(Arc::new(error)))?;
    drive(&disk, identity::prepare_root(&disk, config))??;
    Ok(disk)
}

fn write_state(disk: &RealDisk, config: &CheckedConfig, store: StoreId, state: &State) -> Result<(), OpenError> {
    let bytes = manifest_bytes(config, state);
    Ok(drive(disk, identity::make(disk, &disk.root(), layout::FORMAT_FILE, store, (state, bytes)))??)
}

/// Checks that the configured master keys, if any, open the topic keys of a catalog.
///
/// # Errors
/// As opening the store would.
pub fn check_master_keys(config: &CheckedConfig, state: State) -> Result<(), OpenError> {
    let keyring = Keyring::default();
    for record in state.keys {
        keyring.insert(StoredKey { record, file: 0, is_marked: false, needs_repair: false, key: None });
    }
    let checked = config.key_provider().map(|provider| keyring.set_masters(provider.master_keys()?)).transpose();
    checked.map(drop).map_err(OpenError::Key)
}

/// Fails if this would create a store whose bucket already has an owner. The root is then most likely the mount point of a
/// missing drive, and the new store would assign the owner's offsets again.
pub(super) fn refuse_used_bucket(config: &crate::config::CheckedConfig) -> Result<(), OpenError> {
    let Some(bucket) = config.bucket() else { return Ok(()) };
    // Opening reports a root that cannot be read.
    if config.root.join(crate::layout::FORMAT_FILE).try_exists().unwrap_or(true) {
        return Ok(());
    }
    let reason = match crate::pending::block_on(bucket.get(crate::format::object::OWNER_KEY, None)) {
        Err(error) if error.kind == crate::remote::RemoteErrorKind::NotFound => return Ok(()),
        Err(error) => format!("cannot be checked for another store ({error}): try again once it can be read"),
        Ok(_) => "belongs to another store: mount that store's drive, run `strandline restore`, or use an empty prefix"
            .to_owned(),
    };
    Err(OpenError::BucketInUse { root: config.root.clone(), url: bucket.url().to_owned(), reason })
}
