//! Requests about orphans, policies and snapshots. They go to the shard that owns the manifest.

use super::queue::Admitted;
use crate::audit::AuditRecord;
use crate::error::{OrphanError, PolicyError, SnapshotError};
use crate::id::{LogId, SegmentId, StoreId, Topic, Uid};
use crate::manifest::ManifestError;
use crate::manifest::state::LogRecord;
use crate::pending::Answer;
use crate::policy::{Fields, Gate};
use crate::removal::reclaim::evidence::Evidence;
use std::collections::BTreeMap;
use strandline_disk::{DiskError, Name};

/// What is answered.
pub type OrphanAnswer<T> = Result<T, OrphanError>;

/// A directory as it was seen: what is given up must still be that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sighted {
    /// What its files said.
    pub evidence: Evidence,
    /// Its ctime, wall ms.
    pub ctime_ms: u64,
}

/// What became of a directory that was to be given up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GivenUp {
    /// It waits in the trash, under this uid.
    Held(Uid),
    /// It was gone already.
    Absent,
}

/// A part of what the manifest lists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listed {
    /// Which store it is.
    pub store: StoreId,
    /// The manifest was whole when it was read. With one damaged copy nothing is swept.
    pub whole: bool,
    /// Its segments, and the uid of the file of each.
    pub segments: Vec<(SegmentId, Uid)>,
    /// Segments that were given up and still stand in their places.
    pub leaving: Vec<SegmentId>,
    /// Segments that are being made: they stand in their places, and the manifest hears of them when they are whole.
    pub making: Vec<SegmentId>,
    /// Where to go on, when there is more.
    pub next: Option<LogId>,
}

/// An orphan that waits in the trash, as the manifest says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldRecord {
    /// The uid under which it waits.
    pub uid: Uid,
    /// The segment whose name it had.
    pub segment: SegmentId,
    /// Until when, wall ms.
    pub until_ms: u64,
}

/// What became of orphans whose hold was over.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LetGo {
    /// Those that are gone for good.
    pub gone: Vec<Uid>,
    /// Those that stay, and why. They are tried again.
    pub kept: Vec<(Uid, String)>,
}

/// What is asked about orphans.
pub enum OrphanAsked {
    /// Which segments there are.
    Listed {
        /// Only the logs behind this one.
        after: Option<LogId>,
        /// Who waits for it.
        answer: Answer<OrphanAnswer<Listed>>,
    },
    /// Give directories up.
    GiveUp {
        /// Their names, and what was seen of each.
        directories: Vec<(String, Sighted)>,
        /// They may not be removed before, wall ms.
        hold_until_ms: u64,
        /// Who waits for it: he is told of each, in their order.
        answer: Answer<OrphanAnswer<Vec<OrphanAnswer<GivenUp>>>>,
    },
    /// Which ones wait.
    Held {
        /// Who waits for it.
        answer: Answer<OrphanAnswer<Vec<HeldRecord>>>,
    },
    /// Take one back.
    Restore {
        /// Which.
        uid: Uid,
        /// Who waits for it: he is told its name.
        answer: Answer<OrphanAnswer<String>>,
    },
    /// Remove those of these for good whose hold is over.
    LetGo {
        /// Which.
        uids: Vec<Uid>,
        /// What time it is, wall ms. Whoever says so has looked whether the clock can be believed.
        now_ms: u64,
        /// Who waits for it.
        answer: Answer<OrphanAnswer<LetGo>>,
    },
}

impl From<ManifestError> for OrphanError {
    fn from(error: ManifestError) -> OrphanError {
        OrphanError::Verb(error.into())
    }
}

/// What is to be changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PolicyChange {
    /// Define a policy; one of that name is replaced whole.
    Define {
        /// Its name.
        name: String,
        /// All that it is to say.
        fields: Fields,
    },
    /// Delete a policy.
    Delete {
        /// Its name.
        name: String,
        /// Also when topics are bound to it: they hold their data then.
        forced: bool,
    },
    /// Bind a topic to a policy, instead of the one that it was bound to.
    Bind {
        /// The topic.
        topic: Topic,
        /// The policy's name.
        name: String,
    },
    /// Bind a topic to no policy.
    Unbind {
        /// The topic.
        topic: Topic,
    },
    /// Set what applies where a policy does not say: all of it.
    SetGlobal {
        /// All that it is to say.
        fields: Fields,
    },
    /// Finish an upgrade.
    Finalize {
        /// What that opens.
        gate: Gate,
    },
}

/// A change that was done, durably.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// Why the audit log does not say so yet. The change stands all the same, and the line is written with the next one.
    pub unaudited: Option<DiskError>,
}

/// What a change is answered.
pub type PolicyAnswer = Result<Changed, PolicyError>;

/// A change, and who wants it.
pub struct PolicyAsked {
    /// What is to be changed.
    pub change: PolicyChange,
    /// Who wants it, for the audit log: a user, or `cli@` and a host.
    pub actor: String,
    /// Who waits for it.
    pub answer: Answer<PolicyAnswer>,
    /// Its share of the limits.
    pub admitted: Admitted,
}

/// A line for the audit log.
pub struct Noted {
    /// What it says, but for the time.
    pub record: Box<AuditRecord>,
    /// Who waits for it to be said.
    pub answer: Answer<PolicyAnswer>,
    /// Its share of the limits.
    pub admitted: Admitted,
}

/// What a step towards a snapshot is answered.
pub type SnapshotAnswer = Result<(), SnapshotError>;

/// What is asked of the shard that keeps the manifest.
pub enum SnapshotAsked {
    /// Make its directory. Nothing may be there.
    Begin {
        /// Its name.
        name: Name,
        /// Who waits for it.
        answer: Answer<SnapshotAnswer>,
    },
    /// Write its manifest, and then its marker.
    End {
        /// Its name.
        name: Name,
        /// What is in it.
        logs: BTreeMap<LogId, LogRecord>,
        /// Who waits for it.
        answer: Answer<SnapshotAnswer>,
    },
}
