//! Handles CreatePartitions, which adds partitions to existing topics.

use crate::broker::{Broker, NODE};
use crate::errors;
use crate::errors::Refused;
use crate::internal;
use crate::topics::checked_name;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;

pub(super) async fn handle(
    broker: &Arc<Broker>,
    request: CreatePartitionsRequest,
    actor: &str,
) -> CreatePartitionsResponse {
    let validate_only = request.validate_only;
    let actor = actor.to_owned();
    let results = broker.run_serialized(move |broker| {
        let repeated = super::alter_configs::duplicates(request.topics.iter().map(|topic| topic.name.clone()));
        let create = |topic: CreatePartitionsTopic| {
            let result = CreatePartitionsTopicResult::default().with_name(topic.name.clone());
            let created = if repeated.contains(&topic.name) {
                Err((ResponseError::InvalidRequest, "the topic is listed more than once".to_owned()))
            } else {
                create(broker, &topic, validate_only, &actor)
            };
            match created {
                Ok(()) => result,
                Err((error, text)) => {
                    result.with_error_code(error.code()).with_error_message(Some(StrBytes::from_string(text)))
                }
            }
        };
        super::deduplicate(request.topics, |topic| topic.name.clone()).into_iter().map(create).collect()
    });
    CreatePartitionsResponse::default().with_results(results.await.unwrap_or_default())
}

fn create(broker: &Broker, requested: &CreatePartitionsTopic, validate_only: bool, actor: &str) -> Result<(), Refused> {
    let (name, count) = (&*requested.name, requested.count.max(0).unsigned_abs());
    internal::refuse(name)?;
    let unknown = || (ResponseError::UnknownTopicOrPartition, format!("topic {name} does not exist"));
    let topic = checked_name(name).map_err(|_| unknown())?;
    let listed = broker.topics.get(name).map_or(0, |served| served.partitions.len());
    let refused = |error| errors::of_creation(error, &broker.limits, listed, count);
    let existing = broker.node.check_growth(&topic, count).map_err(refused)?.len();
    // Some clients send an empty list in place of null.
    if let Some(assignments) = requested.assignments.as_ref().filter(|assignments| !assignments.is_empty())
        && (existing + assignments.len() != count as usize || assignments.iter().any(|new| new.broker_ids != [NODE]))
    {
        let text = format!("assign each new partition to broker {NODE} only, or omit the assignments");
        return Err((ResponseError::InvalidReplicaAssignment, text));
    }
    if !validate_only {
        broker.node.add_partitions(&topic, count, actor).map_err(refused)?;
    }
    Ok(())
}
