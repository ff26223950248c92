//! Handles DescribeGroups, which reports each group's state, members and assignments.

use super::deduplicate;
use crate::broker::Broker;
use crate::groups::{Group, Phase};
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::{DescribeGroupsRequest, DescribeGroupsResponse, GroupId};
use kafka_protocol::protocol::StrBytes;

pub(super) fn handle(broker: &Broker, request: DescribeGroupsRequest) -> DescribeGroupsResponse {
    let describe = |name: GroupId| {
        let described = broker.groups.inspect(&name, |group| group.map(describe_group));
        let described = described.unwrap_or_else(|| {
            // As in Kafka, an unknown group is reported as dead, without an error.
            let (state, protocol_type) = if broker.groups.is_known(&broker.node, &name) {
                (Phase::Empty.name(), "consumer")
            } else {
                ("Dead", "")
            };
            DescribedGroup::default()
                .with_group_state(StrBytes::from_static_str(state))
                .with_protocol_type(StrBytes::from_static_str(protocol_type))
        });
        described.with_group_id(name).with_authorized_operations(super::operations(
            request.include_authorized_operations,
            super::GROUP_OPERATIONS,
        ))
    };
    DescribeGroupsResponse::default()
        .with_groups(deduplicate(request.groups, Clone::clone).into_iter().map(describe).collect())
}

fn describe_group(group: &Group) -> DescribedGroup {
    let text = |text: &str| StrBytes::from_string(text.to_owned());
    // During a rebalance, the protocol and assignments are outdated.
    let is_stable = group.phase == Phase::Stable;
    let protocol = if is_stable { &*group.protocol } else { "" };
    let members = group.members.iter().map(|(id, member)| {
        DescribedGroupMember::default()
            .with_member_id(text(id))
            .with_group_instance_id(member.request.instance.as_deref().map(text))
            .with_client_id(text(&member.request.client))
            .with_client_host(text(&format!("/{}", member.request.host)))
            .with_member_metadata(member.metadata(protocol))
            .with_member_assignment(if is_stable { member.assignment.clone() } else { bytes::Bytes::new() })
    });
    DescribedGroup::default()
        .with_group_state(text(group.phase.name()))
        .with_protocol_type(text(&group.protocol_type))
        .with_protocol_data(text(protocol))
        .with_members(members.collect())
}
