//! Handles InitProducerId, which assigns an ID to an idempotent producer.

use crate::broker::Broker;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse};

pub(super) fn handle(broker: &Broker, request: &InitProducerIdRequest) -> InitProducerIdResponse {
    let response = InitProducerIdResponse::default();
    if request.transactional_id.is_some() {
        let refused = ResponseError::TransactionalIdAuthorizationFailed.code();
        return response.with_error_code(refused).with_producer_id((-1).into()).with_producer_epoch(-1);
    }
    // A producer that has lost track of its sequence numbers gets a new ID too.
    response.with_producer_id(broker.producer_ids.next().into())
}
