//! Admin requests, shared by the CLI, the admin socket and the HTTP routes.

use crate::render::Forms;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use strandline::Fields;

/// An admin request. Each variant names its response type in [`wire`](crate::wire).
///
/// Topic names are escaped as in [`topic_text`](crate::topic_text).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "snake_case", deny_unknown_fields)]
pub enum AdminRequest {
    /// Lists topics and their segments: `Topics`.
    Topics {},
    /// Explains why each segment of a log is retained and when it expires: `Explained`.
    Explain {
        /// Topic name.
        topic: String,
        /// Partition number.
        range: u32,
    },
    /// Lists policies and bindings: `Policies`.
    Policies {},
    /// Returns a topic's effective policy and the origin of each value: `TopicPolicy`.
    TopicPolicy {
        /// Topic name.
        topic: String,
    },
    /// Creates or replaces a policy: `Done`.
    DefinePolicy {
        /// Policy name.
        name: String,
        /// Field values: exact numbers, or `null` for off. Duplicate fields are rejected.
        fields: Fields,
        /// Makes the change even if a value that topics would inherit endangers their records.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Replaces all global values, which policies inherit from: `Done`.
    SetGlobal {
        /// Field values: exact numbers, or `null` for off. Duplicate fields are rejected.
        fields: Fields,
        /// Makes the change even if a value that topics would inherit endangers their records.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Replaces a policy, unless it has changed since the caller read it: `Done`.
    ReplacePolicy {
        /// Policy name.
        name: String,
        /// Field values, as in [`AdminRequest::DefinePolicy`].
        fields: Fields,
        /// The `version` of the `StoredPolicy` that the caller read.
        version: String,
        /// Makes the change even if a value that topics would inherit endangers their records.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Deletes a policy: `Done`.
    DeletePolicy {
        /// Policy name.
        name: String,
        /// Delete even if topics are bound to the policy. Their data then stops expiring.
        force: bool,
    },
    /// Binds a topic to a policy: `Done`.
    BindPolicy {
        /// Topic name.
        topic: String,
        /// Policy name.
        policy: String,
        /// Makes the change even if a value that the topic would inherit endangers its records.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Removes a topic's binding: `Done`.
    UnbindPolicy {
        /// Topic name.
        topic: String,
        /// Makes the change even if a value that the topic would inherit endangers its records.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Reports what binding a topic to a policy would delete, without changing anything: `PolicyPreview`.
    PreviewPolicy {
        /// Topic name.
        topic: String,
        /// Policy name.
        policy: String,
    },
    /// Runs a retention pass: `Swept`.
    Sweep {
        /// Report what the pass would do without changing anything.
        dry_run: bool,
    },
    /// Runs a compaction pass: `Compacted`.
    Compact {
        /// Report what the pass would do without changing anything.
        dry_run: bool,
    },
    /// Lists quarantined orphans: `Orphans`.
    Orphans {},
    /// Moves a quarantined orphan back to its original path: `Done`.
    RestoreOrphan {
        /// UID of the quarantined directory.
        uid: String,
    },
    /// Permanently deletes an orphan before its quarantine ends: `Done`.
    DropOrphan {
        /// UID of the quarantined directory.
        uid: String,
    },
    /// Deletes a log's records below an offset: `Done`.
    Trim {
        /// Topic name.
        topic: String,
        /// Partition number. Required if the topic has several.
        range: Option<u32>,
        /// First offset to keep.
        before: u64,
    },
    /// Resets a seal time that is in the future to the current time: `Done`.
    Restamp {
        /// Segment directory name.
        segment: String,
    },
    /// Rebuilds a corrupt segment from its valid batches and keeps the original file: `Repaired`.
    Repair {
        /// Segment directory name.
        segment: String,
    },
    /// Takes a snapshot: `SnapshotTaken`.
    TakeSnapshot {
        /// Snapshot name.
        name: String,
    },
    /// Confirms that the wall clock is correct: `Done`.
    ConfirmClock {},
    /// Reports that the store has the current format, to which opening it for writing has migrated it: `Done`.
    Finalize {},
    /// Returns the capability report for the kernel, file system and drive.
    Capabilities {},
    /// Returns everything that an operator must act on, as strings. Those about a policy start with the log name.
    Warnings {},
    /// Creates a topic: `Done`.
    CreateTopic {
        /// Topic name.
        topic: String,
        /// Number of partitions.
        partitions: u32,
        /// The policy to bind it to.
        policy: Option<String>,
    },
    /// Permanently deletes a topic: `Done`.
    DeleteTopic {
        /// Topic name.
        topic: String,
    },
    /// Seals the active segments of a topic: `Done`.
    Seal {
        /// Topic name.
        topic: String,
        /// Partition number. All partitions if absent.
        range: Option<u32>,
    },
    /// Raises a topic's partition count: `Done`.
    AddPartitions {
        /// Topic name.
        topic: String,
        /// The new number of partitions.
        partitions: u32,
    },
    /// Changes some policy fields of a topic: `Done`.
    SetTopic {
        /// Topic name.
        topic: String,
        /// The new values.
        set: Fields,
        /// The fields that follow the global value again.
        inherit: Vec<String>,
        /// Makes the change even if a value that topics would inherit endangers their records.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
    },
    /// Deletes a consumer group with its offsets: `Done`.
    DeleteGroup {
        /// Group name.
        group: String,
    },
    /// Deletes a group's offsets in one topic: `Done`.
    DeleteOffsets {
        /// Group name.
        group: String,
        /// Topic name.
        topic: String,
    },
    /// Moves a group's offsets, and returns the old and the new ones.
    ResetOffsets(Reset),
    /// Lists the drives.
    Drives {},
    /// Adds, cordons, drains or retires a drive: `Done`.
    ChangeDrive {
        /// What to do.
        change: DriveChange,
    },
    /// Runs a request that covers one drive on every drive. Only routes build it, so a client cannot nest it.
    #[serde(skip)]
    OnEachDrive(Box<AdminRequest>),
    /// Takes a snapshot of every drive, and returns a `SnapshotTaken` for each.
    SnapshotNode {
        /// Snapshot name.
        name: String,
    },
    /// Lists the roles of partitions and the lag of their replicas.
    Replication {},
    /// Empties a replica, so that it copies its leader from the start: `Done`.
    ResetReplica {
        /// Topic name.
        topic: String,
        /// Partition number.
        partition: u32,
    },
    /// Lets a damaged or emptied copy lead: `Done`.
    AcceptLoss {
        /// Topic name.
        topic: String,
        /// Partition number.
        partition: u32,
    },
    /// Wraps the topic keys with the first master key, and returns its ID with a `Done`.
    RotateKeys {},
    /// Takes lost topic keys from the bucket, and returns their topics.
    RestoreKeys {},
    /// Returns how long the oldest file has been pending removal, in ms.
    PendingRemovalAge {},
    /// Returns the state of tiered storage.
    Tiers {
        /// The topic whose segments' locations are wanted.
        topic: Option<String>,
    },
    /// Returns records, for `dump --follow`.
    ReadRecords(ReadRecords),
}

/// A request to reset a group's offsets in one topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reset {
    /// Group name.
    pub group: String,
    /// Topic name.
    pub topic: String,
    /// All partitions if absent.
    pub range: Option<u32>,
    /// `earliest`, `latest`, an offset or an RFC 3339 time.
    pub to: String,
    /// Report the new offsets without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// A change to the drives of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, clap::Subcommand)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum DriveChange {
    /// Add an empty directory as a new drive, or take back a drive that was restored, rolled back or moved to it.
    #[command(after_help = "Example:\n  strandline drive add /mnt/nvme1/strandline")]
    Add {
        /// Data directory.
        path: PathBuf,
        /// Take back a drive even if that drops newer records: uploads that it lacks, or logs that a restored node lacks.
        #[arg(long)]
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        discard_newer: bool,
    },
    /// Keep new partitions off a drive.
    #[command(after_help = "Example:\n  strandline drive cordon 1")]
    Cordon {
        /// Drive number, from `drive list`.
        drive: usize,
        /// Let it get new partitions again.
        #[arg(long)]
        undo: bool,
    },
    /// Cordon a drive and move its partitions to the others. The node must be stopped.
    #[command(after_help = "Example:\n  strandline drive drain 1")]
    Drain {
        /// Drive number, from `drive list`.
        drive: usize,
    },
    /// Remove a drained drive from the node.
    #[command(after_help = "Example:\n  strandline drive retire 1")]
    Retire {
        /// Drive number, from `drive list`.
        drive: usize,
        /// Permanently give up the records and offsets of an offline drive, or of failed partitions. They start empty elsewhere.
        #[arg(long)]
        discard: bool,
        /// Do not ask for confirmation.
        #[arg(long, requires = "discard")]
        yes: bool,
    },
    /// Create the partitions that a restored drive lacks, without their records. This deletes its logs of deleted topics, and any other log that has the name of such a partition.
    #[command(after_help = "Example:\n  strandline drive recreate 1")]
    Recreate {
        /// Drive number, from `drive list`.
        drive: usize,
    },
}

/// A request for the next records of a topic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReadRecords {
    /// Topic name.
    pub topic: String,
    /// All partitions if absent.
    pub range: Option<u32>,
    /// Each partition that has been read before, with its next offset.
    pub next: Vec<(u32, u64)>,
    /// The starting offset of the other partitions, or their end if absent.
    pub from: Option<u64>,
    /// How to show keys and values.
    pub forms: Forms,
}

/// A caller's permission level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Read-only requests, including dry runs.
    Reader,
    /// All requests.
    Administrator,
}

/// What a request does to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Nothing, so it never migrates a stopped store.
    Reads,
    /// It changes only what a dry run keeps in memory, so a dry run shows whether the store would refuse it.
    Edits,
    /// It may also write snapshots, key files, other directories or the bucket, or rewrite segments.
    Writes,
}

impl AdminRequest {
    /// The minimum role for this request.
    #[must_use]
    pub fn needs(&self) -> Role {
        let returns_records = matches!(self, AdminRequest::ReadRecords(_));
        if self.effect() == Effect::Reads && !returns_records { Role::Reader } else { Role::Administrator }
    }

    /// Decides for every interface which requests only read.
    pub(crate) fn effect(&self) -> Effect {
        use AdminRequest::*;
        match self {
            Topics {}
            | Explain { .. }
            | Policies {}
            | TopicPolicy { .. }
            | PreviewPolicy { .. }
            | Orphans {}
            | Capabilities {}
            | Warnings {}
            | Drives {}
            | Replication {}
            | PendingRemovalAge {}
            | Tiers { .. }
            | ReadRecords(_)
            | Sweep { dry_run: true }
            | Compact { dry_run: true }
            | ResetOffsets(Reset { dry_run: true, .. }) => Effect::Reads,
            DefinePolicy { .. }
            | SetGlobal { .. }
            | ReplacePolicy { .. }
            | DeletePolicy { .. }
            | BindPolicy { .. }
            | UnbindPolicy { .. }
            | RestoreOrphan { .. }
            | DropOrphan { .. }
            | Trim { .. }
            | Restamp { .. }
            | CreateTopic { .. }
            | DeleteTopic { .. }
            | Seal { .. }
            | AddPartitions { .. }
            | SetTopic { .. }
            | DeleteGroup { .. }
            | DeleteOffsets { .. }
            | ResetOffsets(Reset { dry_run: false, .. })
            | ResetReplica { .. }
            | AcceptLoss { .. } => Effect::Edits,
            Sweep { dry_run: false }
            | Compact { dry_run: false }
            | Repair { .. }
            | TakeSnapshot { .. }
            | SnapshotNode { .. }
            | ConfirmClock {}
            | Finalize {}
            | ChangeDrive { .. }
            | RotateKeys {}
            | RestoreKeys {} => Effect::Writes,
            OnEachDrive(request) => request.effect(),
        }
    }

    /// Whether the response is about one drive, and not the whole node.
    pub(crate) fn covers_one_drive(&self) -> bool {
        use AdminRequest::*;
        matches!(self, Sweep { .. } | Compact { .. } | Orphans {} | Capabilities {})
    }
}
