//! Sorts errors by what a caller can do about them.

use super::Error;
use serde::{Deserialize, Serialize};
use strandline::error::ManifestError;
use strandline::{
    AppendError, BatchError, DiskError, LogError, OpenError, OperationError, PolicyError, ReadError, ReplicationError,
};

/// What a program should do about an [`Error`], whichever call has returned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ErrorKind {
    /// The disk or the manifest is full, or almost. Retry once space was freed.
    Full,
    /// The partition has reached its backlog limit. Retry once records were consumed.
    BacklogFull,
    /// Stored data is corrupt. It needs a repair.
    Corrupt,
    /// The topic or the consumer group of this handle was deleted. The handle never works again.
    Deleted,
    /// No such topic, partition or policy exists.
    NotFound,
    /// A record or a batch is too large. Make it smaller.
    TooLarge,
    /// There are too many topics, partitions, groups, policies, threads or open files. Delete some, or raise the limit.
    Limit,
    /// An offset is outside the log. Continue within [`Log::offsets`](crate::Log::offsets).
    OutOfRange,
    /// Records were deleted before a [`Consumer`](crate::Consumer)'s group read them. Receive again to continue after
    /// them. If they were tombstones, [`Error::Expired`] says to reload.
    Expired,
    /// A condition does not hold. Read the current state again.
    Conflict,
    /// This node does not lead the partition. Send the request to its [leader](Error::leader).
    NotLeader,
    /// The write may or may not take effect. Find out before you repeat it, unless a duplicate does no harm.
    Unconfirmed,
    /// The store is overloaded, or a drive, the bucket or too many members are unavailable. Retry later.
    Unavailable,
    /// A master key is unavailable or wrong. Retry once the key file or the key service has the right one.
    Key,
    /// The store is closed, or the cluster's member has stopped. Stop using it.
    Closed,
    /// A newer [`Consumer`](crate::Consumer) or [`Workers`](crate::Workers) of the group has taken over. Stop using this one.
    Fenced,
    /// An argument or a setting is invalid. Repeating the call fails again.
    Invalid,
    /// Anything else: report it. A later release may give such an error a kind of its own.
    #[serde(other)]
    Other,
}

impl Error {
    /// Its kind, to match on.
    ///
    /// ```
    /// # use strandline_embed::{ErrorKind, Strandline};
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// let error = log.append(vec![0_u8; 2 << 20]).unwrap_err();
    /// let status = match error.kind() {
    ///     ErrorKind::TooLarge => 413,
    ///     ErrorKind::BacklogFull | ErrorKind::Unavailable => 503,
    ///     _ => 500,
    /// };
    /// assert_eq!(status, 413);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Error::Invalid(_) | Error::AlreadyOpen { .. } | Error::Remote(_) => ErrorKind::Invalid,
            Error::Deleted(_) => ErrorKind::Deleted,
            Error::Limit(_) => ErrorKind::Limit,
            Error::Closed => ErrorKind::Closed,
            Error::NotFound { .. } => ErrorKind::NotFound,
            Error::NotLeader(_) => ErrorKind::NotLeader,
            Error::Conflict(_) => ErrorKind::Conflict,
            Error::Unconfirmed(_) => ErrorKind::Unconfirmed,
            Error::Expired { .. } => ErrorKind::Expired,
            Error::BacklogFull(_) => ErrorKind::BacklogFull,
            Error::DriveOffline(_) | Error::NotReadable(_) | Error::TooFewCopies(_) => ErrorKind::Unavailable,
            Error::Record(BatchError::TooLarge { .. } | BatchError::TooManyRecords { .. }) => ErrorKind::TooLarge,
            Error::Record(_) => ErrorKind::Invalid,
            Error::Open(error) => of_open(error),
            Error::Log(error) => of_log(error),
            Error::Append(error) => of_append(error),
            Error::Read(error) => of_read(error),
            Error::Policy(error) => of_policy(error),
            Error::Operation(error) => of_operation(error),
            Error::Io(error) => of_io(error),
            Error::Reported(report) => report.kind,
            Error::Decode(_) | Error::Close(_) => ErrorKind::Other,
        }
    }
}

fn of_io(error: &std::io::Error) -> ErrorKind {
    match error.kind() {
        std::io::ErrorKind::StorageFull => ErrorKind::Full,
        // The process is at its limit on threads, for now.
        std::io::ErrorKind::WouldBlock => ErrorKind::Unavailable,
        _ => ErrorKind::Other,
    }
}

/// An open store recovers a failed drive by itself.
fn of_disk(error: &DiskError) -> ErrorKind {
    if error.is_full() {
        ErrorKind::Full
    } else if error.is_device_failure() {
        ErrorKind::Unavailable
    } else {
        ErrorKind::Other
    }
}

fn of_manifest(error: &ManifestError) -> ErrorKind {
    match error {
        ManifestError::Full { .. } => ErrorKind::Full,
        ManifestError::Disk(source) | ManifestError::ReadOnly(source) => of_disk(source),
        ManifestError::Gone => ErrorKind::Unavailable,
    }
}

fn of_open(error: &OpenError) -> ErrorKind {
    match error {
        OpenError::Config(_) | OpenError::NotAStore { .. } => ErrorKind::Invalid,
        OpenError::ManifestDamaged { .. }
        | OpenError::ManifestHeadersDamaged { .. }
        | OpenError::ManifestContradiction(_)
        | OpenError::ManifestLost => ErrorKind::Corrupt,
        OpenError::Key(_) => ErrorKind::Key,
        OpenError::ManifestFull { .. } => ErrorKind::Full,
        OpenError::Disk(source) if source.is_full() => ErrorKind::Full,
        OpenError::TooFewDescriptors { .. }
        | OpenError::TooManyOpen { .. }
        | OpenError::MemoryLimit { .. }
        | OpenError::Thread(_) => ErrorKind::Limit,
        _ => ErrorKind::Other,
    }
}

fn of_log(error: &LogError) -> ErrorKind {
    match error {
        LogError::Options(_) | LogError::OtherDrive { .. } => ErrorKind::Invalid,
        LogError::TooManyLogs { .. } | LogError::TooManyPartitions { .. } => ErrorKind::Limit,
        LogError::ManifestFull { .. } => ErrorKind::Full,
        LogError::Manifest(source) => of_disk(source),
        LogError::Overloaded { .. } | LogError::ShardGone => ErrorKind::Unavailable,
        LogError::Closed => ErrorKind::Closed,
    }
}

fn of_append(error: &AppendError) -> ErrorKind {
    match error {
        AppendError::BacklogFull { .. } => ErrorKind::BacklogFull,
        AppendError::Key { .. } => ErrorKind::Key,
        AppendError::Replication { source, .. } => of_role_change(source),
        AppendError::BatchTooLarge { .. } | AppendError::TooManyRecords { .. } => ErrorKind::TooLarge,
        AppendError::DiskFull { .. } | AppendError::DiskAlmostFull { .. } => ErrorKind::Full,
        AppendError::Failed { failure, .. } | AppendError::Latched { failure, .. } => of_disk(&failure.source),
        AppendError::Prepare { source, .. } | AppendError::Reopen { source, .. } => of_disk(source),
        AppendError::Deleted { .. } => ErrorKind::Deleted,
        AppendError::Keyless { .. } | AppendError::Fenced { .. } | AppendError::Internal { .. } => ErrorKind::Invalid,
        AppendError::TooManyOpen { .. } | AppendError::Exhausted { .. } => ErrorKind::Limit,
        AppendError::OutOfSync { .. } => ErrorKind::Conflict,
        AppendError::Overloaded { .. }
        | AppendError::Overtaking { .. }
        | AppendError::Truncating { .. }
        | AppendError::Lost { .. }
        | AppendError::ShardGone => ErrorKind::Unavailable,
        AppendError::Closed => ErrorKind::Closed,
        AppendError::Host { .. } => ErrorKind::Other,
    }
}

/// The failed change of an epoch or a high watermark that an append was queued behind.
fn of_role_change(error: &ReplicationError) -> ErrorKind {
    match error {
        ReplicationError::StaleEpoch { .. } => ErrorKind::NotLeader,
        ReplicationError::Append(error) => of_append(error),
        ReplicationError::Operation(error) => of_operation(error),
        _ => ErrorKind::Other,
    }
}

fn of_read(error: &ReadError) -> ErrorKind {
    match error {
        ReadError::OutOfRange { .. } => ErrorKind::OutOfRange,
        ReadError::Corrupt { .. } => ErrorKind::Corrupt,
        ReadError::Deleted { .. } => ErrorKind::Deleted,
        ReadError::TooManyOpen { .. } => ErrorKind::Limit,
        ReadError::Key { .. } => ErrorKind::Key,
        ReadError::Internal { .. } => ErrorKind::Invalid,
        ReadError::Closed => ErrorKind::Closed,
        _ if error.is_retryable() || error.is_device_error() => ErrorKind::Unavailable,
        _ => ErrorKind::Other,
    }
}

fn of_policy(error: &PolicyError) -> ErrorKind {
    match error {
        PolicyError::Name(_)
        | PolicyError::Field(_)
        | PolicyError::InUse { .. }
        | PolicyError::HostKeepsBindings { .. } => ErrorKind::Invalid,
        PolicyError::NoSuchTopic { .. } | PolicyError::NoSuchPolicy { .. } => ErrorKind::NotFound,
        PolicyError::TooManyPolicies { .. } => ErrorKind::Limit,
        PolicyError::Manifest(error) => of_manifest(error),
        PolicyError::BindingsUnavailable(_) | PolicyError::Overloaded { .. } | PolicyError::ShardGone => {
            ErrorKind::Unavailable
        }
        PolicyError::Closed => ErrorKind::Closed,
    }
}

fn of_operation(error: &OperationError) -> ErrorKind {
    match error {
        OperationError::NoSuchLog { .. } => ErrorKind::Deleted,
        OperationError::OutOfRange { .. } => ErrorKind::OutOfRange,
        OperationError::Damaged { .. } => ErrorKind::Corrupt,
        OperationError::TooManyOpen { .. } | OperationError::PinTooLarge { .. } => ErrorKind::Limit,
        OperationError::LogFailed { failure, .. } => of_disk(&failure.source),
        OperationError::Disk(source) => of_disk(source),
        OperationError::Manifest(error) => of_manifest(error),
        OperationError::Overloaded { .. } | OperationError::ShardGone => ErrorKind::Unavailable,
        OperationError::Key(_) => ErrorKind::Key,
        OperationError::Read(error) => of_read(error),
        OperationError::Closed => ErrorKind::Closed,
        _ => ErrorKind::Other,
    }
}
