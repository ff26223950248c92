//! Handles Metadata, which describes this broker, its topics and their partitions.

use super::deduplicate;
use crate::broker::{Advertised, Broker, NODE};
use crate::errors;
use crate::frame::Frame;
use crate::internal;
use crate::partition::Partition;
use crate::profile::{Profile, Software};
use crate::topics::{ServedTopic, checked_name};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{MetadataRequest, MetadataResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;
use std::time::Duration;
use strandline::Stage;
use strandline_sweeper::node::NewPolicy;

pub(super) async fn handle(
    broker: &Arc<Broker>,
    request: MetadataRequest,
    version: i16,
    actor: &str,
    advertised: &Advertised,
) -> MetadataResponse {
    let node = MetadataResponseBroker::default()
        .with_node_id(NODE.into())
        .with_host(StrBytes::from_string(advertised.host.clone()))
        .with_port(advertised.port.into());
    let mut topics = Vec::new();
    match request.topics.filter(|topics| version > 0 || !topics.is_empty()) {
        None => topics
            .extend(broker.topics.listing().topics.iter().map(|(name, partitions)| describe_topic(name, partitions))),
        Some(requested) => {
            let may_create = broker.options.creates_topics && (version < 4 || request.allow_auto_topic_creation);
            for topic in deduplicate(requested, |topic| (topic.name.clone(), topic.topic_id)) {
                topics.push(match (topic.topic_id.is_nil(), broker.topics.name_of(topic.topic_id)) {
                    (true, _) => find(broker, topic.name.unwrap_or_default(), may_create, actor).await,
                    (false, Some(name)) => find(broker, StrBytes::from_string(name).into(), false, actor).await,
                    (false, None) => MetadataResponseTopic::default()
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
        .with_cluster_id(Some(broker.cluster_id.clone().into()))
        .with_controller_id(NODE.into())
        .with_topics(topics)
}

/// Describes the partitions of bad drives in the way that makes this client avoid them.
pub(super) fn adapt(broker: &Broker, response: &mut MetadataResponse, profile: &Profile, request: &Frame) {
    let software = profile.software(request);
    if profile.only_produces() && (software != Software::Sarama || hides_from_sarama(profile.producing_for())) {
        hide_full_partitions(broker, response);
    }
    for partition in response.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        if partition.leader_id == NODE {
            continue;
        }
        match software {
            // Sarama and older versions of franz-go avoid a partition only if it has an error.
            Software::Sarama | Software::FranzGo => partition.error_code = ResponseError::LeaderNotAvailable.code(),
            // It rejects the whole response if any partition has an error.
            Software::Kafkajs => partition.error_code = 0,
            // Unlike in Kafka, the leader returns in the same epoch. The client must not have seen that epoch before.
            Software::OldLibrdkafka => partition.leader_epoch = -1,
            Software::Other => {}
        }
    }
}

/// After a reconnect, Sarama resumes a healthy partition only on a response in which the whole topic has no error. So
/// it sees a full drive's leaders for the first 2 s of every 12. The period differs from the 10 s between its retries.
fn hides_from_sarama(producing_for: Duration) -> bool {
    producing_for.as_secs() % 12 >= 2
}

/// For a client that only produces: reports no leader for the partitions on a full drive, so that records without
/// a key go to the topic's other partitions.
fn hide_full_partitions(broker: &Broker, response: &mut MetadataResponse) {
    let drives = broker.node.all_drives();
    let full = Vec::from_iter(drives.iter().filter(|drive| drive.store().pressure().stage == Stage::Hard));
    if full.is_empty() {
        return;
    }
    for topic in &mut response.topics {
        let Some(served) = topic.name.as_ref().and_then(|name| broker.topics.get(name)) else { continue };
        let is_full = |partition: &Arc<Partition>| full.iter().any(|drive| drive.store().owns(&partition.log));
        // With nowhere else to write, the error of a Produce tells the client more than a missing leader.
        if served.partitions.values().all(|partition| is_full(partition) || !partition.log.is_available()) {
            continue;
        }
        for partition in &mut topic.partitions {
            if served.partitions.get(&partition.partition_index).is_some_and(is_full) {
                partition.leader_id = (-1).into();
            }
        }
    }
}

/// Describes one topic, creating it first if it is missing and `may_create` is set.
async fn find(broker: &Arc<Broker>, name: TopicName, may_create: bool, actor: &str) -> MetadataResponseTopic {
    if let Some(partitions) = broker.topics.get(&name) {
        return describe_topic(&name, &partitions);
    }
    let error = match checked_name(&name) {
        Err(_) => ResponseError::InvalidTopicException,
        Ok(_) if !may_create || internal::is_internal(&name) => ResponseError::UnknownTopicOrPartition,
        Ok(topic) => {
            let actor = actor.to_owned();
            let partitions = broker.options.partitions.max(0).unsigned_abs();
            let create = move |broker: &Broker| {
                // Clients retry without end, so refusals are not audited.
                broker.node.check_new_topic(&topic, partitions, &NewPolicy::Inherited)?;
                broker.node.create_topic(&topic, partitions, &NewPolicy::Inherited, &actor)
            };
            let error = broker.run_serialized(create).await.and_then(Result::err);
            broker.refresh().await;
            error.map_or(ResponseError::UnknownTopicOrPartition, |error| {
                errors::of_creation(error, &broker.limits, 0, partitions).0
            })
        }
    };
    match broker.topics.get(&name) {
        Some(partitions) => describe_topic(&name, &partitions),
        None => MetadataResponseTopic::default().with_name(Some(name)).with_error_code(error.code()),
    }
}

fn describe_topic(name: &str, topic: &ServedTopic) -> MetadataResponseTopic {
    let describe_partition = |(number, partition): (&i32, &Arc<Partition>)| {
        let described = MetadataResponsePartition::default()
            .with_partition_index(*number)
            .with_leader_epoch(super::kafka_epoch(partition.log.leader_epoch()))
            .with_replica_nodes(vec![NODE.into()]);
        if partition.log.is_available() {
            return described.with_leader_id(NODE.into()).with_isr_nodes(vec![NODE.into()]);
        }
        // Producers then send records without a key elsewhere, and consumers stop fetching.
        described
            .with_error_code(ResponseError::LeaderNotAvailable.code())
            .with_leader_id((-1).into())
            .with_offline_replicas(vec![NODE.into()])
    };
    MetadataResponseTopic::default()
        .with_name(Some(StrBytes::from_string(name.to_owned()).into()))
        .with_topic_id(topic.id())
        .with_is_internal(internal::is_internal(name))
        .with_partitions(topic.partitions.iter().map(describe_partition).collect())
}
