//! Handles Heartbeat, which keeps a member's session alive and notifies it of a rebalance.

use crate::broker::Broker;
use kafka_protocol::messages::{HeartbeatRequest, HeartbeatResponse};

pub(super) fn handle(broker: &Broker, request: &HeartbeatRequest) -> HeartbeatResponse {
    let identity = (&*request.member_id, request.group_instance_id.as_deref(), request.generation_id);
    let result = broker.groups.heartbeat(&broker.node, &request.group_id, identity);
    HeartbeatResponse::default().with_error_code(result.err().map_or(0, |error| error.code()))
}
