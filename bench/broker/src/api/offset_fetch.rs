//! Handles OffsetFetch, which returns committed offsets, or -1 for a partition without one outside a queue.

use super::deduplicate;
use crate::broker::Broker;
use indexmap::IndexMap;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions, OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{OffsetFetchRequest, OffsetFetchResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use strandline::Log;
use strandline_sweeper::node::{Committed, Node};

/// Offsets by topic and partition. They keep the order of the request, without its duplicates.
type Found = IndexMap<String, IndexMap<i32, Lookup>>;

type Lookup = Result<Option<Committed>, ResponseError>;

pub(super) fn handle(broker: &Broker, request: OffsetFetchRequest, version: i16) -> OffsetFetchResponse {
    let error = if broker.node.has_offsets() { 0 } else { ResponseError::NotCoordinator.code() };
    if version < 8 {
        let requested =
            request.topics.map(|topics| topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)));
        let topics = find(broker, &request.group_id, requested).into_iter().map(|(name, partitions)| {
            OffsetFetchResponseTopic::default()
                .with_name(topic_name(name))
                .with_partitions(partitions.into_iter().map(|entry| partition_response(entry, error)).collect())
        });
        return OffsetFetchResponse::default().with_error_code(error).with_topics(topics.collect());
    }
    let groups = deduplicate(request.groups, |group| group.group_id.clone()).into_iter().map(|group| {
        let requested =
            group.topics.map(|topics| topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)));
        let topics = find(broker, &group.group_id, requested).into_iter().map(|(name, partitions)| {
            let partitions = partitions.into_iter().map(|entry| to_v8(partition_response(entry, error)));
            OffsetFetchResponseTopics::default().with_name(topic_name(name)).with_partitions(partitions.collect())
        });
        OffsetFetchResponseGroup::default()
            .with_group_id(group.group_id.clone())
            .with_error_code(error)
            .with_topics(topics.collect())
    });
    OffsetFetchResponse::default().with_groups(groups.collect())
}

fn topic_name(name: String) -> TopicName {
    StrBytes::from_string(name).into()
}

/// Looks up a group's offsets for the given partitions, or for all of them.
fn find(broker: &Broker, group: &str, requested: Option<impl Iterator<Item = (TopicName, Vec<i32>)>>) -> Found {
    let mut found = Found::new();
    let Some(requested) = requested else {
        for (log, committed) in broker.node.committed_by(group) {
            let Some(topic) = log.id().topic.as_readable() else { continue };
            found.entry(topic.to_owned()).or_default().insert(log.id().partition.get() as i32, Ok(Some(committed)));
        }
        return found;
    };
    for (topic, partitions) in requested {
        let committed = |index| match broker.topics.log(&topic, index) {
            // The offset's drive is unavailable. Reporting -1 would make the consumer start over or skip to the end.
            Some(log) if !broker.node.has_offsets_of(log.id()) => (index, Err(ResponseError::UnstableOffsetCommit)),
            log => (index, Ok(log.and_then(|log| position(&broker.node, group, &log)))),
        };
        found.entry(topic.to_string()).or_default().extend(partitions.into_iter().map(committed));
    }
    found
}

/// Where a group continues. In a queue that is never before the start: a client would apply `auto.offset.reset`, whose
/// default skips to the end, and its next commit would delete the jobs that wait. This holds for any group, since a
/// consumer that assigns its own partitions becomes a member only by that commit.
fn position(node: &Node, group: &str, log: &Log) -> Option<Committed> {
    let committed = node.committed(group, log.id());
    let start = log.earliest().0 as i64;
    if node.may_be_queue(&log.id().topic) && committed.as_ref().is_none_or(|committed| committed.offset < start) {
        let mut position = Committed::new(start);
        position.metadata = committed.map(|committed| committed.metadata).unwrap_or_default();
        return Some(position);
    }
    committed
}

fn partition_response((partition, committed): (i32, Lookup), error: i16) -> OffsetFetchResponsePartition {
    let error = committed.as_ref().err().filter(|_| error == 0).map_or(error, ResponseError::code);
    let (offset, epoch, metadata) = committed
        .unwrap_or(None)
        .map_or((-1, -1, String::new()), |entry| (entry.offset, entry.leader_epoch, entry.metadata));
    OffsetFetchResponsePartition::default()
        .with_partition_index(partition)
        .with_committed_offset(offset)
        .with_committed_leader_epoch(epoch)
        .with_metadata(Some(StrBytes::from_string(metadata)))
        .with_error_code(error)
}

/// Converts a partition's result to the type that versions 8 and later use.
fn to_v8(entry: OffsetFetchResponsePartition) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions::default()
        .with_partition_index(entry.partition_index)
        .with_committed_offset(entry.committed_offset)
        .with_committed_leader_epoch(entry.committed_leader_epoch)
        .with_metadata(entry.metadata)
        .with_error_code(entry.error_code)
}
