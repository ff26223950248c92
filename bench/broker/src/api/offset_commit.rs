//! Handles OffsetCommit. The offsets are durable before the response is sent.

use crate::broker::Broker;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
use kafka_protocol::messages::{OffsetCommitRequest, OffsetCommitResponse};
use strandline_sweeper::node::Committed;

pub(super) async fn handle(broker: &Broker, request: OffsetCommitRequest) -> OffsetCommitResponse {
    let identity = (&*request.member_id, request.group_instance_id.as_deref(), request.generation_id_or_member_epoch);

    let (mut changes, mut errors) = (Vec::new(), Vec::new());
    for topic in &request.topics {
        for partition in &topic.partitions {
            let metadata = partition.committed_metadata.as_deref().unwrap_or_default();
            let mut committed = Committed::new(partition.committed_offset);
            committed.leader_epoch = partition.committed_leader_epoch;
            committed.metadata = metadata.to_owned();
            let error = match broker.topics.log(&topic.name, partition.partition_index) {
                None => Some(ResponseError::UnknownTopicOrPartition),
                Some(_) if metadata.len() > broker.groups.limits.metadata_bytes_max => {
                    crate::limits::report("--offset-metadata", format_args!("its commit has {} bytes", metadata.len()));
                    Some(ResponseError::OffsetMetadataTooLarge)
                }
                // Clients treat a storage error here as fatal, but retry on COORDINATOR_LOAD_IN_PROGRESS.
                Some(log) if !log.is_available() && !broker.node.is_committed(&request.group_id, &log, &committed) => {
                    Some(ResponseError::CoordinatorLoadInProgress)
                }
                Some(log) => {
                    changes.push((log, Some(committed)));
                    None
                }
            };
            errors.push(error);
        }
    }
    let committed = broker.groups.commit(&broker.node, &request.group_id, identity, &changes).await;
    let mut errors = errors.into_iter();
    let mut changes = changes.iter();
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            let error = errors.next().flatten().or_else(|| {
                let (log, position) = changes.next()?;
                let error = committed.err()?;
                // One drive's failure does not concern the positions that are stored.
                let is_stored = error == ResponseError::CoordinatorNotAvailable
                    && broker.node.is_committed(&request.group_id, log, position.as_ref()?);
                (!is_stored).then_some(error)
            });
            OffsetCommitResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(error.map_or(0, |error| error.code()))
        });
        OffsetCommitResponseTopic::default().with_name(topic.name.clone()).with_partitions(partitions.collect())
    });
    OffsetCommitResponse::default().with_topics(topics.collect())
}
