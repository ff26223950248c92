//! Handles FindCoordinator. This broker coordinates every group. There is no transaction coordinator.

use crate::broker::{Advertised, Broker, NODE};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::find_coordinator_response::Coordinator;
use kafka_protocol::messages::{FindCoordinatorRequest, FindCoordinatorResponse};
use kafka_protocol::protocol::StrBytes;
use std::sync::Arc;
use strandline_sweeper::node::OFFSETS_TOPIC;

/// The protocol's key types.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

const NO_TRANSACTIONS: &str = "transactions are not supported: unset transactional.id";

pub(super) async fn handle(
    broker: &Arc<Broker>,
    request: FindCoordinatorRequest,
    version: i16,
    advertised: &Advertised,
) -> FindCoordinatorResponse {
    let (error, text) = match request.key_type {
        GROUP => ensure_offsets_topic(broker).await.err().unzip(),
        // A transactional producer sends this request first. Of the errors that clients treat as fatal, this fits best.
        TRANSACTION => (Some(ResponseError::TransactionalIdAuthorizationFailed), Some(NO_TRANSACTIONS.to_owned())),
        other => (Some(ResponseError::InvalidRequest), Some(format!("unsupported key type {other}"))),
    };
    let code = error.map_or(0, |error| error.code());
    let text = text.map(StrBytes::from_string);
    let (node, host, port) = match error {
        None => (NODE, StrBytes::from_string(advertised.host.clone()), i32::from(advertised.port)),
        Some(_) => (-1, StrBytes::default(), -1),
    };
    if version < 4 {
        return FindCoordinatorResponse::default()
            .with_error_code(code)
            .with_error_message(text)
            .with_node_id(node.into())
            .with_host(host)
            .with_port(port);
    }
    let coordinator = |key: &StrBytes| {
        Coordinator::default()
            .with_key(key.clone())
            .with_error_code(code)
            .with_error_message(text.clone())
            .with_node_id(node.into())
            .with_host(host.clone())
            .with_port(port)
    };
    FindCoordinatorResponse::default().with_coordinators(request.coordinator_keys.iter().map(coordinator).collect())
}

/// Creates the offsets topic if it does not exist yet.
async fn ensure_offsets_topic(broker: &Arc<Broker>) -> Result<(), (ResponseError, String)> {
    if broker.node.has_offsets() && broker.topics.get(OFFSETS_TOPIC).is_some() {
        return Ok(());
    }
    let created =
        broker.run_serialized(|broker| broker.node.prepare_offsets().map_err(|error| error.to_string())).await;
    created.unwrap_or_else(|| Err("the broker is shutting down".to_owned())).map_err(|error| {
        tracing::error!(error, "cannot open the consumer offsets topic");
        (ResponseError::CoordinatorNotAvailable, format!("cannot open the consumer offsets topic: {error}"))
    })
}
