//! Data for the dashboard's topic and group pages.

use crate::error::OpsError;
use crate::service::{AdminService, ConsumerLag, Group, GroupMember, no_such_group};
use crate::wire;
use serde::Serialize;

#[derive(Serialize)]
pub(crate) struct TopicPage {
    partitions: Vec<Partition>,
    settings: wire::TopicPolicy,
    /// The topic's consumer groups, with their lag in this topic.
    groups: Vec<Group>,
    /// `None` if the topic is not a queue.
    queue: Option<Queue>,
}

#[derive(Serialize)]
struct Queue {
    backlog_max_bytes: Option<u64>,
    has_groups: bool,
    /// `None` if no records are known to be waiting.
    backlog: Option<Backlog>,
}

/// What the slowest group of a queue's fullest partition has yet to read, in all partitions in which it is the slowest.
#[derive(Serialize)]
struct Backlog {
    /// `None` if the queue has no group.
    group: Option<String>,
    bytes: u64,
    /// The share of `backlog_max_bytes` that is unread in the fullest partition.
    ratio: Option<f64>,
    trouble: Option<&'static str>,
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
    let queue = queue(service, name)?;
    Ok(TopicPage { partitions: partitions.collect(), settings: service.topic_policy(name)?, groups, queue })
}

fn queue(service: &AdminService, name: &str) -> Result<Option<Queue>, OpsError> {
    let topic = crate::service::topic(name)?;
    let node = service.node();
    let policies = node.policies()?;
    if !policies.is_queue(&topic) {
        return Ok(None);
    }
    let mut backlog: Option<Backlog> = None;
    // The largest comes first, and so stands for a queue without a limit.
    for held in node.held_queues() {
        if held.topic == topic && backlog.as_ref().is_none_or(|fullest| held.backlog_ratio > fullest.ratio) {
            let ratio = held.backlog_ratio;
            backlog = Some(Backlog { group: held.group, bytes: held.bytes, ratio, trouble: held.trouble });
        }
    }
    let has_groups = node.topics_by_group().values().any(|topics| topics.contains(&topic));
    Ok(Some(Queue { backlog_max_bytes: policies.backlog_max_bytes(&topic), has_groups, backlog }))
}

pub(crate) fn group(service: &AdminService, name: &str) -> Result<GroupPage, OpsError> {
    let mut partitions = service.consumers();
    partitions.retain(|lag| lag.group == name);
    if service.groups(&partitions).iter().all(|group| group.group != name) {
        return Err(no_such_group(name));
    }
    Ok(GroupPage { members: service.application.iter().flat_map(|broker| broker.members(name)).collect(), partitions })
}
