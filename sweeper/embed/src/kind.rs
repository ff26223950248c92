//! Sorts errors by what a caller can do about them.

use crate::error::Error;
use strandline::error::ManifestError;
use strandline::{AppendError, BatchError, DiskError, LogError, OpenError, OperationError, PolicyError, ReadError};
use strandline_sweeper::node::Reason;

/// The kind of an [`Error`], whichever call has returned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The disk or the manifest is full, or almost.
    Full,
    /// The partition has reached its backlog limit. Retry once records were consumed.
    BacklogFull,
    /// Stored data is corrupt.
    Corrupt,
    /// The topic of this handle was deleted.
    Deleted,
    /// No such topic, partition or policy exists.
    NotFound,
    /// A record or a batch is too large.
    TooLarge,
    /// There are too many partitions, groups, policies or open files.
    Limit,
    /// An offset is outside the log.
    OutOfRange,
    /// A condition does not hold.
    Conflict,
    /// The partition is not a leader.
    NotLeader,
    /// The write may or may not take effect.
    Unconfirmed,
    /// The store is overloaded, or a drive, the bucket or too many replicas are away. Retry later.
    Unavailable,
    /// The store is closed.
    Closed,
    /// An argument or a setting is invalid.
    Invalid,
    /// Anything else. A later release may give such an error a kind of its own.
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
        let kind = match self {
            _ if self.is_closed() => ErrorKind::Closed,
            _ if self.is_conflict() => ErrorKind::Conflict,
            _ if self.is_out_of_range() => ErrorKind::OutOfRange,
            // Most refusals were released as `Invalid`.
            Error::Invalid(why) => Reason::of_message(why).map_or(ErrorKind::Invalid, of_reason),
            Error::NotLeader(_) => of_reason(Reason::NotLeader),
            Error::Unconfirmed(_) => of_reason(Reason::Unconfirmed),
            Error::DriveOffline(_) => of_reason(Reason::DriveOffline),
            Error::Record(BatchError::TooLarge { .. } | BatchError::TooManyRecords { .. }) => ErrorKind::TooLarge,
            Error::Record(_)
            | Error::Log(LogError::Options(_))
            | Error::Policy(PolicyError::Name(_) | PolicyError::Field(_)) => ErrorKind::Invalid,
            Error::NotFound { .. }
            | Error::Policy(PolicyError::NoSuchTopic { .. } | PolicyError::NoSuchPolicy { .. }) => ErrorKind::NotFound,
            Error::Append(error) | Error::BacklogFull(error) => of_append(error),
            Error::Operation(error) => of_operation(error),
            Error::Open(error) => of_open(error),
            Error::Read(ReadError::Corrupt { .. }) => ErrorKind::Corrupt,
            Error::Read(ReadError::Deleted { .. }) => ErrorKind::Deleted,
            Error::Read(ReadError::TooManyOpen { .. })
            | Error::Log(LogError::TooManyLogs { .. } | LogError::TooManyRanges { .. })
            | Error::Policy(PolicyError::TooManyPolicies { .. }) => ErrorKind::Limit,
            Error::Log(LogError::ManifestFull { .. }) => ErrorKind::Full,
            Error::Log(LogError::Manifest(source)) => of_disk(source),
            Error::Policy(PolicyError::Manifest(error)) => of_manifest(error),
            Error::Io(error) if error.kind() == std::io::ErrorKind::StorageFull => ErrorKind::Full,
            _ => ErrorKind::Other,
        };
        if kind == ErrorKind::Other && self.is_retryable() { ErrorKind::Unavailable } else { kind }
    }
}

fn of_reason(reason: Reason) -> ErrorKind {
    match reason {
        Reason::NoSuchTopic => ErrorKind::Deleted,
        Reason::Limit => ErrorKind::Limit,
        Reason::DriveOffline | Reason::TooFewCopies => ErrorKind::Unavailable,
        Reason::NotLeader => ErrorKind::NotLeader,
        Reason::Conflict => ErrorKind::Conflict,
        Reason::Unconfirmed => ErrorKind::Unconfirmed,
        _ => ErrorKind::Invalid,
    }
}

fn of_disk(error: &DiskError) -> ErrorKind {
    if error.is_full() { ErrorKind::Full } else { ErrorKind::Other }
}

fn of_manifest(error: &ManifestError) -> ErrorKind {
    match error {
        ManifestError::Full { .. } => ErrorKind::Full,
        ManifestError::Disk(source) | ManifestError::Latched(source) => of_disk(source),
        ManifestError::Gone => ErrorKind::Other,
    }
}

fn of_append(error: &AppendError) -> ErrorKind {
    match error {
        _ if error.is_backlog_full() => ErrorKind::BacklogFull,
        AppendError::BatchTooLarge { .. } | AppendError::TooManyRecords { .. } => ErrorKind::TooLarge,
        AppendError::DiskFull { .. } | AppendError::DiskAlmostFull { .. } => ErrorKind::Full,
        AppendError::Failed { latch, .. } | AppendError::Latched { latch, .. } => of_disk(&latch.source),
        AppendError::Prepare { source, .. } | AppendError::Rouse { source, .. } => of_disk(source),
        AppendError::Deleted { .. } => ErrorKind::Deleted,
        AppendError::Keyless { .. } => ErrorKind::Invalid,
        AppendError::TooManyOpen { .. } | AppendError::Exhausted { .. } => ErrorKind::Limit,
        _ => ErrorKind::Other,
    }
}

fn of_operation(error: &OperationError) -> ErrorKind {
    match error {
        OperationError::NoSuchLog { .. } => ErrorKind::Deleted,
        OperationError::Damaged { .. } => ErrorKind::Corrupt,
        OperationError::TooManyOpen { .. } | OperationError::PinTooLarge { .. } => ErrorKind::Limit,
        OperationError::Latched { latch, .. } => of_disk(&latch.source),
        OperationError::Disk(source) => of_disk(source),
        OperationError::Manifest(error) => of_manifest(error),
        _ => ErrorKind::Other,
    }
}

fn of_open(error: &OpenError) -> ErrorKind {
    match error {
        OpenError::Config(_) => ErrorKind::Invalid,
        OpenError::ManifestDamaged { .. }
        | OpenError::ManifestHeadersDamaged { .. }
        | OpenError::ManifestContradiction(_)
        | OpenError::ManifestLost => ErrorKind::Corrupt,
        OpenError::ManifestFull { .. } => ErrorKind::Full,
        OpenError::TooFewDescriptors { .. } | OpenError::TooManyOpen { .. } | OpenError::MemoryLimit { .. } => {
            ErrorKind::Limit
        }
        OpenError::Disk(source) => of_disk(source),
        _ => ErrorKind::Other,
    }
}
