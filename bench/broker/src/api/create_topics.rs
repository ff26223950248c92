//! CreateTopics.

use super::alter_configs;
use crate::broker::{Broker, NODE};
use crate::errors;
use crate::internal;
use crate::settings::{self, Change};
use crate::topics::{Partitions, checked_name};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::CreatableTopicConfigs;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;
use strandline::policy::{Policies, PolicyName, Vocabulary};
use strandline::{Fields, Topic};

/// Why a topic is not made, with a sentence for whoever wants it.
pub(super) type Refused = (ResponseError, String);

pub(crate) async fn answer(broker: &Arc<Broker>, request: CreateTopicsRequest, actor: &str) -> CreateTopicsResponse {
    let (wanted, only_checks, actor) = (request.topics, request.validate_only, actor.to_owned());
    let made = broker.aside_alone(move |broker| {
        let repeated = alter_configs::duplicates(wanted.iter().map(|topic| topic.name.clone()));
        let create = |topic: CreatableTopic| {
            let result = CreatableTopicResult::default().with_name(topic.name.clone());
            let created = if repeated.contains(&topic.name) {
                Err((ResponseError::InvalidRequest, "the topic is listed more than once".to_owned()))
            } else {
                create(broker, &topic, only_checks, &actor)
            };
            match created {
                Ok((count, configs)) => {
                    result.with_configs(configs).with_num_partitions(count).with_replication_factor(1)
                }
                Err((error, text)) => {
                    result.with_error_code(error.code()).with_error_message(Some(StrBytes::from_string(text)))
                }
            }
        };
        super::each_once(wanted, |topic| topic.name.clone()).into_iter().map(create).collect()
    });
    CreateTopicsResponse::default().with_topics(made.await.unwrap_or_default())
}

/// Makes a topic with its settings, and returns its partition count and configs.
fn create(
    broker: &Broker,
    wanted: &CreatableTopic,
    only_checks: bool,
    actor: &str,
) -> Result<(i32, Option<Vec<CreatableTopicConfigs>>), Refused> {
    let (topic, count) = check(broker, wanted)?;
    alter_configs::check_distinct(wanted.configs.iter().map(|config| &*config.name))?;
    let changes = wanted.configs.iter().map(|config| {
        let change = config.value.as_ref().map_or(Change::Delete, |value| Change::Set(value.to_string()));
        (&*config.name, change)
    });
    let own = alter_configs::own_policy(&wanted.name);
    let fields = alter_configs::read(broker, changes, (Fields::new(), "delete"), (&own, actor), only_checks)?;
    if fields != Fields::new() {
        alter_configs::check_unshared(broker, &topic, &own)?;
    }
    let created = (count, configs(broker, &topic, &fields));
    if only_checks {
        return check_topic_limit(broker).map(|()| created);
    }
    make(broker, &topic, &wanted.name, count, settings::segment_bytes(&fields))?;
    if fields != Fields::new()
        && let Err(refused) = alter_configs::set(broker, &topic, &own, fields, actor)
    {
        // Without its settings it is not the topic that is wanted.
        unmake(broker, &topic, &wanted.name);
        return Err(refused);
    }
    Ok(created)
}

/// The configs that a topic with these fields will have.
fn configs(broker: &Broker, topic: &Topic, fields: &Fields) -> Option<Vec<CreatableTopicConfigs>> {
    let (store, name, stored) = (&broker.store, PolicyName::new("new").ok()?, broker.store.policies().stored());
    let policy =
        fields.policy(Vocabulary { host_fields: &store.config().host_fields, level: stored.levels.fields }).ok()?;
    let policies = Policies {
        levels: stored.levels,
        global: store.policies().default_retention().under(&stored.global),
        definitions: [(name.clone(), policy)].into(),
        bindings: [(topic.clone(), name)].into(),
    };
    let (said, effective) = strandline_sweeper::applied_of(&policies, topic, store.segment_max_age_ms(), None);
    let config = |told: settings::Told| {
        CreatableTopicConfigs::default()
            .with_name(told.name.into())
            .with_value(Some(told.value.into()))
            .with_config_source(told.source as i8)
    };
    Some(settings::told(&said, &effective, broker.manners.segment_bytes, store).into_iter().map(config).collect())
}

/// The topic that is wanted, and how many partitions it gets.
fn check(broker: &Broker, wanted: &CreatableTopic) -> Result<(Topic, i32), Refused> {
    let topic = checked_name(&wanted.name).map_err(|text| (ResponseError::InvalidTopicException, text))?;
    let refused = |error, text: String| Err((error, text));
    internal::refuse(&wanted.name)?;
    let there = broker.topics.find(&topic, &wanted.name);
    if there.map_err(|error| (errors::of_topics(&error), error.to_string()))?.is_some() {
        return refused(ResponseError::TopicAlreadyExists, format!("topic {topic} already exists"));
    }
    let count = match wanted.num_partitions {
        -1 if !wanted.assignments.is_empty() => wanted.assignments.len().try_into().unwrap_or(i32::MAX),
        -1 => broker.manners.partitions,
        count => count,
    };
    let most = broker.limits.partitions_max;
    if !(1..=most).contains(&count) {
        return refused(ResponseError::InvalidPartitions, format!("invalid partition count {count}: use 1 to {most}"));
    }
    if !matches!(wanted.replication_factor, -1 | 1) {
        let text = format!("invalid replication factor {}: a single broker supports only 1", wanted.replication_factor);
        return refused(ResponseError::InvalidReplicationFactor, text);
    }
    if !wanted.assignments.is_empty() && (wanted.num_partitions, wanted.replication_factor) != (-1, -1) {
        return refused(
            ResponseError::InvalidRequest,
            "with assignments, set the partition count and replication factor to -1".to_owned(),
        );
    }
    let mut assigned = std::collections::BTreeSet::new();
    if !wanted.assignments.iter().all(|of| {
        of.broker_ids == [NODE] && (0..count).contains(&of.partition_index) && assigned.insert(of.partition_index)
    }) {
        return refused(
            ResponseError::InvalidReplicaAssignment,
            format!("assign each partition from 0 on once, to broker {NODE} only"),
        );
    }
    Ok((topic, count))
}

/// Makes a topic that the store does not have, unless there are as many as there may be. It blocks.
pub(super) fn make(
    broker: &Broker,
    topic: &Topic,
    name: &str,
    count: i32,
    segment_bytes: Option<u64>,
) -> Result<Arc<Partitions>, Refused> {
    check_topic_limit(broker)?;
    // A topic of this name may have been deleted through the store, bypassing the broker.
    broker.producers.retain(|log| log.topic != *topic);
    broker.topics.make(topic, name, count, segment_bytes).map_err(|error| {
        // Half of it would be there already when it is asked for again.
        unmake(broker, topic, name);
        (errors::of_log(&error), error.to_string())
    })
}

fn check_topic_limit(broker: &Broker) -> Result<(), Refused> {
    let limit = broker.limits.topics_max;
    if broker.topics.count() >= limit {
        return Err((ResponseError::PolicyViolation, format!("the limit of {limit} topics is reached: delete one")));
    }
    Ok(())
}

/// Takes back a topic that was just made.
fn unmake(broker: &Broker, topic: &Topic, name: &str) {
    if let Err(error) = broker.store.delete_topic(topic) {
        tracing::warn!(%error, %topic, "cannot remove a partially created topic");
    }
    broker.topics.forget(name);
}
