//! Handles CreateTopics.

use super::alter_configs;
use crate::broker::{Broker, NODE};
use crate::errors;
use crate::errors::Refused;
use crate::internal;
use crate::settings::{self, Change};
use crate::topics::checked_name;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::CreatableTopicConfigs;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;
use strandline::{Fields, Topic};
use strandline_sweeper::node::own_policy;

pub(crate) async fn handle(broker: &Arc<Broker>, request: CreateTopicsRequest, actor: &str) -> CreateTopicsResponse {
    let (requested, validate_only, actor) = (request.topics, request.validate_only, actor.to_owned());
    let results = broker.run_serialized(move |broker| {
        let repeated = alter_configs::duplicates(requested.iter().map(|topic| topic.name.clone()));
        let create = |topic: CreatableTopic| {
            let result = CreatableTopicResult::default().with_name(topic.name.clone());
            let created = if repeated.contains(&topic.name) {
                Err((ResponseError::InvalidRequest, "the topic is listed more than once".to_owned()))
            } else {
                create(broker, &topic, validate_only, &actor)
            };
            match created {
                Ok((count, configs)) => {
                    let entry = checked_name(&topic.name).ok().and_then(|topic| broker.node.topic(&topic).ok()?);
                    let id = uuid::Uuid::from_u128(entry.map_or(0, |entry| entry.id.as_u128()));
                    result.with_topic_id(id).with_configs(configs).with_num_partitions(count).with_replication_factor(1)
                }
                Err((error, text)) => {
                    result.with_error_code(error.code()).with_error_message(Some(StrBytes::from_string(text)))
                }
            }
        };
        super::deduplicate(requested, |topic| topic.name.clone()).into_iter().map(create).collect()
    });
    CreateTopicsResponse::default().with_topics(results.await.unwrap_or_default())
}

/// Creates a topic, and returns its partition count and configs.
fn create(
    broker: &Broker,
    requested: &CreatableTopic,
    validate_only: bool,
    actor: &str,
) -> Result<(i32, Option<Vec<CreatableTopicConfigs>>), Refused> {
    let (topic, count) = check(broker, requested)?;
    alter_configs::check_distinct(requested.configs.iter().map(|config| &*config.name))?;
    let changes = requested.configs.iter().map(|config| {
        let change = config.value.as_ref().map_or(Change::Delete, |value| Change::Set(value.to_string()));
        (&*config.name, change)
    });
    let own = own_policy(&topic);
    let fields =
        alter_configs::apply_changes(broker, changes, (Fields::new(), "delete"), (&own, actor), validate_only)?;
    let created = (count, configs(broker, &topic, &fields));
    let partitions = count.max(0).unsigned_abs();
    let result = match validate_only {
        true => broker.node.check_new_topic(&topic, partitions, &fields.into()),
        false => broker.node.create_topic(&topic, partitions, &fields.into(), actor).map(drop),
    };
    result.map(|()| created).map_err(|error| errors::of_creation(error, &broker.limits, 0, partitions))
}

/// The configs that a topic with these fields will have.
fn configs(broker: &Broker, topic: &Topic, fields: &Fields) -> Option<Vec<CreatableTopicConfigs>> {
    let store = broker.store();
    let policy = fields.policy(&store.config().host_fields).ok()?;
    let own = broker.node.settings_with(topic, policy);
    let config = |entry: settings::ConfigEntry| {
        CreatableTopicConfigs::default()
            .with_name(entry.name.into())
            .with_value(Some(entry.value.into()))
            .with_config_source(entry.source as i8)
    };
    Some(settings::describe(&own, None, broker.options.segment_bytes, store).into_iter().map(config).collect())
}

/// Validates the request, and returns the topic's name and partition count.
fn check(broker: &Broker, requested: &CreatableTopic) -> Result<(Topic, i32), Refused> {
    let topic = checked_name(&requested.name).map_err(|text| (ResponseError::InvalidTopicException, text))?;
    let refused = |error, text: String| Err((error, text));
    // Many clients try to create their topics at every start, so this refusal is not audited.
    if broker.topics.get(&requested.name).is_some() && !internal::is_internal(&requested.name) {
        return refused(ResponseError::TopicAlreadyExists, format!("topic {topic} already exists"));
    }
    let count = match requested.num_partitions {
        -1 if !requested.assignments.is_empty() => requested.assignments.len().try_into().unwrap_or(i32::MAX),
        -1 => broker.options.partitions,
        count => count,
    };
    if !matches!(requested.replication_factor, -1 | 1) {
        let text =
            format!("invalid replication factor {}: a single broker supports only 1", requested.replication_factor);
        return refused(ResponseError::InvalidReplicationFactor, text);
    }
    if !requested.assignments.is_empty() && (requested.num_partitions, requested.replication_factor) != (-1, -1) {
        return refused(
            ResponseError::InvalidRequest,
            "with assignments, set the partition count and replication factor to -1".to_owned(),
        );
    }
    let mut assigned = std::collections::BTreeSet::new();
    if !requested.assignments.iter().all(|of| {
        of.broker_ids == [NODE] && (0..count).contains(&of.partition_index) && assigned.insert(of.partition_index)
    }) {
        return refused(
            ResponseError::InvalidReplicaAssignment,
            format!("assign each partition from 0 on once, to broker {NODE} only"),
        );
    }
    Ok((topic, count))
}
