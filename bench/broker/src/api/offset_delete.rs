//! OffsetDelete: what a group has committed of some partitions is taken back.

use crate::broker::Broker;
use crate::groups::offsets::Place;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};
use kafka_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse};

pub(super) async fn answer(broker: &Broker, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    let answer = OffsetDeleteResponse::default();
    let group = &*request.group_id;
    if !broker.groups.is_known(group) {
        return answer.with_error_code(ResponseError::GroupIdNotFound.code());
    }
    let mut topics = Vec::new();
    for topic in &request.topics {
        let is_subscribed = broker.groups.look_at(group, |group| {
            group.is_some_and(|group| group.members.values().any(|member| member.subscribes_to(&topic.name)))
        });
        let (known, unknown): (Vec<Place>, Vec<Place>) = topic
            .partitions
            .iter()
            .map(|of| (topic.name.to_string(), of.partition_index))
            .partition(|(name, index)| broker.topics.partition(name, *index).is_some());
        let error = if is_subscribed {
            Some(ResponseError::GroupSubscribedToTopic)
        } else {
            broker.groups.forget(group, Some(&known)).await.err()
        };
        let results = known
            .iter()
            .map(|place| (place.1, error))
            .chain(unknown.iter().map(|place| (place.1, Some(ResponseError::UnknownTopicOrPartition))));
        let partitions = results.map(|(index, error)| {
            OffsetDeleteResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(error.map_or(0, |error| error.code()))
        });
        topics.push(
            OffsetDeleteResponseTopic::default().with_name(topic.name.clone()).with_partitions(partitions.collect()),
        );
    }
    answer.with_topics(topics)
}
