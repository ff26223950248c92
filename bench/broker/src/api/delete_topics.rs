//! DeleteTopics.

use super::alter_configs::own_policy;
use crate::broker::Broker;
use crate::errors;
use crate::internal;
use crate::producers::kept;
use crate::topics::checked_name;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;

pub(crate) async fn answer(broker: &Arc<Broker>, request: DeleteTopicsRequest, actor: &str) -> DeleteTopicsResponse {
    let by_name = request.topic_names.into_iter().map(|name| DeleteTopicState::default().with_name(Some(name)));
    let topics: Vec<_> = by_name.chain(request.topics).collect();
    let mut counts = std::collections::HashMap::new();
    topics.iter().for_each(|topic| *counts.entry((topic.name.clone(), topic.topic_id)).or_insert(0) += 1);
    let topics = topics
        .into_iter()
        .filter_map(move |topic| Some((counts.remove(&(topic.name.clone(), topic.topic_id))?, topic)));
    let actor = actor.to_owned();
    let delete_all = move |broker: &Broker| topics.map(|topic| delete(broker, topic, &actor)).collect::<Vec<_>>();
    let results = broker.aside_alone(delete_all).await.unwrap_or_default();
    for name in results.iter().filter(|result| result.error_code == 0).filter_map(|result| result.name.as_ref()) {
        broker.groups.forget_topic(name).await;
    }
    DeleteTopicsResponse::default().with_responses(results)
}

fn delete(broker: &Broker, (count, wanted): (usize, DeleteTopicState), actor: &str) -> DeletableTopicResult {
    let result = DeletableTopicResult::default().with_name(wanted.name.clone()).with_topic_id(wanted.topic_id);
    let refused = |error: ResponseError, text: &str| {
        result.clone().with_error_code(error.code()).with_error_message(Some(StrBytes::from_string(text.to_owned())))
    };
    if count > 1 {
        return refused(ResponseError::InvalidRequest, "the request names this topic more than once");
    }
    let Some(name) = wanted.name else {
        return refused(ResponseError::UnknownTopicId, "topics have no IDs on this broker: delete by name");
    };
    if !wanted.topic_id.is_nil() {
        return refused(ResponseError::InvalidRequest, "specify a topic name or a topic ID, not both");
    }
    if internal::is_internal(&name) {
        return refused(ResponseError::PolicyViolation, "internal topics cannot be deleted");
    }
    let unknown = || refused(ResponseError::UnknownTopicOrPartition, "the topic does not exist");
    let Ok(topic) = checked_name(&name) else { return unknown() };
    let deleted = match broker.store.topics() {
        Ok(topics) if !topics.contains_key(&topic) => {
            broker.topics.forget(&name);
            return unknown();
        }
        Ok(_) => broker.store.delete_topic(&topic),
        Err(error) => Err(error),
    };
    if let Err(error) = deleted {
        return refused(errors::of_verb(&error), &error.to_string());
    }
    for log in broker.topics.get(&name).iter().flat_map(|partitions| partitions.values()) {
        kept::forget(broker, log);
    }
    broker.topics.forget(&name);
    // Settings of its own are of no use to anybody. That there are none is as well.
    let own = own_policy(&name);
    if broker.store.policies().list().is_ok_and(|all| all.definitions.contains_key(own.as_str()))
        && let Err(error) = broker.store.policies().delete(&own, false, actor)
    {
        tracing::warn!(%error, %topic, "cannot delete the policy of a deleted topic");
    }
    result
}
