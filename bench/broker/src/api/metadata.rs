//! Metadata: the only node, and the topics with their partitions.

use super::create_topics;
use super::each_once;
use crate::broker::{Broker, CLUSTER, NODE};
use crate::errors;
use crate::internal;
use crate::topics::{Partitions, checked_name};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{MetadataRequest, MetadataResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;

pub(super) async fn answer(broker: &Arc<Broker>, request: MetadataRequest, version: i16) -> MetadataResponse {
    let advertised = &broker.manners.advertised;
    let node = MetadataResponseBroker::default()
        .with_node_id(NODE.into())
        .with_host(StrBytes::from_string(advertised.host.clone()))
        .with_port(advertised.port.into());
    let mut topics = Vec::new();
    match request.topics.filter(|topics| version > 0 || !topics.is_empty()) {
        None => topics.extend(broker.topics.all().iter().map(|(name, partitions)| told(name, partitions))),
        Some(wanted) => {
            let may_make = broker.manners.makes_topics && (version < 4 || request.allow_auto_topic_creation);
            for topic in each_once(wanted, |topic| (topic.name.clone(), topic.topic_id)) {
                topics.push(match topic.topic_id.is_nil() {
                    true => find(broker, topic.name.unwrap_or_default(), may_make).await,
                    // Topics have no IDs here.
                    false => MetadataResponseTopic::default()
                        .with_name(topic.name.or((version < 12).then(Default::default)))
                        .with_topic_id(topic.topic_id)
                        .with_error_code(ResponseError::UnknownTopicId.code()),
                });
            }
        }
    }
    for topic in &mut topics {
        topic.topic_authorized_operations =
            super::operations(request.include_topic_authorized_operations, super::TOPIC_OPERATIONS);
    }
    MetadataResponse::default()
        .with_cluster_authorized_operations(super::operations(
            request.include_cluster_authorized_operations,
            super::CLUSTER_OPERATIONS,
        ))
        .with_brokers(vec![node])
        .with_cluster_id(Some(StrBytes::from_static_str(CLUSTER)))
        .with_controller_id(NODE.into())
        .with_topics(topics)
}

/// One topic, which is made where it may be.
async fn find(broker: &Arc<Broker>, name: TopicName, may_make: bool) -> MetadataResponseTopic {
    if let Some(partitions) = broker.topics.get(&name) {
        return told(&name, &partitions);
    }
    let wanted = name.to_string();
    let made = broker
        .aside_alone(move |broker| {
            let topic = checked_name(&wanted).map_err(|_| ResponseError::InvalidTopicException)?;
            // Somebody else may have made it.
            broker.topics.look_again().map_err(|_| ResponseError::KafkaStorageError)?;
            if let Some(partitions) = broker.topics.get(&wanted) {
                return Ok(partitions);
            }
            if !may_make || internal::is_internal(&wanted) {
                return Err(ResponseError::UnknownTopicOrPartition);
            }
            // Since then too.
            match broker.topics.find(&topic, &wanted).map_err(|error| errors::of_topics(&error))? {
                Some(partitions) => Ok(partitions),
                None => create_topics::make(broker, &topic, &wanted, broker.manners.partitions, None)
                    .map_err(|(error, _)| error),
            }
        })
        .await;
    match made.unwrap_or(Err(ResponseError::UnknownServerError)) {
        Ok(partitions) => told(&name, &partitions),
        Err(error) => MetadataResponseTopic::default().with_name(Some(name)).with_error_code(error.code()),
    }
}

fn told(name: &str, partitions: &Partitions) -> MetadataResponseTopic {
    let of = |number: &i32| {
        MetadataResponsePartition::default()
            .with_partition_index(*number)
            .with_leader_id(NODE.into())
            .with_leader_epoch(0)
            .with_replica_nodes(vec![NODE.into()])
            .with_isr_nodes(vec![NODE.into()])
    };
    MetadataResponseTopic::default()
        .with_name(Some(StrBytes::from_string(name.to_owned()).into()))
        .with_is_internal(internal::is_internal(name))
        .with_partitions(partitions.keys().map(of).collect())
}
