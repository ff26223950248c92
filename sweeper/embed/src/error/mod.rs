//! One error type for all calls.

mod kind;
mod leader;
mod report;

pub use kind::ErrorKind;
pub use leader::{Leader, Redirect};
pub use report::ErrorReport;
use strandline::error::ManifestError;
use strandline::{AppendError, DiskError, LogError, OperationError, PolicyError, ReadError, StoredRole};
use strandline_sweeper::node::{NodeError, Reason};

/// A result with [`Error`].
pub type Result<T> = std::result::Result<T, Error>;

/// Why a call of a store or a cluster has failed.
///
/// [`Error::kind`] says what to do, [`Error::may_have_taken_effect`] whether repeating a write can store it twice, and
/// [`Error::leader`] where to send it instead. The variants carry the details.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A name, number or setting is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The topic or the consumer group was deleted.
    #[error("{0}")]
    Deleted(String),
    /// There are too many topics or consumer groups.
    #[error("{0}")]
    Limit(String),
    /// The store was closed through this handle or a clone. [`ErrorKind::Closed`] also covers the calls of its logs.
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
    NotLeader(Redirect),
    /// A condition of an atomic write does not hold, or a replica contradicts its leader. Nothing was written.
    #[error("{0}")]
    Conflict(String),
    /// The replicas have not confirmed a write, or a drive has failed during an atomic one. It may or may not take
    /// effect.
    #[error("{0}")]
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
    /// Retention or a trim has deleted records before a [`Consumer`](crate::Consumer)'s group read them, or compaction has
    /// dropped tombstones. The consumer continues with the records that are left.
    #[error("{}", describe_gap(group, topic, *partition, offsets, *must_reload))]
    #[non_exhaustive]
    Expired {
        /// The consumer group.
        group: String,
        /// The topic.
        topic: String,
        /// The partition.
        partition: u32,
        /// The offsets that the group has missed. Empty if it has missed only tombstones.
        offsets: std::ops::Range<u64>,
        /// Whether the group has missed tombstones, and so may have keys that were deleted. Discard what it has built from
        /// the partition, [commit](crate::Strandline::commit) the partition's start, and open a new consumer.
        must_reload: bool,
    },
    /// The error comes from another process, the cluster or [`Error::new`], and no other variant can hold it.
    #[error(transparent)]
    Reported(Box<ErrorReport>),
}

fn describe_gap(group: &str, topic: &str, partition: u32, offsets: &std::ops::Range<u64>, must_reload: bool) -> String {
    let what = match (offsets.is_empty(), must_reload) {
        (true, _) => "tombstones".to_owned(),
        (false, true) => format!("tombstones and offsets {offsets:?}"),
        (false, false) => format!("offsets {offsets:?}"),
    };
    let advice = if must_reload { ", so it may have deleted keys: reload the partition from its start" } else { "" };
    format!("{what} of partition {partition} of topic {topic:?} were deleted before group {group:?} read them{advice}")
}

impl From<AppendError> for Error {
    fn from(error: AppendError) -> Error {
        match error {
            AppendError::Fenced { until, .. } if StoredRole::from_fence(until).is_some() => {
                Error::NotLeader(error.to_string().into())
            }
            AppendError::BacklogFull { .. } => Error::BacklogFull(error),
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
            NodeError::Refused(Reason::NotLeader, why) => Error::NotLeader(why.into()),
            NodeError::Refused(Reason::Conflict, why) => Error::Conflict(why),
            NodeError::Refused(Reason::Unconfirmed, why) => {
                Error::Unconfirmed(format!("{why}: the write may or may not take effect"))
            }
            NodeError::Refused(Reason::TooFewCopies, why) => Error::TooFewCopies(why),
            NodeError::Refused(Reason::NoSuchTopic, why) => Error::Deleted(why),
            NodeError::Refused(Reason::Limit, why) => Error::Limit(why),
            refused => Error::Invalid(refused.to_string()),
        }
    }
}

impl Error {
    /// Whether the failed call may have changed the store, or may still do so. If this is false, nothing was written, and
    /// repeating the call cannot store anything twice.
    ///
    /// It is always true for [`ErrorKind::Unconfirmed`]. Otherwise it is true if a drive has failed, the store has closed
    /// or a response was lost while the call may have been in flight.
    #[must_use]
    pub fn may_have_taken_effect(&self) -> bool {
        match self {
            Error::Reported(report) => report.may_have_taken_effect || report.kind == ErrorKind::Unconfirmed,
            Error::Unconfirmed(_) | Error::Closed | Error::Close(_) | Error::DriveOffline(_) | Error::Io(_) => true,
            Error::Append(error) => matches!(error, AppendError::Failed { .. } | AppendError::ShardGone),
            Error::Log(error) => matches!(error, LogError::Manifest(_) | LogError::ShardGone),
            Error::Policy(error) => matches!(
                error,
                PolicyError::Manifest(ManifestError::Disk(_) | ManifestError::Gone) | PolicyError::ShardGone
            ),
            Error::Operation(error) => matches!(
                error,
                OperationError::Manifest(ManifestError::Disk(_) | ManifestError::Gone)
                    | OperationError::Disk(_)
                    | OperationError::ShardGone
            ),
            Error::Invalid(_)
            | Error::Deleted(_)
            | Error::Limit(_)
            | Error::AlreadyOpen { .. }
            | Error::NotFound { .. }
            | Error::Open(_)
            | Error::Record(_)
            | Error::Read(_)
            | Error::Decode(_)
            | Error::NotLeader(_)
            | Error::Conflict(_)
            | Error::Remote(_)
            | Error::NotReadable(_)
            | Error::BacklogFull(_)
            | Error::TooFewCopies(_)
            | Error::Expired { .. } => false,
        }
    }

    /// The partition's leader, if the kind is [`ErrorKind::NotLeader`] and this node follows one.
    ///
    /// ```
    /// # use strandline_embed::Strandline;
    /// # let directory = tempfile::tempdir()?;
    /// # let store = Strandline::builder(directory.path().join("data")).open()?;
    /// # let log = store.log("events", 0)?;
    /// log.become_replica(1, 7)?; // epoch and leader
    /// let error = log.append("hello").unwrap_err();
    /// assert_eq!(error.leader().map(|leader| leader.node), Some(7));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn leader(&self) -> Option<&Leader> {
        match self {
            Error::NotLeader(redirect) => redirect.leader.as_deref(),
            Error::Reported(report) => report.leader.as_ref(),
            _ => None,
        }
    }

    /// Whether its kind is [`ErrorKind::Conflict`].
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        self.kind() == ErrorKind::Conflict
    }

    /// Whether its kind is [`ErrorKind::Closed`].
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.kind() == ErrorKind::Closed
    }

    /// Whether too many requests were in flight, which is one cause of [`ErrorKind::Unavailable`].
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

    /// Whether the same call may succeed later without an operator: its kind is [`ErrorKind::Unavailable`] or
    /// [`ErrorKind::BacklogFull`], or a write has run out of space and the drive is being recovered. A disk that is almost
    /// full does not count, since someone has to free space.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self.kind(), ErrorKind::Unavailable | ErrorKind::BacklogFull)
            || self.failed_write().is_some_and(DiskError::is_full)
    }

    /// Whether its kind is [`ErrorKind::OutOfRange`] or [`ErrorKind::Expired`].
    #[must_use]
    pub fn is_out_of_range(&self) -> bool {
        matches!(self.kind(), ErrorKind::OutOfRange | ErrorKind::Expired)
    }

    /// The I/O error of an open store's write.
    fn failed_write(&self) -> Option<&DiskError> {
        match self {
            Error::Append(AppendError::Failed { failure, .. } | AppendError::Latched { failure, .. })
            | Error::Operation(OperationError::LogFailed { failure, .. }) => Some(&failure.source),
            Error::Append(AppendError::Prepare { source, .. } | AppendError::Reopen { source, .. })
            | Error::Log(LogError::Manifest(source))
            | Error::Operation(OperationError::Disk(source))
            | Error::Policy(PolicyError::Manifest(ManifestError::Disk(source) | ManifestError::ReadOnly(source)))
            | Error::Operation(OperationError::Manifest(
                ManifestError::Disk(source) | ManifestError::ReadOnly(source),
            )) => Some(source),
            _ => None,
        }
    }
}
