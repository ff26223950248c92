//! Handles DeleteGroups, which deletes empty groups and their committed offsets.

use crate::broker::Broker;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::{DeleteGroupsRequest, DeleteGroupsResponse};

pub(super) async fn handle(broker: &Broker, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let mut results = Vec::with_capacity(request.groups_names.len());
    for name in request.groups_names {
        let deleted = if !broker.groups.is_known(&broker.node, &name) {
            Err(ResponseError::GroupIdNotFound)
        } else if broker.groups.has_members(&name) {
            Err(ResponseError::NonEmptyGroup)
        } else {
            broker.groups.delete(&broker.node, &name).await
        };
        let code = deleted.err().map_or(0, |error| error.code());
        results.push(DeletableGroupResult::default().with_group_id(name).with_error_code(code));
    }
    DeleteGroupsResponse::default().with_results(results)
}
