//! Admin requests, shared by the CLI, the admin socket and the HTTP routes.

use serde::{Deserialize, Serialize};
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
    },
    /// Replaces all global values, which policies inherit from: `Done`.
    SetGlobal {
        /// Field values: exact numbers, or `null` for off. Duplicate fields are rejected.
        fields: Fields,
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
    },
    /// Removes a topic's binding: `Done`.
    UnbindPolicy {
        /// Topic name.
        topic: String,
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
        /// Partition number.
        range: u32,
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
    /// Finalizes an upgrade irreversibly: `Done`.
    Finalize {},
    /// Returns the capability report for the kernel, file system and drive.
    Capabilities {},
    /// Returns everything that an operator must act on, as strings. Those about a policy start with the log name.
    Warnings {},
}

/// The former name of [`AdminRequest`].
pub use AdminRequest as Ask;

/// A caller's permission level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Read-only requests, including dry runs.
    Reader,
    /// All requests.
    Administrator,
}

impl AdminRequest {
    /// The minimum role for this request.
    #[must_use]
    pub fn needs(&self) -> Role {
        match self {
            AdminRequest::Topics {}
            | AdminRequest::Explain { .. }
            | AdminRequest::Policies {}
            | AdminRequest::TopicPolicy { .. }
            | AdminRequest::PreviewPolicy { .. }
            | AdminRequest::Orphans {}
            | AdminRequest::Capabilities {}
            | AdminRequest::Warnings {}
            | AdminRequest::Sweep { dry_run: true }
            | AdminRequest::Compact { dry_run: true } => Role::Reader,
            _ => Role::Administrator,
        }
    }
}
