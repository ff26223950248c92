//! Handles DeleteTopics.

use crate::broker::Broker;
use crate::errors;
use crate::internal;

use crate::topics::checked_name;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{DeleteTopicsRequest, DeleteTopicsResponse};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;

pub(crate) async fn handle(broker: &Arc<Broker>, request: DeleteTopicsRequest, actor: &str) -> DeleteTopicsResponse {
    let by_name = request.topic_names.into_iter().map(|name| DeleteTopicState::default().with_name(Some(name)));
    let topics: Vec<_> = by_name.chain(request.topics).collect();
    let mut counts = std::collections::HashMap::new();
    topics.iter().for_each(|topic| *counts.entry((topic.name.clone(), topic.topic_id)).or_insert(0) += 1);
    let topics = topics
        .into_iter()
        .filter_map(move |topic| Some((counts.remove(&(topic.name.clone(), topic.topic_id))?, topic)));
    let actor = actor.to_owned();
    let delete_all = move |broker: &Broker| topics.map(|topic| delete(broker, topic, &actor)).collect::<Vec<_>>();
    let results = broker.run_serialized(delete_all).await.unwrap_or_default();
    DeleteTopicsResponse::default().with_responses(results)
}

fn delete(broker: &Broker, (count, requested): (usize, DeleteTopicState), actor: &str) -> DeletableTopicResult {
    let result = DeletableTopicResult::default().with_name(requested.name.clone()).with_topic_id(requested.topic_id);
    let refused = |error: ResponseError, text: &str| {
        result.clone().with_error_code(error.code()).with_error_message(Some(StrBytes::from_string(text.to_owned())))
    };
    if count > 1 {
        return refused(ResponseError::InvalidRequest, "the request names this topic more than once");
    }
    let name = match requested.name {
        Some(_) if !requested.topic_id.is_nil() => {
            return refused(ResponseError::InvalidRequest, "specify a topic name or a topic ID, not both");
        }
        Some(name) => name.to_string(),
        // Refresh first: the topic may have been deleted and its name reused since the last listing.
        None => match broker.topics.refresh(&broker.node).ok().and_then(|()| broker.topics.name_of(requested.topic_id))
        {
            Some(name) => name,
            None => return refused(ResponseError::UnknownTopicId, "no topic has this ID"),
        },
    };
    if internal::is_internal(&name) {
        return refused(ResponseError::PolicyViolation, "internal topics cannot be deleted");
    }
    let unknown = || refused(ResponseError::UnknownTopicOrPartition, "the topic does not exist");
    let Ok(topic) = checked_name(&name) else { return unknown() };
    match broker.node.delete_topic(&topic, actor).map_err(errors::of_node) {
        Ok(_) => result.with_name(Some(StrBytes::from_string(name).into())),
        Err((ResponseError::UnknownTopicOrPartition, _)) => unknown(),
        Err((error, text)) => refused(error, &text),
    }
}
