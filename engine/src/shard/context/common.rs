//! State shared by all shards. They share a root directory and a device, so a failed flush affects all of them.

use super::clock::StoreClock;
use super::flushes::Flushes;
use super::reopen_state::ReopenState;
use crate::format::manifest::ScrubCursor;
use crate::id::{SegmentId, Uid};
use crate::journal::replay::Replayed;
use crate::removal::pool::spares::Spares;
use crate::removal::reclaim::pending::Outgoing;
use crate::removal::reclaim::release::FileRelease;
use crate::removal::reclaim::trash::CachedInspection;
use crate::removal::workers::services::StoreServices;
use antidote::{Mutex, MutexGuard};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use strandline_disk::DiskError;

#[derive(Debug, Default)]
pub struct CommonState {
    pub(crate) enforcement: Arc<crate::policy::Enforcement>,
    pub(crate) policies: Option<crate::manifest::PublishedPolicies>,
    pub failures: Failures,
    pub flushes: Flushes,
    pub(crate) routing: crate::route::Routing,
    /// What journal replay found, for the recovery of the logs.
    pub(crate) replayed: Mutex<Replayed>,
    /// State shared with the background threads, including the I/O scheduler and the keyring.
    pub services: Arc<StoreServices>,
    claimed: Mutex<BTreeSet<SegmentId>>,
    /// Quarantined orphans, excluding those being moved in or out.
    pub held: OrphanSet,
    /// Orphans being moved into quarantine.
    pub arriving: OrphanSet,
    /// One manifest copy was damaged on open.
    pub degraded: bool,
    pub clock: Arc<StoreClock>,
    pub scrub: ScrubRound,
    pub remote: Arc<crate::segment::remote::RemoteCache>,
    /// Segments whose file is damaged, and those whose objects are due for a scrub.
    pub damaged_files: super::suspects::Suspects,
    pub unscrubbed_objects: super::suspects::Suspects,
    /// Whether an eviction was delayed by the application's hold on a log.
    pub awaits_hold: AtomicBool,
    pub manifest_commits: AtomicU64,
    /// The topics of created and deleted logs.
    pub log_changes: Arc<crate::manifest::changes::TopicChanges>,
    /// Whether its shards have stopped. What was decided from their state must not reach their successors.
    pub(crate) has_ended: AtomicBool,
    logs: AtomicUsize,
}

#[derive(Debug, Default)]
pub struct OrphanSet(Mutex<HashMap<Uid, Option<CachedInspection>>>);

impl OrphanSet {
    fn uids(&self) -> MutexGuard<'_, HashMap<Uid, Option<CachedInspection>>> {
        self.0.lock()
    }

    /// Adds an orphan; `cached` saves a later inspection. Returns false if it was already present.
    pub fn put(&self, uid: Uid, cached: Option<CachedInspection>) -> bool {
        self.uids().insert(uid, cached).is_none()
    }

    /// Removes an orphan. Returns `None` if it was not present.
    pub fn take(&self, uid: Uid) -> Option<Option<CachedInspection>> {
        self.uids().remove(&uid)
    }

    pub fn has(&self, uid: Uid) -> bool {
        self.uids().contains_key(&uid)
    }
}

/// The exclusive right to create or delete these segments' directories.
#[derive(Debug)]
pub struct Claim {
    common: Arc<CommonState>,
    segments: Vec<SegmentId>,
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut claimed = self.common.claimed.lock();
        // Claims never overlap.
        for segment in &self.segments {
            claimed.remove(segment);
        }
    }
}

impl CommonState {
    #[must_use]
    pub(crate) fn new(spares: Spares, reopen_state: &ReopenState) -> CommonState {
        let ReopenState { clock, scheduler, keyring, policies, enforcement, log_changes, .. } = reopen_state.clone();
        let mut services = StoreServices::new(spares, scheduler);
        services.keyring = keyring;
        CommonState {
            services: Arc::new(services),
            clock,
            policies: Some(policies),
            enforcement,
            log_changes,
            ..CommonState::default()
        }
    }

    #[must_use]
    pub fn with_trash(self, held: BTreeSet<Uid>, degraded: bool) -> CommonState {
        let held = held.into_iter().map(|uid| (uid, None)).collect();
        CommonState { held: OrphanSet(Mutex::new(held)), degraded, ..self }
    }

    #[must_use]
    pub fn with_scrub(self, cursor: Option<ScrubCursor>) -> CommonState {
        CommonState { scrub: ScrubRound::open(cursor), ..self }
    }

    pub(crate) fn replayed(&self) -> MutexGuard<'_, Replayed> {
        self.replayed.lock()
    }

    /// Claims directories, since one being created looks orphaned until the manifest lists it. Fails with the segment
    /// that is already claimed.
    pub fn claim(self: &Arc<CommonState>, segments: Vec<SegmentId>) -> Result<Claim, SegmentId> {
        let mut claimed = self.claimed.lock();
        if let Some(taken) = segments.iter().find(|segment| claimed.contains(segment)) {
            return Err(taken.clone());
        }
        claimed.extend(segments.iter().cloned());
        Ok(Claim { common: self.clone(), segments })
    }

    /// Queues released files that have no readers for removal.
    pub fn give(&self, released: Vec<FileRelease>) {
        self.services.inbox.put(released.into_iter().map(|file| Outgoing::new(file, &self.services.pending)));
    }

    /// Records a failed flush outside the shards. Each shard checks this before acknowledging.
    pub fn note_failed_flush(&self, source: &DiskError) {
        if !source.is_full() {
            self.failures.note(source, u64::MAX);
        }
    }

    /// Segments being created or deleted.
    pub fn claimed(&self) -> Vec<SegmentId> {
        self.claimed.lock().iter().cloned().collect()
    }

    /// Counts a new log, or returns false at the limit.
    pub fn reserve_log_slot(&self, limit: usize) -> bool {
        let taken =
            self.logs.try_update(Ordering::Relaxed, Ordering::Relaxed, |logs| (logs < limit).then_some(logs + 1));
        taken.is_ok()
    }

    pub fn log_count(&self) -> usize {
        self.logs.load(Ordering::Relaxed)
    }

    pub fn release_log_slot(&self, topic: &crate::id::Topic) {
        self.logs.fetch_sub(1, Ordering::Relaxed);
        self.log_changes.note(Some(topic));
    }

    pub fn add_recovered_logs(&self, count: usize) {
        self.logs.fetch_add(count, Ordering::Relaxed);
    }
}

/// The count of failed flushes, and the latest error.
#[derive(Debug, Default)]
pub struct Failures {
    count: AtomicU64,
    last: Mutex<Option<DiskError>>,
}

impl Failures {
    /// Records a failed flush. Returns the caller's new `seen` count, which advances only if it was current.
    pub fn note(&self, source: &DiskError, seen: u64) -> u64 {
        *self.last.lock() = Some(source.clone());
        let before = self.count.fetch_add(1, Ordering::AcqRel);
        if before == seen { before + 1 } else { seen }
    }

    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    /// The count and the last failure, when there were more than `seen`.
    pub fn since(&self, seen: u64) -> Option<(u64, DiskError)> {
        let count = self.count();
        if count == seen {
            return None;
        }
        let last = self.last.lock().clone();
        last.map(|source| (count, source))
    }
}

/// The progress of the latest scrub round.
#[derive(Debug, Default)]
pub struct ScrubRound(Mutex<Option<ScrubCursor>>);

impl ScrubRound {
    #[must_use]
    pub fn open(cursor: Option<ScrubCursor>) -> ScrubRound {
        ScrubRound(Mutex::new(cursor))
    }

    #[must_use]
    pub fn cursor(&self) -> Option<ScrubCursor> {
        self.0.lock().clone()
    }

    pub fn note(&self, cursor: ScrubCursor) {
        *self.0.lock() = Some(cursor);
    }
}
