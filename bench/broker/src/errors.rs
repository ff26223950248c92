//! Maps store errors to Kafka error codes. The code decides whether a client retries, refreshes metadata or fails.

use crate::limits::{self, Limits};
use kafka_protocol::ResponseError;
use strandline::{AppendError, LogError, OperationError, PolicyError, ReadError};
use strandline_sweeper::node::{NodeError, Reason};

pub(crate) fn of_append(error: &AppendError) -> ResponseError {
    match error {
        AppendError::BatchTooLarge { .. } => {
            limits::report("max.message.bytes", "its batch is larger than the topic allows");
            ResponseError::MessageTooLarge
        }
        AppendError::TooManyRecords { .. } => {
            limits::report("batch_records_max", error);
            ResponseError::RecordListTooLarge
        }
        AppendError::Keyless { .. } => ResponseError::InvalidRecord,
        AppendError::Deleted { .. } => ResponseError::UnknownTopicOrPartition,
        AppendError::Fenced { .. } | AppendError::OutOfSync { .. } => ResponseError::NotLeaderOrFollower,
        AppendError::Overloaded { .. } | AppendError::Truncating { .. } => ResponseError::RequestTimedOut,
        // After a failed write, this batch or an earlier attempt may be in the log. Clients retry it unchanged.
        AppendError::Failed { .. } | AppendError::Latched { .. } | AppendError::ShardGone => {
            ResponseError::RequestTimedOut
        }
        // The batch was not stored. Clients retry later.
        _ => ResponseError::KafkaStorageError,
    }
}

pub(crate) fn of_read(error: &ReadError) -> ResponseError {
    match error {
        ReadError::OutOfRange { .. } => ResponseError::OffsetOutOfRange,
        ReadError::Corrupt { .. } => ResponseError::CorruptMessage,
        ReadError::Deleted { .. } => ResponseError::UnknownTopicOrPartition,
        _ => ResponseError::KafkaStorageError,
    }
}

pub(crate) fn of_log(error: &LogError) -> ResponseError {
    match error {
        LogError::TooManyLogs { .. } | LogError::TooManyPartitions { .. } => ResponseError::InvalidPartitions,
        LogError::Options(_) => ResponseError::InvalidConfig,
        LogError::Overloaded { .. } => ResponseError::RequestTimedOut,
        _ => ResponseError::KafkaStorageError,
    }
}

/// An error code with its message.
pub(crate) type Refused = (ResponseError, String);

pub(crate) fn of_node(error: NodeError) -> Refused {
    let code = match &error {
        NodeError::Refused(Reason::NoSuchTopic, _) => ResponseError::UnknownTopicOrPartition,
        NodeError::Refused(Reason::BadTopic, _) => ResponseError::InvalidTopicException,
        NodeError::Refused(Reason::BadPartitions, _) => ResponseError::InvalidPartitions,
        NodeError::Refused(Reason::TopicExists, _) => ResponseError::TopicAlreadyExists,
        NodeError::Refused(Reason::DriveOffline, _) => ResponseError::KafkaStorageError,
        NodeError::Refused(..) => ResponseError::PolicyViolation,
        NodeError::Log(error) => of_log(error),
        NodeError::Operation(error) => of_operation(error),
        NodeError::Policy(error) => of_policy(error),
        _ => ResponseError::KafkaStorageError,
    };
    (code, error.to_string())
}

/// Like [`of_node`], for a request that takes a topic from `existing` to `wanted` partitions.
pub(crate) fn of_creation(error: NodeError, limits: &Limits, existing: usize, wanted: u32) -> Refused {
    // A count that is valid for the topic is refused only if the store has no logs left for it.
    let is_valid = wanted as usize > existing && i64::from(wanted) <= i64::from(limits.partitions_max);
    if is_valid && matches!(error, NodeError::Refused(Reason::BadPartitions, _)) {
        limits::report("logs_max", &error);
    }
    of_node(error)
}

pub(crate) fn of_commit(error: NodeError) -> ResponseError {
    match error {
        NodeError::Refused(Reason::Limit, _) => {
            limits::report("--groups", error);
            ResponseError::PolicyViolation
        }
        NodeError::Refused(Reason::DriveOffline, _) => ResponseError::CoordinatorLoadInProgress,
        NodeError::Refused(..) => of_node(error).0,
        NodeError::Record(_) => {
            limits::report("commit_bytes_max", format_args!("an offset commit is too large: {error}"));
            ResponseError::InvalidCommitOffsetSize
        }
        _ => {
            tracing::warn!(%error, "offset commit failed");
            ResponseError::CoordinatorNotAvailable
        }
    }
}

pub(crate) fn of_operation(error: &OperationError) -> ResponseError {
    match error {
        OperationError::OutOfRange { .. } => ResponseError::OffsetOutOfRange,
        OperationError::NoSuchLog { .. } => ResponseError::UnknownTopicOrPartition,
        OperationError::Overloaded { .. } => ResponseError::RequestTimedOut,
        _ => ResponseError::KafkaStorageError,
    }
}

pub(crate) fn of_policy(error: &PolicyError) -> ResponseError {
    match error {
        PolicyError::Name(_) | PolicyError::Field(_) => ResponseError::InvalidConfig,
        PolicyError::NoSuchTopic { .. } => ResponseError::UnknownTopicOrPartition,
        PolicyError::Overloaded { .. } | PolicyError::BindingsUnavailable(_) => ResponseError::RequestTimedOut,
        PolicyError::Manifest(_) | PolicyError::Closed | PolicyError::ShardGone => ResponseError::KafkaStorageError,
        _ => ResponseError::PolicyViolation,
    }
}
