//! Lets the CLI and the HTTP API manage topics and groups through the code that serves Kafka's admin requests.

use crate::api;
use crate::broker::Broker;
use crate::groups::offsets::Committed;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{CreateTopicsRequest, DeleteTopicsRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use strandline::Topic;
use strandline_ops::desk::Application;
use strandline_ops::error::{Exit, OpsError};
use strandline_ops::topic_text::show;
use tokio::runtime::Handle;

/// A broker as the [`Application`] of an admin service.
#[derive(Debug)]
pub struct BrokerAdmin {
    broker: Arc<Broker>,
    runtime: Handle,
}

impl BrokerAdmin {
    /// `runtime` is the one that serves the broker's clients.
    #[must_use]
    pub fn new(broker: Arc<Broker>, runtime: Handle) -> BrokerAdmin {
        BrokerAdmin { broker, runtime }
    }
}

impl Application for BrokerAdmin {
    fn create_topic(&self, topic: &Topic, partitions: u32, actor: &str) -> Result<(), OpsError> {
        let wanted = CreatableTopic::default()
            .with_name(name(topic))
            .with_num_partitions(partitions.try_into().unwrap_or(i32::MAX))
            .with_replication_factor(1);
        let request = CreateTopicsRequest::default().with_topics(vec![wanted]);
        let result = self.runtime.block_on(api::create_topics::answer(&self.broker, request, actor)).topics.pop();
        outcome(result.map(|result| (result.error_code, result.error_message)))
    }

    fn delete_topic(&self, topic: &Topic, actor: &str) -> Result<(), OpsError> {
        if topic.as_readable().is_none() {
            return Ok(self.broker.store.delete_topic(topic)?); // Clients never saw it.
        }
        let request = DeleteTopicsRequest::default().with_topic_names(vec![name(topic)]);
        let result = self.runtime.block_on(api::delete_topics::answer(&self.broker, request, actor)).responses.pop();
        outcome(result.map(|result| (result.error_code, result.error_message)))
    }

    fn bytes_out(&self) -> Option<u64> {
        Some(self.broker.bytes_out.load(Ordering::Relaxed))
    }

    fn groups(&self) -> BTreeMap<String, usize> {
        let mut groups: BTreeMap<_, _> =
            self.broker.groups.committed().groups().map(|name| (name.clone(), 0)).collect();
        groups.extend(self.broker.groups.look(|name, group| (name.clone(), group.members.len())));
        groups
    }

    fn commit_offsets(&self, group: &str, topic: &Topic, offsets: &BTreeMap<u32, u64>) -> Result<(), OpsError> {
        let at_ms = self.broker.store.now().wall_ms;
        let change = |(partition, offset): (&u32, &u64)| {
            let committed = Committed { offset: *offset as i64, leader_epoch: -1, metadata: String::new(), at_ms };
            ((show(topic), *partition as i32), Some(committed))
        };
        // Without a generation, the coordinator accepts a commit only for a group without members.
        let commit = self.broker.groups.commit(group, ("", None, -1), offsets.iter().map(change).collect());
        self.runtime.block_on(commit).or_else(|error| outcome(Some((error.code(), None))))
    }
}

fn name(topic: &Topic) -> TopicName {
    StrBytes::from_string(show(topic)).into()
}

fn outcome(result: Option<(i16, Option<StrBytes>)>) -> Result<(), OpsError> {
    let (code, message) = result.ok_or_else(|| OpsError::new(Exit::Failed, "closed", "the broker is shutting down"))?;
    let Some(error) = ResponseError::try_from_code(code) else { return Ok(()) };
    let (exit, code) = match error {
        ResponseError::InvalidTopicException => (Exit::Usage, "bad_topic"),
        ResponseError::InvalidPartitions => (Exit::Usage, "bad_partitions"),
        ResponseError::TopicAlreadyExists => (Exit::Refused, "topic_exists"),
        ResponseError::UnknownTopicOrPartition => (Exit::Refused, "no_such_topic"),
        ResponseError::UnknownMemberId | ResponseError::IllegalGeneration => (Exit::Refused, "group_active"),
        ResponseError::RequestTimedOut | ResponseError::CoordinatorLoadInProgress => (Exit::Refused, "overloaded"),
        ResponseError::KafkaStorageError | ResponseError::CoordinatorNotAvailable => (Exit::Failed, "disk"),
        _ => (Exit::Refused, "broker_refused"),
    };
    Err(OpsError::new(
        exit,
        code,
        message.map_or_else(|| format!("the broker refused: {error}"), |text| text.to_string()),
    ))
}
