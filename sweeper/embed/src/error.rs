//! One error type for all calls.

use strandline::error::ManifestError;
use strandline::{AppendError, LogError, OperationError, PolicyError, ReadError, StoredRole};
use strandline_sweeper::node::{NodeError, Reason};

/// A result with [`Error`].
pub type Result<T> = std::result::Result<T, Error>;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A name, number or setting is invalid, a topic was deleted, or a limit is reached. [`Error::kind`] says which.
    #[error("{0}")]
    Invalid(String),
    /// The store was closed through this handle or a clone. Test with [`Error::is_closed`], which also covers logs.
    #[error("the store is closed")]
    Closed,
    /// This process has the store open already.
    #[error("{} is already open in this process: clone its handle, or close it first", path.display())]
    #[non_exhaustive]
    AlreadyOpen {
        /// The store's directory.
        path: std::path::PathBuf,
    },
    /// The topic or this partition of it does not exist.
    #[error("partition {partition} of topic {topic:?} does not exist")]
    #[non_exhaustive]
    NotFound {
        /// The topic.
        topic: String,
        /// The partition.
        partition: u32,
    },
    /// The store did not open.
    #[error(transparent)]
    Open(#[from] strandline::OpenError),
    /// A log did not open.
    #[error(transparent)]
    Log(#[from] LogError),
    /// A record is too large or invalid.
    #[error(transparent)]
    Record(#[from] strandline::BatchError),
    /// An append failed.
    #[error(transparent)]
    Append(AppendError),
    /// A read failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A batch is in an application's own layout.
    #[error(transparent)]
    Decode(#[from] strandline::batch::DecodeError),
    /// A policy was rejected.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// Listing, trimming or deleting failed.
    #[error(transparent)]
    Operation(#[from] OperationError),
    /// The store did not close cleanly. Acknowledged records are safe.
    #[error(transparent)]
    Close(#[from] strandline::CloseError),
    /// A drive that the call needs is offline. The call can be repeated.
    #[error("{0}")]
    DriveOffline(String),
    /// The partition is a replica, or has seen a later epoch. Nothing was written.
    #[error("{0}")]
    NotLeader(String),
    /// A condition of an atomic write does not hold, or a replica contradicts its leader. Nothing was written.
    #[error("{0}")]
    Conflict(String),
    /// The replicas have not confirmed a write, or a drive has failed during an atomic one.
    #[error("{0}: the write may or may not take effect")]
    Unconfirmed(String),
    /// The settings of the bucket are invalid.
    #[error(transparent)]
    Remote(#[from] strandline::remote::RemoteError),
    /// A directory, thread or socket could not be created.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// A leader does not know yet which of its records or commits are acknowledged. The call can be repeated.
    #[error("{0}")]
    NotReadable(String),
    /// The partition has reached its [backlog limit](crate::Policy::with_backlog_max_bytes). Nothing was written, and the
    /// call can be repeated once records were consumed or trimmed.
    #[error(transparent)]
    BacklogFull(AppendError),
    /// Fewer copies of the partition are in sync than [`copies_min`](crate::Builder::copies_min). Nothing was written,
    /// and the call can be repeated.
    #[error("{0}")]
    TooFewCopies(String),
    /// Retention or a trim has deleted records before a [`Consumer`](crate::Consumer)'s group read them. The consumer
    /// continues after them.
    #[error(
        "offsets {offsets:?} of partition {partition} of topic {topic:?} were deleted before group {group:?} read them"
    )]
    #[non_exhaustive]
    Expired {
        /// The consumer group.
        group: String,
        /// The topic.
        topic: String,
        /// The partition.
        partition: u32,
        /// The offsets that the group has missed.
        offsets: std::ops::Range<u64>,
    },
}

impl From<AppendError> for Error {
    fn from(error: AppendError) -> Error {
        match error {
            AppendError::Fenced { until, .. } if StoredRole::from_fence(until).is_some() => {
                Error::NotLeader(error.to_string())
            }
            error if error.is_backlog_full() => Error::BacklogFull(error),
            error => Error::Append(error),
        }
    }
}

impl From<NodeError> for Error {
    fn from(error: NodeError) -> Error {
        match error {
            NodeError::Open(error) => error.into(),
            NodeError::Close(error) => error.into(),
            NodeError::Log(error) => error.into(),
            NodeError::Operation(error) => error.into(),
            NodeError::Policy(error) => error.into(),
            NodeError::Record(error) => error.into(),
            NodeError::Append(error) => error.into(),
            NodeError::Read(error) => error.into(),
            NodeError::Io(error) => error.into(),
            NodeError::Refused(Reason::DriveOffline, why) => Error::DriveOffline(why),
            NodeError::Refused(Reason::NotLeader, why) => Error::NotLeader(why),
            NodeError::Refused(Reason::Conflict, why) => Error::Conflict(why),
            NodeError::Refused(Reason::Unconfirmed, why) => Error::Unconfirmed(why),
            NodeError::Refused(Reason::TooFewCopies, why) => Error::TooFewCopies(why),
            refused => Error::Invalid(refused.to_string()),
        }
    }
}

impl Error {
    /// Whether [`Log::append_at`](crate::Log::append_at) found the log at another offset, or this is [`Error::Conflict`].
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        matches!(self, Error::Append(AppendError::OutOfSync { .. }) | Error::Conflict(_))
    }

    /// Whether the call failed because the store was closed, whichever call it was.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        matches!(
            self,
            Error::Closed
                | Error::Log(LogError::Closed)
                | Error::Append(AppendError::Closed)
                | Error::Read(ReadError::Closed)
                | Error::Policy(PolicyError::Closed)
                | Error::Operation(OperationError::Closed)
        )
    }

    /// Whether too many requests were in flight. The call can be repeated.
    #[must_use]
    pub fn is_overloaded(&self) -> bool {
        matches!(
            self,
            Error::Log(LogError::Overloaded { .. })
                | Error::Append(AppendError::Overloaded { .. })
                | Error::Read(ReadError::Overloaded { .. })
                | Error::Policy(PolicyError::Overloaded { .. })
                | Error::Operation(OperationError::Overloaded { .. })
        )
    }

    /// Whether the same call may succeed later: the store is overloaded, a backlog is full, a drive is being recovered, or a read needs a
    /// bucket that is unavailable. An append that was in flight when its drive failed may have been stored even so. A disk
    /// that is almost full does not count, since someone has to free space.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        let is_device = |error: &strandline::DiskError| error.is_device_failure() || error.is_full();
        match self {
            Error::Read(error) => error.is_retryable() || error.is_device_error(),
            Error::Append(AppendError::Failed { latch, .. } | AppendError::Latched { latch, .. })
            | Error::Operation(OperationError::Latched { latch, .. }) => is_device(&latch.source),
            Error::Append(AppendError::Prepare { source, .. } | AppendError::Rouse { source, .. })
            | Error::Log(LogError::Manifest(source))
            | Error::Operation(OperationError::Disk(source))
            | Error::Policy(PolicyError::Manifest(ManifestError::Disk(source) | ManifestError::Latched(source)))
            | Error::Operation(OperationError::Manifest(
                ManifestError::Disk(source) | ManifestError::Latched(source),
            )) => is_device(source),
            Error::DriveOffline(_)
            | Error::NotReadable(_)
            | Error::BacklogFull(_)
            | Error::TooFewCopies(_)
            | Error::Append(AppendError::ShardGone)
            | Error::Log(LogError::ShardGone)
            | Error::Policy(PolicyError::ShardGone)
            | Error::Operation(OperationError::ShardGone) => true,
            // The process is at its limit on threads.
            Error::Io(error) => error.kind() == std::io::ErrorKind::WouldBlock,
            other => other.is_overloaded(),
        }
    }

    /// Whether an offset is outside [`Log::offsets`](crate::Log::offsets), as when retention overtakes a consumer.
    #[must_use]
    pub fn is_out_of_range(&self) -> bool {
        matches!(
            self,
            Error::Read(ReadError::OutOfRange { .. })
                | Error::Operation(OperationError::OutOfRange { .. })
                | Error::Expired { .. }
        )
    }
}
