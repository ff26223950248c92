//! Data for the dashboard's topic and group pages.

use crate::error::OpsError;
use crate::service::{AdminService, ConsumerLag, Group, GroupMember, no_such_group};
use crate::wire;
use serde::Serialize;
use strandline::Topic;
use strandline_sweeper::node::INTERNAL_TOPICS;

/// The most partitions that the list of groups has.
const LAGS_MAX: usize = 1_000;

/// The table in which a member keeps its cluster's metadata. Unlike the cluster's other topics, it has no mark.
const CLUSTER_METADATA: &str = "cluster.metadata";

/// What sets a topic's policy, if an operator of this node cannot.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Manager {
    Node,
    Cluster,
}

pub(super) fn manager(service: &AdminService, topic: &Topic) -> Option<Manager> {
    let is_named = |name: &str| name.as_bytes() == topic.as_bytes();
    let is_metadata = is_named(CLUSTER_METADATA) && service.node().stored_policies().cleanup(topic).compacts();
    if is_metadata || INTERNAL_TOPICS.into_iter().any(is_named) {
        return Some(Manager::Node);
    }
    service.node().cluster_mark(topic).map(|_| Manager::Cluster)
}

/// Whether the node or its cluster keeps its own state in this topic.
pub(super) fn is_internal(service: &AdminService, topic: &Topic) -> bool {
    matches!(manager(service, topic), Some(Manager::Node))
        || service.node().cluster_mark(topic).is_some_and(|mark| mark.name.is_none())
}

/// Why the lags that this node knows may be too low.
pub(super) fn lag_gap(service: &AdminService) -> Option<&'static str> {
    if service.node().require_all_drives().is_err() {
        return Some("A drive is offline, so the lag of its partitions is missing or outdated.");
    }
    let is_current = service.node().find_outdated_copy().is_ok_and(|outdated| outdated.is_none());
    (!is_current).then_some("This node has no current copy of some partitions, so only their leaders know their lag.")
}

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
    /// Whether its drive is offline, so that the numbers are unknown.
    is_offline: bool,
}

#[derive(Serialize)]
pub(crate) struct GroupsPage {
    groups: Vec<Group>,
    /// Those with the largest lags.
    partitions: Vec<ConsumerLag>,
    partitions_in_all: usize,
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
    groups.retain(|group| group.partitions > 0);
    let entry = service.node().topic(&crate::service::topic(name)?)?;
    let logs = entry.iter().flat_map(|entry| entry.partitions.values());
    let offline = Vec::from_iter(logs.filter(|log| !log.is_available()).map(|log| log.id().partition.get()));
    let partitions = topic.ranges.into_iter().map(|log| Partition {
        partition: log.range,
        start: log.start,
        end: log.end,
        segments: log.segments.len(),
        bytes: log.segments.iter().map(|segment| segment.logical_bytes).sum(),
        failed: log.failed,
        is_offline: offline.contains(&log.range),
    });
    let queue = queue(service, name)?;
    let held_fields = service.held_fields(name)?;
    let mut settings = service.topic_policy(name)?;
    for field in settings.fields.iter_mut().filter(|field| held_fields.contains(&field.field)) {
        field.origin = "hold".to_owned();
    }
    Ok(TopicPage { partitions: partitions.collect(), settings, groups, queue })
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

/// The groups whose names contain `filter`, in any case.
pub(crate) fn groups(service: &AdminService, filter: &str) -> GroupsPage {
    let filter = filter.to_lowercase();
    let mut partitions = service.consumers();
    let mut groups = service.groups(&partitions);
    groups.retain(|group| group.group.to_lowercase().contains(&filter));
    partitions.retain(|lag| lag.group.to_lowercase().contains(&filter));
    let partitions_in_all = partitions.len();
    partitions.truncate(LAGS_MAX);
    GroupsPage { groups, partitions, partitions_in_all }
}

pub(crate) fn group(service: &AdminService, name: &str) -> Result<GroupPage, OpsError> {
    let mut partitions = service.consumers();
    partitions.retain(|lag| lag.group == name);
    if service.groups(&partitions).iter().all(|group| group.group != name) {
        return Err(no_such_group(name));
    }
    Ok(GroupPage { members: service.application.iter().flat_map(|broker| broker.members(name)).collect(), partitions })
}
