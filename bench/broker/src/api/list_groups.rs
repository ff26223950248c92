//! Handles ListGroups, which lists the groups that have members or offsets.

use crate::broker::Broker;
use crate::groups::Phase;
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{ListGroupsRequest, ListGroupsResponse};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeMap;

/// The only supported group type.
const CLASSIC: &str = "classic";

pub(super) fn handle(broker: &Broker, request: &ListGroupsRequest) -> ListGroupsResponse {
    let mut groups: BTreeMap<String, (&str, String)> = BTreeMap::new();
    for name in broker.node.groups() {
        groups.insert(name, (Phase::Empty.name(), "consumer".to_owned()));
    }
    let live =
        broker.groups.map_groups(|name, group| (name.clone(), (group.phase.name(), group.protocol_type.clone())));
    groups.extend(live);
    let is_in = |filter: &[StrBytes], value: &str| {
        filter.is_empty() || filter.iter().any(|requested| requested.eq_ignore_ascii_case(value))
    };
    let requested = groups
        .into_iter()
        .filter(|(_, (state, _))| is_in(&request.states_filter, state) && is_in(&request.types_filter, CLASSIC));
    let describe = |(name, (state, protocol_type)): (String, (&str, String))| {
        ListedGroup::default()
            .with_group_id(StrBytes::from_string(name).into())
            .with_group_state(StrBytes::from_string(state.to_owned()))
            .with_group_type(StrBytes::from_static_str(CLASSIC))
            .with_protocol_type(StrBytes::from_string(protocol_type))
    };
    ListGroupsResponse::default().with_groups(requested.map(describe).collect())
}
