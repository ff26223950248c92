//! Handles SyncGroup. The leader supplies the assignments, and each member receives its own.

use crate::broker::Broker;
use crate::frame::Frame;
use crate::groups::assignment::partitions;
use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{SyncGroupRequest, SyncGroupResponse};
use kafka_protocol::protocol::StrBytes;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use strandline::LogId;

/// A slow disk delays an assignment no longer than this.
const SAVE_WAIT: Duration = Duration::from_secs(2);

pub(super) async fn handle(broker: &Arc<Broker>, request: SyncGroupRequest, frame: &Frame) -> SyncGroupResponse {
    let identity = (&*request.member_id, request.group_instance_id.as_deref(), request.generation_id);
    let differs = |sent: &Option<StrBytes>, actual: &str| sent.as_deref().is_some_and(|sent| sent != actual);
    let lacks_protocol = frame.version >= 5 && (request.protocol_type.is_none() || request.protocol_name.is_none());
    if lacks_protocol
        || broker.groups.inspect(&request.group_id, |group| {
            group.is_some_and(|group| {
                group.generation == request.generation_id
                    && (differs(&request.protocol_type, &group.protocol_type)
                        || differs(&request.protocol_name, &group.protocol))
            })
        })
    {
        return SyncGroupResponse::default().with_error_code(ResponseError::InconsistentGroupProtocol.code());
    }
    let assignments = request.assignments.iter();
    // Copy, since a slice would keep the whole request buffer alive.
    let assignments =
        assignments.map(|entry| (entry.member_id.to_string(), Bytes::copy_from_slice(&entry.assignment))).collect();
    let mut synced = match broker.groups.sync(&request.group_id, identity, assignments) {
        Ok(receiver) => receiver.await.unwrap_or(Err(ResponseError::CoordinatorNotAvailable)),
        Err(error) => Err(error),
    };
    if let Ok(synced) = &mut synced {
        if broker.node.all_drives().iter().any(|drive| drive.can_go_offline()) {
            broker.groups.withhold(&broker.node, &request.group_id, &mut synced.assignment);
        }
        broker.groups.publish_assignment(&broker.node, &request.group_id);
        let registration = register_in_queues(broker, &request.group_id, &synced.assignment);
        let _ = tokio::time::timeout(SAVE_WAIT, async { tokio::join!(broker.save_groups(), registration) }).await;
        broker.starts.expect(
            &broker.node,
            |log| broker.topics.has(log),
            (&request.group_id, &frame.client),
            &synced.assignment,
        );
    }
    match synced {
        Ok(synced) => SyncGroupResponse::default()
            .with_assignment(synced.assignment)
            .with_protocol_type(request.protocol_type)
            .with_protocol_name(Some(StrBytes::from_string(synced.protocol))),
        Err(error) => SyncGroupResponse::default().with_error_code(error.code()),
    }
}

async fn register_in_queues(broker: &Broker, group: &str, assignment: &[u8]) {
    let find = |id: LogId| broker.topics.log(str::from_utf8(id.topic.as_bytes()).ok()?, id.partition.get() as i32);
    // A client can list a partition any number of times.
    let logs = HashMap::<_, _>::from_iter(partitions(assignment).filter_map(find).map(|log| (log.handle_id(), log)));
    let queues = Vec::from_iter(logs.into_values().filter(|log| broker.node.may_be_queue(&log.id().topic)));
    if queues.is_empty() {
        return;
    }
    let register = || broker.node.register_assignment(group, queues.clone());
    if let Err(error) = broker.groups.with_eviction(&broker.node, group, register).await {
        tracing::warn!(group, %error, "until it commits, the group holds its queues only while it has members");
    }
}
