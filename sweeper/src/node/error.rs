//! The errors of a node.

use strandline::{
    AppendError, AuditedRefusal, BatchError, CloseError, LogError, OpenError, OperationError, PolicyError, ReadError,
};

/// A result with [`NodeError`].
pub type Result<T> = std::result::Result<T, NodeError>;

/// Why a call on a [`Node`](super::Node) failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The request was refused, and nothing has changed.
    #[error("{1}")]
    Refused(Reason, String),
    /// The store did not open.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The store did not close cleanly.
    #[error(transparent)]
    Close(#[from] CloseError),
    /// A log did not open.
    #[error(transparent)]
    Log(#[from] LogError),
    /// Listing, trimming or deleting failed.
    #[error(transparent)]
    Operation(#[from] OperationError),
    /// A policy was rejected.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// A row or a commit is too large.
    #[error(transparent)]
    Record(#[from] BatchError),
    /// An append failed.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// A read failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A directory or thread could not be created.
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

/// Why a request was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// The topic name is not allowed.
    BadTopic,
    /// The partition count is out of range.
    BadPartitions,
    /// The topic exists already.
    TopicExists,
    /// The topic or partition does not exist.
    NoSuchTopic,
    /// The topic holds the node's own state.
    InternalTopic,
    /// The topic belongs to a cluster, and the request would change it on one member alone.
    ClusterTopic,
    /// The topic holds a Raft log.
    RaftTopic,
    /// The topic's own policy also applies to another topic.
    SharedPolicy,
    /// The policy is no longer the version on which the change was based.
    PolicyChanged,
    /// The topic's policy lets rows expire.
    NotATable,
    /// The group name is too long.
    BadGroup,
    /// There are too many topics or groups.
    Limit,
    /// A value that a topic would newly inherit endangers its records, and the caller has not confirmed that.
    UnconfirmedPolicy,
    /// A drive that the request needs is offline. It can be repeated. A change that the failure has interrupted may
    /// still take effect.
    DriveOffline,
    /// A drive or its directory does not allow the request.
    BadDrive,
    /// The partition is a replica, or its replicas do not allow the request yet.
    NotLeader,
    /// A role, an epoch or a fetch message is invalid.
    BadReplication,
    /// A condition of an atomic write does not hold, or a replica contradicts its leader.
    Conflict,
    /// The replicas have not confirmed a write in time. Unlike after other refusals, it may still take effect.
    Unconfirmed,
    /// Fewer copies of the partition are in sync than the node requires.
    TooFewCopies,
}

impl Reason {
    pub(super) fn because(self, message: impl Into<String>) -> NodeError {
        NodeError::Refused(self, message.into())
    }
}

impl AuditedRefusal for NodeError {
    fn code(&self) -> &str {
        match self {
            NodeError::Refused(Reason::BadTopic, _) => "bad_topic",
            NodeError::Refused(Reason::BadPartitions, _) => "bad_partitions",
            NodeError::Refused(Reason::TopicExists, _) => "topic_exists",
            NodeError::Refused(Reason::NoSuchTopic, _) => "no_such_topic",
            NodeError::Refused(Reason::InternalTopic, _) => "internal_topic",
            NodeError::Refused(Reason::ClusterTopic, _) => "cluster_topic",
            NodeError::Refused(Reason::RaftTopic, _) => "raft_topic",
            NodeError::Refused(Reason::SharedPolicy, _) => "policy_in_use",
            NodeError::Refused(Reason::PolicyChanged, _) => "policy_changed",
            NodeError::Refused(Reason::NotATable, _) => "not_a_table",
            NodeError::Refused(Reason::BadGroup, _) => "bad_group",
            NodeError::Refused(Reason::Limit, _) => "limit_reached",
            NodeError::Refused(Reason::UnconfirmedPolicy, _) => "unconfirmed_policy",
            NodeError::Refused(Reason::DriveOffline, _) => "drive_offline",
            NodeError::Refused(Reason::BadDrive, _) => "drive_refused",
            NodeError::Refused(Reason::NotLeader, _) => "not_leader",
            NodeError::Refused(Reason::BadReplication, _) => "replication_refused",
            NodeError::Refused(Reason::Conflict, _) => "conflict",
            NodeError::Refused(Reason::Unconfirmed, _) => "unconfirmed",
            NodeError::Refused(Reason::TooFewCopies, _) => "too_few_copies",
            NodeError::Operation(error) => error.code(),
            NodeError::Policy(error) => error.code(),
            NodeError::Log(_) => "no_log",
            NodeError::Record(_) => "bad_record",
            _ => "disk",
        }
    }

    fn is_unknown(&self) -> bool {
        matches!(self, NodeError::Operation(error) if error.is_unknown())
    }
}
