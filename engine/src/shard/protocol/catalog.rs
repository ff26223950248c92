//! Requests about orphans, policies and snapshots. They go to the shard that owns the manifest.

use super::queue::Admitted;
use crate::audit::AuditRecord;
use crate::error::{OrphanError, PolicyError, SnapshotError};
use crate::id::{Generation, LogId, SegmentId, StoreId, Topic, Uid};
use crate::manifest::ManifestError;
use crate::manifest::state::LogRecord;
use crate::pending::Answer;
use crate::policy::Fields;
use crate::removal::reclaim::evidence::Evidence;
use std::collections::BTreeMap;
use strandline_disk::{DiskError, Name};

pub type OrphanResponse<T> = Result<T, OrphanError>;

/// The observed state of a directory. It is quarantined only if it still matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedDirectory {
    /// Its contents.
    pub evidence: Evidence,
    /// Its ctime in Unix milliseconds.
    pub ctime_ms: u64,
}

/// The result of a quarantine request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuarantineOutcome {
    /// Quarantined under this uid.
    Held(Uid),
    /// The directory no longer exists.
    Absent,
}

/// The source of [`crate::ListedSegments`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listed {
    pub store: StoreId,
    pub whole: bool,
    pub segments: crate::manifest::state::ListedFiles,
    pub leaving: Vec<SegmentId>,
    pub making: Vec<SegmentId>,
}

/// A quarantined orphan in the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldRecord {
    pub uid: Uid,
    pub segment: SegmentId,
    pub until_ms: u64,
}

/// The result of deleting orphans whose quarantine has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PurgeReport {
    /// The orphans deleted.
    pub gone: Vec<Uid>,
    /// The orphans kept for a later attempt, with the reason.
    pub kept: Vec<(Uid, String)>,
}

pub enum OrphanRequest {
    Listed {
        reply: Answer<OrphanResponse<Listed>>,
    },
    /// Quarantines directories.
    Quarantine {
        directories: Vec<(String, ObservedDirectory)>,
        hold_until_ms: u64,
        reply: Answer<OrphanResponse<Vec<OrphanResponse<QuarantineOutcome>>>>,
    },
    /// Lists quarantined orphans.
    Held {
        reply: Answer<OrphanResponse<Vec<HeldRecord>>>,
    },
    /// Restores an orphan and returns its name.
    Restore {
        uid: Uid,
        reply: Answer<OrphanResponse<String>>,
    },
    /// Deletes those whose quarantine has ended.
    Purge {
        uids: Vec<Uid>,
        /// The caller must have checked that the clock is trusted.
        now_ms: u64,
        reply: Answer<OrphanResponse<PurgeReport>>,
    },
}

impl From<ManifestError> for OrphanError {
    fn from(error: ManifestError) -> OrphanError {
        OrphanError::Operation(error.into())
    }
}

/// A change for [`PolicyAdmin::change`](crate::PolicyAdmin::change).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyChange {
    /// Define a policy, fully replacing any of the same name.
    Define {
        /// Its name.
        name: String,
        /// The complete set of fields.
        fields: Fields,
    },
    /// Delete a policy.
    Delete {
        /// Its name.
        name: String,
        /// Delete it even if topics are bound to it. Their data then stops expiring.
        forced: bool,
    },
    /// Bind a topic to a policy, replacing any previous binding.
    Bind {
        /// The topic.
        topic: Topic,
        /// The policy's name.
        name: String,
    },
    /// Remove a topic's binding.
    Unbind {
        /// The topic.
        topic: Topic,
    },
    /// Replace all global values.
    SetGlobal {
        /// The complete set of fields.
        fields: Fields,
    },
}

/// The acknowledgement of a durable policy change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// Why the audit record is not yet written. The change took effect; its record is written with the next one.
    pub unaudited: Option<DiskError>,
}

/// The result of a policy change.
pub type PolicyResponse = Result<Changed, PolicyError>;

pub struct PolicyRequest {
    pub change: PolicyChange,
    /// The requester, for the audit log.
    pub actor: String,
    pub reply: Answer<PolicyResponse>,
    pub admitted: Admitted,
}

/// A request to write an audit record.
pub struct AuditRequest {
    /// The shard fills in the time.
    pub record: Box<AuditRecord>,
    pub reply: Answer<PolicyResponse>,
    pub admitted: Admitted,
}

pub type SnapshotResponse = Result<(), SnapshotError>;

/// A snapshot step, sent to the shard that owns the manifest.
pub enum SnapshotRequest {
    /// Creates the snapshot directory, which must not exist.
    Begin { name: Name, reply: Answer<SnapshotResponse> },
    /// Removes the `stale` links, and writes the snapshot's manifest and then its marker.
    End {
        name: Name,
        logs: BTreeMap<LogId, LogRecord>,
        stale: Vec<(SegmentId, Generation)>,
        reply: Answer<SnapshotResponse>,
    },
}
