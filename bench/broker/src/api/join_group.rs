//! Handles JoinGroup. The response is sent once all members of the next generation have joined.

use crate::broker::Broker;
use crate::frame::Frame;
use crate::groups::{JoinRequest, JoinResult};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::{JoinGroupRequest, JoinGroupResponse};
use kafka_protocol::protocol::StrBytes;
use std::time::Duration;

pub(super) async fn handle(
    broker: &Broker,
    request: JoinGroupRequest,
    frame: &Frame,
    actor: &str,
) -> JoinGroupResponse {
    let (group, version) = (request.group_id.to_string(), frame.version);
    let member = parse(&request, frame, actor);
    if group.is_empty() {
        return refused(ResponseError::InvalidGroupId, member.id);
    }
    let (id, protocol_type) = (member.id.clone(), member.protocol_type.clone());
    let joined = match broker.groups.join(&group, member, version >= 4) {
        Ok(receiver) => receiver.await.unwrap_or(Err(ResponseError::CoordinatorNotAvailable)),
        Err((error, id)) => return refused(error, id),
    };
    match joined {
        Ok(joined) => to_response(joined, protocol_type),
        Err(error) => refused(error, id),
    }
}

fn parse(request: &JoinGroupRequest, frame: &Frame, actor: &str) -> JoinRequest {
    let ms = |ms: i32| Duration::from_millis(ms.max(0).unsigned_abs().into());
    let session_timeout = ms(request.session_timeout_ms);
    JoinRequest {
        id: request.member_id.to_string(),
        instance: request.group_instance_id.as_ref().map(ToString::to_string),
        protocol_type: request.protocol_type.to_string(),
        protocols: request
            .protocols
            .iter()
            // Copy, since a slice would keep the whole request buffer alive.
            .map(|protocol| (protocol.name.to_string(), bytes::Bytes::copy_from_slice(&protocol.metadata)))
            .collect(),
        session_timeout,
        rebalance_timeout: if frame.version == 0 { session_timeout } else { ms(request.rebalance_timeout_ms) },
        client: frame.client.clone(),
        can_skip_assignment: frame.version >= 9,
        host: actor.rsplit_once('@').map_or(actor, |(_, host)| host).to_owned(),
    }
}

fn to_response(joined: JoinResult, protocol_type: String) -> JoinGroupResponse {
    let member = |(id, instance, metadata): (String, Option<String>, bytes::Bytes)| {
        JoinGroupResponseMember::default()
            .with_member_id(StrBytes::from_string(id))
            .with_group_instance_id(instance.map(StrBytes::from_string))
            .with_metadata(metadata)
    };
    JoinGroupResponse::default()
        .with_generation_id(joined.generation)
        .with_skip_assignment(joined.skips_assignment)
        .with_protocol_type(Some(StrBytes::from_string(protocol_type)))
        .with_protocol_name(Some(StrBytes::from_string(joined.protocol)))
        .with_leader(StrBytes::from_string(joined.leader))
        .with_member_id(StrBytes::from_string(joined.id))
        .with_members(joined.members.into_iter().map(member).collect())
}

fn refused(error: ResponseError, id: String) -> JoinGroupResponse {
    JoinGroupResponse::default()
        .with_error_code(error.code())
        .with_generation_id(-1)
        .with_protocol_name(Some(StrBytes::default()))
        .with_member_id(StrBytes::from_string(id))
}
