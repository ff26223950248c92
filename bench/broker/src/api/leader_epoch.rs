//! Handles OffsetForLeaderEpoch, which returns an epoch's end offset so that consumers can detect truncation.

use crate::broker::Broker;
use kafka_protocol::messages::offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult};
use kafka_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};

pub(super) async fn handle(broker: &Broker, request: OffsetForLeaderEpochRequest) -> OffsetForLeaderEpochResponse {
    let mut topics = Vec::new();
    for topic in request.topics {
        let mut partitions = Vec::new();
        for requested in topic.partitions {
            let result = EpochEndOffset::default().with_partition(requested.partition);
            partitions.push(
                match super::partition_at_epoch(
                    broker,
                    &topic.topic,
                    requested.partition,
                    requested.current_leader_epoch,
                ) {
                    Ok(_) if requested.leader_epoch < 0 => result,
                    // Offsets mirrored from another cluster can have a higher epoch. An error would reset the consumer.
                    Ok(log) => {
                        super::acknowledged_end(&log).await;
                        let (epoch, end) = log.epoch_end(requested.leader_epoch as u64);
                        result.with_leader_epoch(super::kafka_epoch(epoch)).with_end_offset(end.0 as i64)
                    }
                    Err(error) => result.with_error_code(error.code()),
                },
            );
        }
        topics.push(OffsetForLeaderTopicResult::default().with_topic(topic.topic).with_partitions(partitions));
    }
    OffsetForLeaderEpochResponse::default().with_topics(topics)
}
