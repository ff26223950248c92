//! The results and the status of tiered storage.

use antidote::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline::remote::RemoteError;
use strandline::{OpenError, OperationError, PolicyError, Topic};

/// An error of tiered storage.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TierError {
    /// A request failed, or the prefix is not this store's.
    #[error(transparent)]
    Remote(#[from] RemoteError),
    /// The store could not read a segment or record a step.
    #[error(transparent)]
    Store(#[from] OperationError),
    /// The policies could not be read.
    #[error(transparent)]
    Policies(#[from] PolicyError),
    /// A restored store could not be created.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The store was opened without a bucket.
    #[error("the store has no bucket: set remote.url")]
    NoBucket,
}

/// The result of a pass.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct TierReport {
    /// Segments uploaded.
    pub uploaded: u64,
    /// Their logical bytes.
    pub uploaded_bytes: u64,
    /// Segments whose local files were released.
    pub evicted: u64,
    /// Segments whose objects were deleted.
    pub deleted: u64,
    /// Objects deleted that were not in the manifest.
    pub leftovers_deleted: u64,
    /// A per-pass limit left work for the next pass.
    pub has_more: bool,
    /// What stopped the pass or one of its segments. Later passes retry.
    pub error: Option<TierError>,
    /// The boot time in ms at which something is due even if the store does not change.
    pub(super) due_ms: Option<u64>,
}

impl TierReport {
    /// Keeps the first error.
    pub(super) fn fail(&mut self, error: impl Into<TierError>) {
        self.error.get_or_insert(error.into());
    }

    /// Returns the value, or records the error as `fail` does.
    pub(super) fn note<T>(&mut self, result: Result<T, impl Into<TierError>>) -> Option<T> {
        result.map_err(|error| self.fail(error)).ok()
    }

    pub(super) fn note_due(&mut self, boot_ms: u64) {
        self.due_ms = Some(self.due_ms.map_or(boot_ms, |due_ms| due_ms.min(boot_ms)));
    }

    pub(super) fn has_progressed(&self) -> bool {
        self.uploaded + self.evicted + self.deleted > 0
    }
}

impl std::fmt::Display for TierReport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.error.iter().try_for_each(|error| writeln!(f, "failed: {error}"))?;
        let TierReport { uploaded, evicted, deleted, leftovers_deleted, .. } = self;
        writeln!(
            f,
            "segments: {uploaded} uploaded, {evicted} evicted, {deleted} deleted; {leftovers_deleted} leftover objects deleted"
        )
    }
}

/// Totals over all passes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierCounts {
    /// Logical bytes uploaded.
    pub uploaded_bytes: u64,
    /// Segments evicted.
    pub evicted: u64,
    /// Segments whose objects were deleted.
    pub deleted: u64,
    /// Passes with an error.
    pub failed: u64,
}

/// Where the sealed segments of a topic or a store are, in logical bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierUsage {
    /// In the bucket, with or without a local copy.
    pub uploaded_bytes: u64,
    /// Only in the bucket.
    pub remote_only_bytes: u64,
    /// Waiting for their upload, or for the catalog that lists them.
    pub backlog_bytes: u64,
    /// When the oldest segment of the backlog was sealed, in Unix milliseconds.
    pub backlog_since_ms: Option<u64>,
}

impl TierUsage {
    pub(super) fn add(&mut self, other: &TierUsage) {
        self.uploaded_bytes += other.uploaded_bytes;
        self.remote_only_bytes += other.remote_only_bytes;
        self.backlog_bytes += other.backlog_bytes;
        self.backlog_since_ms = self.backlog_since_ms.into_iter().chain(other.backlog_since_ms).min();
    }

    /// How long the oldest segment has waited for its upload, or 0.
    #[must_use]
    pub fn backlog_age_ms(&self, now_ms: u64) -> u64 {
        self.backlog_since_ms.map_or(0, |since_ms| now_ms.saturating_sub(since_ms))
    }
}

/// The state of tiered storage. A pass updates it before it waits for the bucket, so it stays current in an outage.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierStatus {
    /// The URL of the store's prefix in the bucket.
    pub url: String,
    /// Whether the store was restored read-only.
    pub is_read_only: bool,
    /// All topics together.
    pub total: TierUsage,
    /// Each topic that has something in the bucket or waiting for it.
    pub topics: BTreeMap<Topic, TierUsage>,
    /// Removed segments whose objects are still in the bucket.
    pub pending_deletions: u64,
    /// Segments that are in the bucket but not in the manifest, as of the last listing.
    pub leftovers: u64,
    /// Evicted segments that lack an object, as of the last listing.
    pub missing: u64,
    /// Why the last pass failed, if it did.
    pub error: Option<String>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct SharedStatus(Arc<Mutex<TierStatus>>);

impl SharedStatus {
    pub(crate) fn lock(&self) -> MutexGuard<'_, TierStatus> {
        self.0.lock()
    }
}
