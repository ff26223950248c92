//! Handles Heartbeat, which keeps a member's session alive and notifies it of a rebalance.

use crate::broker::Broker;
use kafka_protocol::messages::{HeartbeatRequest, HeartbeatResponse};

pub(super) fn answer(broker: &Broker, request: &HeartbeatRequest) -> HeartbeatResponse {
    let asker = (&*request.member_id, request.group_instance_id.as_deref(), request.generation_id);
    let heard = broker.groups.heartbeat(&broker.node, &request.group_id, asker);
    HeartbeatResponse::default().with_error_code(heard.err().map_or(0, |error| error.code()))
}
