//! Errors: what of the store's answers a Kafka client is told, so that it does what is right: tries again, looks again who leads, or gives up.

use crate::topics::TopicsError;
use kafka_protocol::ResponseError;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use strandline::{AppendError, LogError, PolicyError, ReadError, VerbError};

const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) fn of_append(error: &AppendError) -> ResponseError {
    match error {
        AppendError::BatchTooLarge { .. } => ResponseError::MessageTooLarge,
        AppendError::TooManyRecords { .. } => ResponseError::RecordListTooLarge,
        AppendError::Keyless { .. } => ResponseError::InvalidRecord,
        AppendError::Deleted { .. } => ResponseError::UnknownTopicOrPartition,
        AppendError::Fenced { .. } | AppendError::OutOfSync { .. } => ResponseError::NotLeaderOrFollower,
        AppendError::Overloaded { .. } | AppendError::Truncating { .. } => ResponseError::RequestTimedOut,
        // Whether it is there already is not known of a write that failed, nor of one that comes again behind it. Clients try again as what it was.
        AppendError::Failed { .. } | AppendError::Latched { .. } => ResponseError::RequestTimedOut,
        // It is not there. Clients try again, later.
        _ => ResponseError::KafkaStorageError,
    }
}

pub(crate) fn of_read(error: &ReadError) -> ResponseError {
    match error {
        ReadError::OutOfRange { .. } => ResponseError::OffsetOutOfRange,
        ReadError::Corrupt { .. } => ResponseError::CorruptMessage,
        ReadError::Deleted { .. } => ResponseError::UnknownTopicOrPartition,
        ReadError::Disk { .. } => {
            log_failed_read(error);
            ResponseError::KafkaStorageError
        }
        _ => ResponseError::KafkaStorageError,
    }
}

/// Clients retry such reads silently and without end, so only the log can name the cause.
fn log_failed_read(error: &ReadError) {
    static LOGGED: Mutex<Option<Instant>> = Mutex::new(None);
    if let Ok(mut logged) = LOGGED.try_lock()
        && logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL)
    {
        *logged = Some(Instant::now());
        tracing::warn!(%error, "a read failed; consumers will retry it");
    }
}

pub(crate) fn of_log(error: &LogError) -> ResponseError {
    match error {
        LogError::TooManyLogs { .. } | LogError::TooManyRanges { .. } => ResponseError::InvalidPartitions,
        LogError::Options(_) => ResponseError::InvalidConfig,
        LogError::Overloaded { .. } => ResponseError::RequestTimedOut,
        _ => ResponseError::KafkaStorageError,
    }
}

pub(crate) fn of_topics(error: &TopicsError) -> ResponseError {
    match error {
        TopicsError::Log(error) => of_log(error),
        TopicsError::Verb(error) => of_verb(error),
    }
}

pub(crate) fn of_verb(error: &VerbError) -> ResponseError {
    match error {
        VerbError::OutOfRange { .. } => ResponseError::OffsetOutOfRange,
        VerbError::NoSuchLog { .. } => ResponseError::UnknownTopicOrPartition,
        VerbError::Overloaded { .. } => ResponseError::RequestTimedOut,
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
