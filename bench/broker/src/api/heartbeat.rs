//! Heartbeat: a member is there, and hears whether work is shared anew.

use crate::broker::Broker;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{HeartbeatRequest, HeartbeatResponse};

pub(super) fn answer(broker: &Broker, request: &HeartbeatRequest) -> HeartbeatResponse {
    if request.group_id.is_empty() {
        return HeartbeatResponse::default().with_error_code(ResponseError::InvalidGroupId.code());
    }
    let asker = (&*request.member_id, request.group_instance_id.as_deref(), request.generation_id);
    let heard = broker.groups.heartbeat(&request.group_id, asker);
    HeartbeatResponse::default().with_error_code(heard.err().map_or(0, |error| error.code()))
}
