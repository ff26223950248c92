//! Handles OffsetDelete, which deletes a group's committed offsets for some partitions.

use crate::broker::Broker;
use crate::errors;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};
use kafka_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse};

pub(super) async fn handle(broker: &Broker, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    let response = OffsetDeleteResponse::default();
    let group = &*request.group_id;
    if !broker.groups.is_known(&broker.node, group) {
        return response.with_error_code(ResponseError::GroupIdNotFound.code());
    }
    let mut topics = Vec::new();
    for topic in &request.topics {
        let is_subscribed = broker.groups.inspect(group, |group| {
            group.is_some_and(|group| group.members.values().any(|member| member.subscribes_to(&topic.name)))
        });
        let logs = Vec::from_iter(
            topic.partitions.iter().map(|partition| broker.topics.log(&topic.name, partition.partition_index)),
        );
        let changes = Vec::from_iter(logs.iter().flatten().map(|log| (log.clone(), None)));
        let error = if is_subscribed {
            Some(ResponseError::GroupSubscribedToTopic)
        } else {
            broker.node.commit(group, &changes).await.err().map(errors::of_commit)
        };
        let partitions = topic.partitions.iter().zip(logs).map(|(partition, log)| {
            let error = if log.is_some() { error } else { Some(ResponseError::UnknownTopicOrPartition) };
            OffsetDeleteResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(error.map_or(0, |error| error.code()))
        });
        topics.push(
            OffsetDeleteResponseTopic::default().with_name(topic.name.clone()).with_partitions(partitions.collect()),
        );
    }
    response.with_topics(topics)
}
