//! Data for the dashboard's topic and group pages.

use crate::desk::{AdminService, ConsumerLag, Group, GroupMember, no_such_group};
use crate::error::OpsError;
use crate::wire;
use serde::Serialize;

#[derive(Serialize)]
pub(crate) struct TopicPage {
    partitions: Vec<Partition>,
    settings: wire::TopicPolicy,
    /// The topic's consumer groups, with their lag in this topic.
    groups: Vec<Group>,
}

#[derive(Serialize)]
struct Partition {
    partition: u32,
    start: u64,
    end: u64,
    segments: usize,
    bytes: u64,
    failed: Option<String>,
}

#[derive(Serialize)]
pub(crate) struct GroupPage {
    members: Vec<GroupMember>,
    partitions: Vec<ConsumerLag>,
}

pub(crate) fn topic(service: &AdminService, name: &str) -> Result<TopicPage, OpsError> {
    let topic = service.topic(name)?;
    let mut lags = service.consumers();
    lags.retain(|lag| lag.topic == topic.topic);
    let mut groups = service.groups(&lags);
    groups.retain(|group| group.partitions > 0 || group.lag > 0);
    let partitions = topic.ranges.into_iter().map(|log| Partition {
        partition: log.range,
        start: log.start,
        end: log.end,
        segments: log.segments.len(),
        bytes: log.segments.iter().map(|segment| segment.logical_bytes).sum(),
        failed: log.failed,
    });
    Ok(TopicPage { partitions: partitions.collect(), settings: service.topic_policy(name)?, groups })
}

pub(crate) fn group(service: &AdminService, name: &str) -> Result<GroupPage, OpsError> {
    let mut partitions = service.consumers();
    partitions.retain(|lag| lag.group == name);
    if service.groups(&partitions).iter().all(|group| group.group != name) {
        return Err(no_such_group(name));
    }
    Ok(GroupPage { members: service.application.iter().flat_map(|broker| broker.members(name)).collect(), partitions })
}
