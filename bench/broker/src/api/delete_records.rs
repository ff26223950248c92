//! Handles DeleteRecords, which advances the start offset of partitions.

use crate::broker::Broker;
use crate::errors;
use crate::internal;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use std::sync::Arc;
use strandline::{Cleanup, Log, Offset};

/// The offset that stands for the high watermark.
const TO_THE_END: i64 = -1;

pub(super) async fn handle(broker: &Arc<Broker>, request: DeleteRecordsRequest, actor: &str) -> DeleteRecordsResponse {
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for requested in topic.partitions {
            let result = DeleteRecordsPartitionResult::default().with_partition_index(requested.partition_index);
            let trimmed = match broker.topics.log(&topic.name, requested.partition_index) {
                Some(_) if internal::is_internal(&topic.name) => Err(ResponseError::InvalidTopicException),
                Some(log) => trim(broker, log, requested.offset, actor).await,
                None => Err(ResponseError::UnknownTopicOrPartition),
            };
            partitions.push(match trimmed {
                Ok(start) => result.with_low_watermark(start.0 as i64),
                Err(error) => result.with_low_watermark(-1).with_error_code(error.code()),
            });
        }
        topics.push(DeleteRecordsTopicResult::default().with_name(topic.name).with_partitions(partitions));
    }
    DeleteRecordsResponse::default().with_topics(topics)
}

async fn trim(broker: &Arc<Broker>, log: Log, before: i64, actor: &str) -> Result<Offset, ResponseError> {
    let topic = log.id().topic.clone();
    let settings = broker.run_blocking(move |broker| broker.node.settings(&topic)).await;
    let settings = settings.ok_or(ResponseError::UnknownServerError)?.map_err(|error| errors::of_node(error).0)?;
    // The oldest record of a compact-only topic may be the live value of its key. A topic whose policy is undefined
    // may be compact-only too.
    if settings.effective.cleanup.value == Cleanup::Compact || settings.policy.undefined {
        return Err(ResponseError::PolicyViolation);
    }
    let end = super::acknowledged_end(&log).await;
    let start = match before {
        TO_THE_END => end,
        before => Offset(before.try_into().map_err(|_| ResponseError::OffsetOutOfRange)?),
    };
    if start > end {
        return Err(ResponseError::OffsetOutOfRange);
    }
    // An offset below the log's start is not an error.
    let (start, actor) = (start.max(log.earliest()), actor.to_owned());
    let trimmed = broker.run_blocking(move |broker| broker.node.trim(&log, start, true, &actor));
    let trimmed = trimmed.await.ok_or(ResponseError::UnknownServerError)?;
    trimmed.map(|trimmed| trimmed.done).map_err(|error| errors::of_node(error).0)
}
